#include "io/save_file.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>

#include "io/descriptor.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

constexpr int kMaxFollowedLinks = 40;  // As in Linux.

Status NotSaved(const std::string& path, int error) {
  return Internal("{}: cannot be written: {}", path, std::strerror(error));
}

// Unlike std::filesystem::canonical, it also follows a link to a file that does not exist yet.
std::string TargetOfLinks(std::filesystem::path path) {
  for (int count = 0; count < kMaxFollowedLinks; ++count) {
    std::error_code is_no_link;
    const std::filesystem::path target = std::filesystem::read_symlink(path, is_no_link);
    if (is_no_link) break;
    path = path.parent_path() / target;
  }
  return path;
}

// Returns 0 or the errno.
int WriteAllTo(const Descriptor& file, std::string_view text) {
  while (!text.empty()) {
    const ssize_t written = ::write(file.get(), text.data(), text.size());
    if (written < 0) return errno;
    text.remove_prefix(static_cast<size_t>(written));
  }
  return 0;
}

Status SaveToStream(const std::string& path, std::string_view text) {
  const Descriptor stream(::open(path.c_str(), O_WRONLY | O_CLOEXEC | O_NOCTTY));
  const int error = stream.get() < 0 ? errno : WriteAllTo(stream, text);
  return error == 0 ? OkStatus() : NotSaved(path, error);
}

// After a failure, it writes the earlier bytes back, for which the file already has room.
// Unlike a new file, that does not help if the process is killed.
Status SaveInPlace(const std::string& path, std::string_view text, off_t earlier_bytes) {
  const Descriptor file(::open(path.c_str(), O_RDWR | O_CLOEXEC));
  if (file.get() < 0) return NotSaved(path, errno);
  std::string overwritten(std::min(text.size(), static_cast<size_t>(earlier_bytes)), '\0');
  const ssize_t read = ::pread(file.get(), overwritten.data(), overwritten.size(), 0);
  if (read != std::ssize(overwritten)) return NotSaved(path, read < 0 ? errno : EIO);

  int error = WriteAllTo(file, text);
  // NFS reports a full disk only when the file is flushed.
  if (error == 0 && ::fsync(file.get()) != 0) error = errno;
  if (error != 0 && ::lseek(file.get(), 0, SEEK_SET) == 0) WriteAllTo(file, overwritten);
  if (::ftruncate(file.get(), error == 0 ? std::ssize(text) : earlier_bytes) != 0 && error == 0)
    error = errno;
  return error == 0 ? OkStatus() : NotSaved(path, error);
}

// Whether a new file would lack the other names or the owner of this one. A name such as /dev/stdout
// stands for an open file.
bool MustStayInPlace(const std::string& path, const struct stat& file) {
  return file.st_nlink != 1 || file.st_uid != ::geteuid() || file.st_gid != ::getegid() ||
         path.starts_with("/dev/") || path.starts_with("/proc/");
}

Status SaveOver(const std::string& path, std::string_view text, const struct stat& earlier) {
  if (!S_ISREG(earlier.st_mode)) return SaveToStream(path, text);
  if (::access(path.c_str(), W_OK) != 0) return NotSaved(path, errno);
  if (MustStayInPlace(path, earlier)) return SaveInPlace(path, text, earlier.st_size);
  const mode_t mode = earlier.st_mode & 0777;
  Status replaced = WriteWholeFile(TargetOfLinks(path), text, mode);
  if (replaced.ok()) ::chmod(path.c_str(), mode);  // The umask may have taken bits away.
  if (replaced.ok() || replaced.code() == StatusCode::kResourceExhausted) return replaced;
  // The folder may be read-only, or the file may be mounted into a container by itself.
  return SaveInPlace(path, text, earlier.st_size);
}

}  // namespace

Status SaveFile(const std::string& path, std::string_view text, uint32_t new_mode) {
  struct stat earlier = {};
  const bool exists = ::stat(path.c_str(), &earlier) == 0;
  if (!exists && errno != ENOENT) return NotSaved(path, errno);
  const Status saved =
      exists ? SaveOver(path, text, earlier) : WriteWholeFile(TargetOfLinks(path), text, new_mode);
  return saved.ok() ? saved : MakeStatus(StatusCode::kInternal, MessageOf(saved));
}

}  // namespace kvasir
