// Read faults in mapped files. A bad sector or a truncation raises SIGBUS in the thread that reads.
//
// That read cannot be resumed, so the handler names the file and ends the process with exit code 1.
// Any other SIGBUS keeps its former effect. Thread: any that does not block SIGBUS.
#ifndef KVASIR_IO_READ_FAULTS_H_
#define KVASIR_IO_READ_FAULTS_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

namespace kvasir {

// For MappedFile. The first call installs the handler.
void WatchMapping(std::span<const std::byte> bytes, const std::string& path, uint64_t inode);
void ForgetMapping(const std::byte* begin);

// Declares that a start can rebuild the file, so that a fault in it also removes it.
void MarkRebuildable(const std::string& path);

// Removes a file, unless another process has replaced it already. False if it is still there.
bool RemoveDamagedFile(const std::string& path, uint64_t inode);

}  // namespace kvasir

#endif  // KVASIR_IO_READ_FAULTS_H_
