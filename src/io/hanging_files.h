// Names the files that hang, as on a share whose server is down. Thread: any.
#ifndef KVASIR_IO_HANGING_FILES_H_
#define KVASIR_IO_HANGING_FILES_H_

#include <string>
#include <vector>

namespace kvasir {

// Says that at least one of these files hangs.
std::string FilesHang(const std::vector<std::string>& paths);

// For a start that needs these files: returns when they answer, even if with an error. The log names
// one that hangs, and SIGINT or SIGTERM then ends the process. Empty paths and pipes are left out.
void AwaitFiles(const std::vector<std::string>& paths);

}  // namespace kvasir

#endif  // KVASIR_IO_HANGING_FILES_H_
