#include "store/disk/disk_files.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <ctime>
#include <memory>
#include <random>
#include <string_view>

#include "base/status.h"
#include "io/descriptor.h"

namespace kvasir {
namespace {

// An unfinished file of this age has no writer any more.
constexpr time_t kAbandonedSeconds = 600;
constexpr const char* kUnfinished = "writing-";
constexpr const char* kDropped = "dropped-";
constexpr std::string_view kOwnerNotes = "owner-";
constexpr std::string_view kOwnerNote = "of-";

// The argument of futimens that sets only the modification time.
std::array<timespec, 2> FileTimes(TimeUs stamp) {
  return {{{0, UTIME_OMIT}, {stamp / 1'000'000, stamp % 1'000'000 * 1000}}};
}

struct CloseFolder {
  void operator()(DIR* folder) const { ::closedir(folder); }
};
using Folder = std::unique_ptr<DIR, CloseFolder>;

bool IsAbandoned(int folder, const char* name) {
  struct stat status {};
  return ::fstatat(folder, name, &status, AT_SYMLINK_NOFOLLOW) == 0 &&
         status.st_ctime + kAbandonedSeconds < ::time(nullptr);
}

// Adds the blocks of one root to the index. `no_writers`: no process is writing a block.
void ReadFolder(const std::string& path, const BlockHash& root, bool no_writers, DiskIndex* index) {
  struct File {
    ino_t inode;
    BlockHash name;
  };
  std::vector<File> files;
  const Folder folder(::opendir(path.c_str()));
  if (folder == nullptr) return;
  const int folder_file = ::dirfd(folder.get());
  while (const dirent* file = ::readdir(folder.get())) {
    if (const std::optional<BlockHash> name = BlockHashFromHex(file->d_name)) {
      files.push_back({file->d_ino, *name});
    } else if (std::string_view(file->d_name).starts_with(kUnfinished) &&
               (no_writers || IsAbandoned(folder_file, file->d_name))) {
      ::unlinkat(folder_file, file->d_name, 0);
    }
  }
  // By inode, roughly the order on the disk: several times as fast as the order of the folder.
  std::sort(files.begin(), files.end(),
            [](const File& a, const File& b) { return a.inode < b.inode; });
  for (const File& file : files) {
    struct stat status {};
    if (::fstatat(folder_file, ToHex(file.name).c_str(), &status, AT_SYMLINK_NOFOLLOW) != 0 ||
        !S_ISREG(status.st_mode)) {
      continue;
    }
    const TimeUs stamp = TimeUs{status.st_mtim.tv_sec} * 1'000'000 + status.st_mtim.tv_nsec / 1000;
    index->Insert({file.name, root, static_cast<uint64_t>(status.st_size), stamp, 1});
  }
}

// Reads until `to` is full or the file ends; the number of bytes, or -1.
ssize_t ReadAll(int file, std::span<std::byte> to) {
  size_t done = 0;
  while (done < to.size()) {
    const ssize_t got = ::pread(file, to.data() + done, to.size() - done, static_cast<off_t>(done));
    if (got < 0 && errno == EINTR) continue;
    if (got < 0) return -1;
    if (got == 0) break;
    done += static_cast<size_t>(got);
  }
  return static_cast<ssize_t>(done);
}

// 0, or the error.
int WriteAll(int file, std::span<const std::byte> from) {
  size_t done = 0;
  while (done < from.size()) {
    const ssize_t put =
        ::pwrite(file, from.data() + done, from.size() - done, static_cast<off_t>(done));
    if (put < 0 && errno == EINTR) continue;
    if (put < 0) return errno;
    done += static_cast<size_t>(put);
  }
  return 0;
}

}  // namespace

std::string DiskFiles::FolderOf(const BlockHash& stored_root) const {
  return directory_ + "/" + ToHex(stored_root);
}

std::string DiskFiles::PathOf(const Entry& block) const {
  return FolderOf(block.root) + "/" + ToHex(block.name);
}

std::string DiskFiles::NewDroppedFolder() {
  return fmt::format("{}/{}{}-{}", directory_, kDropped, ::getpid(), next_dropped_.fetch_add(1));
}

bool DiskFiles::Exists(const Entry& block) const {
  return ::access(PathOf(block).c_str(), F_OK) == 0;
}

void DiskFiles::Remove(const Entry& block) const { ::unlink(PathOf(block).c_str()); }

// If a stamp cannot be set, the block only seems to have been used at another time.
void DiskFiles::SetStamp(const Entry& block) const {
  ::utimensat(AT_FDCWD, PathOf(block).c_str(), FileTimes(block.stamp).data(), 0);
}

bool DiskFiles::ReadStart(const Entry& block, std::span<std::byte> start) const {
  const Descriptor file(::open(PathOf(block).c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW));
  if (file.get() < 0) return false;
  ::posix_fadvise(file.get(), 0, 0, POSIX_FADV_RANDOM);
  return ReadAll(file.get(), start) == std::ssize(start);
}

bool DiskFiles::AnyBlock(const BlockHash& stored_root,
                         const std::function<bool(const BlockHash&)>& test) const {
  const Folder folder(::opendir(FolderOf(stored_root).c_str()));
  if (folder == nullptr) return false;
  while (const dirent* file = ::readdir(folder.get())) {
    const std::optional<BlockHash> name = BlockHashFromHex(file->d_name);
    if (name.has_value() && test(*name)) return true;
  }
  return false;
}

std::optional<size_t> DiskFiles::Read(const Entry& block, std::span<std::byte> pages) {
  const std::string path = PathOf(block);
  const auto read = [&](int flags) -> ssize_t {
    const Descriptor file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | flags));
    return file.get() < 0 ? -1 : ReadAll(file.get(), pages);
  };
  const int direct = direct_.load() ? O_DIRECT : 0;
  ssize_t got = read(direct);
  if (got < 0 && errno == EINVAL && direct != 0) {
    direct_.store(false);
    got = read(0);
  }
  if (got < 0) return std::nullopt;
  return static_cast<size_t>(got);
}

