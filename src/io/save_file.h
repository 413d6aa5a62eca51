// Saves a text under a name that the user has chosen, and where an earlier file may be.
// Thread: any.
#ifndef KVASIR_IO_SAVE_FILE_H_
#define KVASIR_IO_SAVE_FILE_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// Acts like a shell's `>`: it follows links, keeps a file's owner and mode, refuses a read-only file,
// and writes into a pipe or a device. But if it fails, as on a full disk, the earlier file stays whole.
// A new file gets `new_mode`, less the umask. Errors are kInternal, and name the file.
Status SaveFile(const std::string& path, std::string_view text, uint32_t new_mode = 0666);

}  // namespace kvasir

#endif  // KVASIR_IO_SAVE_FILE_H_
