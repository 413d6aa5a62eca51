#include "io/mapped_file.h"

#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstdint>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "io/descriptor.h"
#include "io/read_faults.h"

namespace kvasir {
namespace {

Status FromErrno(const std::string& path, int error) {
  StatusCode code = StatusCode::kInternal;
  if (error == ENOENT || error == ENOTDIR) code = StatusCode::kNotFound;
  if (error == EACCES || error == EPERM) code = StatusCode::kPermissionDenied;
  if (error == EMFILE || error == ENFILE || error == ENOMEM) code = StatusCode::kResourceExhausted;
  if (error == ELOOP || error == ENAMETOOLONG) code = StatusCode::kInvalidArgument;
  return MakeStatus(code, "{}: cannot open the file: {}", path, std::strerror(error));
}

int AdvisePages(std::span<const std::byte> range, int advice) {
  const size_t before =
      reinterpret_cast<uintptr_t>(range.data()) % static_cast<size_t>(sysconf(_SC_PAGESIZE));
  return madvise(const_cast<std::byte*>(range.data()) - before, before + range.size(), advice);
}

}  // namespace

StatusOr<MappedFile> MappedFile::Open(const std::string& path) {
  if (path.find('\0') != std::string::npos) {
    return InvalidArgument("a file name with a NUL character cannot be opened");
  }
  // O_NONBLOCK: opening a named pipe that has no writer must not wait. Regular files ignore it.
  const Descriptor fd(open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
  if (fd.get() < 0) return FromErrno(path, errno);
  struct stat status = {};
  if (fstat(fd.get(), &status) != 0) return FromErrno(path, errno);
  if (S_ISDIR(status.st_mode)) return InvalidArgument("{}: is a directory, not a file", path);
  if (!S_ISREG(status.st_mode)) return InvalidArgument("{}: is not a regular file", path);
  if (status.st_size == 0) return InvalidArgument("{}: the file is empty", path);
  const auto size = static_cast<size_t>(status.st_size);
  void* data = mmap(nullptr, size, PROT_READ, MAP_PRIVATE, fd.get(), 0);
  if (data == MAP_FAILED) return FromErrno(path, errno);
  MappedFile file;
  file.path_ = path;
  file.version_ =
      fmt::format("{} {} {}.{} {}.{}", status.st_ino, size, status.st_mtim.tv_sec,
                  status.st_mtim.tv_nsec, status.st_ctim.tv_sec, status.st_ctim.tv_nsec);
  file.data_ = static_cast<const std::byte*>(data);
  file.size_ = size;
  file.inode_ = status.st_ino;
  WatchMapping(file.bytes(), path, file.inode_);
  return file;
}

MappedFile::~MappedFile() {
  if (data_ == nullptr) return;
  ForgetMapping(data_);
  munmap(const_cast<std::byte*>(data_), size_);
}

MappedFile::MappedFile(MappedFile&& other) noexcept
    : path_(std::exchange(other.path_, std::string())),
      version_(std::move(other.version_)),
      data_(std::exchange(other.data_, nullptr)),
      size_(std::exchange(other.size_, 0)),
      inode_(other.inode_) {}

MappedFile& MappedFile::operator=(MappedFile&& other) noexcept {
  std::swap(path_, other.path_);
  std::swap(version_, other.version_);
  std::swap(data_, other.data_);
  std::swap(size_, other.size_);
  std::swap(inode_, other.inode_);
  return *this;
}

void MappedFile::ExpectWholeRead() const {
  // If the kernel refuses, only time is lost.
  (void)madvise(const_cast<std::byte*>(data_), size_, MADV_HUGEPAGE);
}

bool MappedFile::WasOverwritten() const {
  struct stat now = {};
  if (stat(path_.c_str(), &now) != 0 || now.st_ino != inode_) return false;
  // The version begins with these numbers. Its last date also changes with the file's links and mode.
  fmt::memory_buffer text;
  fmt::format_to(fmt::appender(text), "{} {} {}.{} ", inode_, now.st_size, now.st_mtim.tv_sec,
                 now.st_mtim.tv_nsec);
  return !version_.starts_with(std::string_view(text.data(), text.size()));
}

void RequestPages(std::span<const std::byte> range) {
  AdvisePages(range, MADV_WILLNEED);  // If the kernel refuses, only time is lost.
}

int PopulatePages(std::span<const std::byte> range) {
  constexpr int kPopulateRead = 22;  // MADV_POPULATE_READ, which glibc names from 2.35 on.
  return AdvisePages(range, kPopulateRead) == 0 ? 0 : errno;
}

void MappedFile::ReleasePages(std::span<const std::byte> range) const {
  if (range.empty()) return;
  KV_CHECK(range.data() >= data_ && range.size() <= size_ &&
           static_cast<size_t>(range.data() - data_) <= size_ - range.size());
  const auto page = static_cast<size_t>(sysconf(_SC_PAGESIZE));
  // The mapping begins on a page, so offsets round as addresses do.
  const auto offset = static_cast<size_t>(range.data() - data_);
  const size_t begin = (offset + page - 1) / page * page;
  const size_t end = offset + range.size() == size_ ? (size_ + page - 1) / page * page
                                                    : (offset + range.size()) / page * page;
  if (begin >= end) return;
  // If the kernel refuses, only memory is lost.
  (void)madvise(const_cast<std::byte*>(data_) + begin, end - begin, MADV_DONTNEED);
}

}  // namespace kvasir
