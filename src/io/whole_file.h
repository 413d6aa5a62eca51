// WholeFile: a new file that gets its name only when Commit is called and all of it is on the disk.
//
// If the file system supports it (O_TMPFILE), the file has no name before that, and a killed
// process leaves nothing behind. Otherwise it has a temporary name in the same folder, which the
// destructor removes. Thread: WriteAt from any thread, the rest from one.
#ifndef KVASIR_IO_WHOLE_FILE_H_
#define KVASIR_IO_WHOLE_FILE_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

class WholeFile {
 public:
  enum class Existing { kRefuse, kReplace };

  // Reserves `bytes` on the disk if the file system supports it. Errors name the path:
  // kAlreadyExists (with kRefuse), kInvalidArgument if the target is not a regular file,
  // kResourceExhausted if the disk is full, kNotFound, kPermissionDenied. The umask applies to `mode`.
  static StatusOr<WholeFile> Create(const std::string& path, uint64_t bytes, Existing existing,
                                    uint32_t mode = 0666);

  WholeFile(WholeFile&& other) noexcept;
  WholeFile& operator=(WholeFile&& other) noexcept;
  ~WholeFile();

  Status WriteAt(uint64_t offset, std::span<const std::byte> bytes) const;

  // Flushes the file to the disk and gives it its name. REQUIRES: called once, after all writes.
  Status Commit();

 private:
  WholeFile() = default;
  Status Link();

  std::string path_;
  std::string temporary_;  // Empty while the file has no name.
  int descriptor_ = -1;
  Existing existing_ = Existing::kRefuse;
};

// Replaces the file at `path` by one with these bytes. Fails like WholeFile.
Status WriteWholeFile(const std::string& path, std::string_view bytes, uint32_t mode = 0666);

}  // namespace kvasir

#endif  // KVASIR_IO_WHOLE_FILE_H_
