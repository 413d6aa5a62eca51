// MappedFile: a file's bytes, mapped read-only.
//
// Pages are loaded when they are first read. ReleasePages drops them again after their content has
// been copied, so that a loaded model is not in memory twice. Reading a page that the disk or a
// truncation has lost ends this process with an error (read_faults.h).
// Thread: any thread may read bytes() and call ReleasePages, also at the same time.
#ifndef KVASIR_IO_MAPPED_FILE_H_
#define KVASIR_IO_MAPPED_FILE_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include "base/status.h"

namespace kvasir {

class MappedFile {
 public:
  // Errors name path and reason: kNotFound, kPermissionDenied, or kInvalidArgument (an empty file,
  // a directory or another special file, a NUL character in `path`).
  static StatusOr<MappedFile> Open(const std::string& path);

  MappedFile() = default;  // No bytes.
  ~MappedFile();
  MappedFile(MappedFile&& other) noexcept;
  MappedFile& operator=(MappedFile&& other) noexcept;

  const std::string& path() const { return path_; }
  std::span<const std::byte> bytes() const { return {data_, size_}; }  // Not empty after Open.
  uint64_t inode() const { return inode_; }
  // A text that changes when the file is written to or replaced.
  const std::string& version() const { return version_; }
  // Whether the mapped bytes have been written to since Open. Renaming and removing do not count.
  bool WasOverwritten() const;

  // Asks the system to read the file in large pieces, ahead of its use, and into huge pages.
  void ExpectWholeRead() const;

  // Drops the pages that lie completely in `range`. Their bytes are loaded again if they are read.
  // REQUIRES: range lies in bytes().
  void ReleasePages(std::span<const std::byte> range) const;

 private:
  std::string path_;
  std::string version_;
  const std::byte* data_ = nullptr;
  size_t size_ = 0;
  uint64_t inode_ = 0;
};

// Starts to read the pages of a mapped range, without their neighbours.
void RequestPages(std::span<const std::byte> range);
// Reads them and waits. Returns 0 or errno: EFAULT in place of a read fault, EINVAL before Linux 5.14.
int PopulatePages(std::span<const std::byte> range);

}  // namespace kvasir

#endif  // KVASIR_IO_MAPPED_FILE_H_