int DiskFiles::Write(const Entry& block, std::span<const std::byte> pages,
                     const std::optional<Entry>& evicted) {
  // Servers in different containers share a directory, and may have the same process id.
  thread_local std::mt19937_64 random(std::random_device{}());
  const std::string folder = FolderOf(block.root);
  const std::string unfinished = fmt::format("{}/{}{:016x}", folder, kUnfinished, random());
  const std::string path = PathOf(block);
  const auto write = [&](int flags) {
    const Descriptor file(
        ::open(unfinished.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | flags, 0600));
    if (file.get() < 0) return errno;
    if (const int error = WriteAll(file.get(), pages)) return error;
    struct stat status {};
    if (::fstat(file.get(), &status) == 0 && status.st_size > std::ssize(pages) &&
        ::ftruncate(file.get(), std::ssize(pages)) != 0) {
      return errno;
    }
    ::futimens(file.get(), FileTimes(block.stamp).data());
    return ::rename(unfinished.c_str(), path.c_str()) == 0 ? 0 : errno;
  };
  if (evicted.has_value() && ::rename(PathOf(*evicted).c_str(), unfinished.c_str()) != 0) {
    Remove(*evicted);
  }
  const int direct = direct_.load() ? O_DIRECT : 0;
  int error = write(direct);
  if (error == ENOENT) {  // The first block of its root, or the directory was removed.
    ::mkdir(directory_.c_str(), 0700);
    ::mkdir(folder.c_str(), 0700);
    error = write(direct);
  }
  if (error == EINVAL && direct != 0) {
    direct_.store(false);
    error = write(0);
  }
  if (error != 0) ::unlink(unfinished.c_str());
  return error;
}

std::string DiskFiles::NotesOf(const BlockHash& stored_owner) const {
  return fmt::format("{}/{}{}", directory_, kOwnerNotes, ToHex(stored_owner));
}

int DiskFiles::NoteOwner(const BlockHash& stored_root, const BlockHash& stored_owner) const {
  const std::string folder = NotesOf(stored_owner);
  const std::string path = fmt::format("{}/{}{}", folder, kOwnerNote, ToHex(stored_root));
  if (::access(path.c_str(), F_OK) == 0 || ::access(FolderOf(stored_root).c_str(), F_OK) != 0) {
    return 0;
  }
  ::mkdir(folder.c_str(), 0700);
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
  return file.get() < 0 ? errno : 0;
}

std::vector<BlockHash> DiskFiles::RootsOf(const BlockHash& stored_owner, bool tidy) const {
  std::vector<BlockHash> roots;
  const Folder notes(::opendir(NotesOf(stored_owner).c_str()));
  if (notes == nullptr) return roots;
  while (const dirent* note = ::readdir(notes.get())) {
    if (!std::string_view(note->d_name).starts_with(kOwnerNote)) continue;
    const std::optional<BlockHash> root = BlockHashFromHex(note->d_name + kOwnerNote.size());
    if (!root.has_value()) continue;
    if (tidy && ::access(FolderOf(*root).c_str(), F_OK) != 0 && errno == ENOENT) {
      ::unlinkat(::dirfd(notes.get()), note->d_name, 0);
    } else {
      roots.push_back(*root);
    }
  }
  return roots;
}

std::map<BlockHash, BlockHash> DiskFiles::OwnersByRoot() const {
  std::map<BlockHash, BlockHash> owners;
  const Folder top(::opendir(directory_.c_str()));
  if (top == nullptr) return owners;
  while (const dirent* folder = ::readdir(top.get())) {
    if (!std::string_view(folder->d_name).starts_with(kOwnerNotes)) continue;
    const std::optional<BlockHash> owner = BlockHashFromHex(folder->d_name + kOwnerNotes.size());
    if (!owner.has_value()) continue;
    for (const BlockHash& root : RootsOf(*owner, /*tidy=*/false)) owners[root] = *owner;
  }
  return owners;
}

std::vector<std::string> DiskFiles::List(bool alone, DiskIndex* index) const {
  std::vector<std::string> dropped;
  const Folder top(::opendir(directory_.c_str()));
  if (top == nullptr) return dropped;
  while (const dirent* folder = ::readdir(top.get())) {
    const std::string path = directory_ + "/" + folder->d_name;
    if (const std::optional<BlockHash> root = BlockHashFromHex(folder->d_name)) {
      ReadFolder(path, *root, alone, index);
    } else if (std::string_view(folder->d_name).starts_with(kDropped) &&
               (alone || IsAbandoned(::dirfd(top.get()), folder->d_name))) {
      dropped.push_back(path);
    } else if (alone && std::string_view(folder->d_name).starts_with(kOwnerNotes)) {
      const std::optional<BlockHash> owner = BlockHashFromHex(folder->d_name + kOwnerNotes.size());
      if (owner.has_value() && RootsOf(*owner, /*tidy=*/true).empty()) ::rmdir(path.c_str());
    }
  }
  return dropped;
}

}  // namespace kvasir
