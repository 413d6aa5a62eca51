// MappedFile: a file's bytes, mapped read-only.
//
// Pages are loaded when they are first read. ReleasePages drops them again after their content has
// been copied, so that a loaded model is not in memory twice. If another process truncates the
// file, reading the lost pages ends this process with SIGBUS: replace model files by renaming, and
// never overwrite them in place.
// Thread: any thread may read bytes() and call ReleasePages, also at the same time.
#ifndef KVASIR_IO_MAPPED_FILE_H_
#define KVASIR_IO_MAPPED_FILE_H_

#include <cstddef>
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

  // Drops the pages that lie completely in `range`. Their bytes are loaded again if they are read.
  // REQUIRES: range lies in bytes().
  void ReleasePages(std::span<const std::byte> range) const;

 private:
  std::string path_;
  const std::byte* data_ = nullptr;
  size_t size_ = 0;
};

// Starts to read `range` of a mapped file from the disk, and does not wait for it.
void PrefetchPages(std::span<const std::byte> range);

}  // namespace kvasir

#endif  // KVASIR_IO_MAPPED_FILE_H_
