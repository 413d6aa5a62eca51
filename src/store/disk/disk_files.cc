#include "store/disk/disk_files.h"

#include <dirent.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <climits>
#include <ctime>
#include <memory>
#include <random>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "base/status.h"
#include "io/descriptor.h"
#include "io/kept_files.h"
#include "store/root_owners.h"

namespace kvasir {
namespace {

// An unfinished file of this age has no writer any more.
constexpr time_t kAbandonedSeconds = 600;
constexpr const char* kModelAttribute = "user.kvasir.model";
// Another process may remove a new folder as empty, before its first file is there.
constexpr int kMaxFolderAttempts = 3;

// The argument of futimens that sets only the modification time.
std::array<timespec, 2> FileTimes(TimeUs stamp) {
  return {{{0, UTIME_OMIT}, {stamp / 1'000'000, stamp % 1'000'000 * 1000}}};
}

struct CloseFolder {
  void operator()(DIR* folder) const { ::closedir(folder); }
};
using Folder = std::unique_ptr<DIR, CloseFolder>;

// At the end of the folder, errno is 0.
const dirent* NextFileIn(const Folder& folder) {
  errno = 0;
  return ::readdir(folder.get());
}

bool IsAbandoned(int folder, const char* name) {
  struct stat status {};
  return ::fstatat(folder, name, &status, AT_SYMLINK_NOFOLLOW) == 0 &&
         status.st_ctime + kAbandonedSeconds < ::time(nullptr);
}

// Adds the names in a folder that consist of `prefix` and a hash. Returns 0 or the errno.
int ListHashes(const std::string& path, std::string_view prefix, std::vector<BlockHash>* hashes) {
  const Folder folder(::opendir(path.c_str()));
  if (folder == nullptr) return errno;
  while (const dirent* file = NextFileIn(folder)) {
    const std::string_view name = file->d_name;
    if (!name.starts_with(prefix)) continue;
    if (const auto hash = BlockHashFromHex(name.substr(prefix.size()))) hashes->push_back(*hash);
  }
  return errno;
}

std::vector<BlockHash> HashesIn(const std::string& path, std::string_view prefix) {
  std::vector<BlockHash> hashes;
  ListHashes(path, prefix, &hashes);
  return hashes;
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
  while (const dirent* file = NextFileIn(folder)) {
    if (const std::optional<BlockHash> name = BlockHashFromHex(file->d_name)) {
      files.push_back({file->d_ino, *name});
    } else if (std::string_view(file->d_name).starts_with(kept_files::kUnfinishedBlockStart) &&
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

int FillBlockFile(int file, std::span<const std::byte> pages, TimeUs stamp) {
  if (const int error = WriteAll(file, pages)) return error;
  struct stat status {};
  if (::fstat(file, &status) == 0 && status.st_size > std::ssize(pages) &&
      ::ftruncate(file, std::ssize(pages)) != 0) {
    return errno;
  }
  ::futimens(file, FileTimes(stamp).data());
  return 0;
}

// 0 if the folder is there afterwards, or the error.
int EnsureFolder(const std::string& path) {
  return ::mkdir(path.c_str(), 0700) == 0 || errno == EEXIST ? 0 : errno;
}

}  // namespace

std::string DiskFiles::FolderOf(const BlockHash& stored_root) const {
  return directory_ + "/" + ToHex(stored_root);
}

std::string DiskFiles::PathOf(const Entry& block) const {
  return FolderOf(block.root) + "/" + ToHex(block.name);
}

std::string DiskFiles::NewDroppedFolder() {
  return fmt::format("{}/{}{}-{}", directory_, kept_files::kDroppedRootStart, ::getpid(),
                     next_dropped_.fetch_add(1));
}

bool DiskFiles::Exists(const Entry& block) const {
  return ::access(PathOf(block).c_str(), F_OK) == 0;
}

bool DiskFiles::IsGone(const Entry& block) const {
  const std::string path = PathOf(block);
  return ::access(path.c_str(), F_OK) != 0 && errno == ENOENT && !disk_.IsUnmounted();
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
  while (const dirent* file = NextFileIn(folder)) {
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
  const std::string unfinished =
      fmt::format("{}/{}{:016x}", folder, kept_files::kUnfinishedBlockStart, random());
  const std::string path = PathOf(block);
  const auto write = [&](int flags) {
    const int file =
        ::open(unfinished.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | flags, 0600);
    if (file < 0) return errno;
    const int error = FillBlockFile(file, pages, block.stamp);
    // NFS may report a full quota only when the file is closed.
    if (::close(file) != 0 && error == 0) return errno;
    if (error != 0) return error;
    return ::rename(unfinished.c_str(), path.c_str()) == 0 ? 0 : errno;
  };
  if (evicted.has_value() && ::rename(PathOf(*evicted).c_str(), unfinished.c_str()) != 0) {
    Remove(*evicted);
  }
  const int direct = direct_.load() ? O_DIRECT : 0;
  int error = write(direct);
  for (int attempt = 0; error == ENOENT && attempt < kMaxFolderAttempts; ++attempt) {
    error = EnsurePrivateFolder(disk_);
    if (error == 0) error = EnsureFolder(folder);
    if (error == 0) error = write(direct);
  }
  if (error == EINVAL && direct != 0) {
    direct_.store(false);
    error = write(0);
  }
  if (error != 0) ::unlink(unfinished.c_str());
  return error;
}

std::string DiskFiles::NotesFolderOf(const BlockHash& stored_owner) const {
  return fmt::format("{}/{}{}", directory_, kept_files::kOwnerFolderStart, ToHex(stored_owner));
}

std::string DiskFiles::NotePath(const BlockHash& stored_root, const BlockHash& stored_owner) const {
  return fmt::format("{}/{}{}", NotesFolderOf(stored_owner), kept_files::kOwnerNoteStart,
                     ToHex(stored_root));
}

void DiskFiles::MakeFolder(const BlockHash& stored_root) const {
  EnsureFolder(FolderOf(stored_root));
}

bool DiskFiles::HasFolder(const BlockHash& stored_root) const {
  return ::access(FolderOf(stored_root).c_str(), F_OK) == 0 || errno != ENOENT;
}

int DiskFiles::NoteOwner(const BlockHash& stored_root, const BlockHash& stored_owner) const {
  const std::string path = NotePath(stored_root, stored_owner);
  if (::access(path.c_str(), F_OK) == 0 || !HasFolder(stored_root)) return 0;
  int error = ENOENT;
  for (int attempt = 0; error == ENOENT && attempt < kMaxFolderAttempts; ++attempt) {
    if (const int refusal = EnsureFolder(NotesFolderOf(stored_owner))) return refusal;
    const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
    error = file.get() < 0 ? errno : 0;
  }
  return error;
}

std::vector<BlockHash> DiskFiles::RootsOf(const BlockHash& stored_owner) const {
  return HashesIn(NotesFolderOf(stored_owner), kept_files::kOwnerNoteStart);
}

int DiskFiles::ListRootsOf(const BlockHash& stored_owner, std::vector<BlockHash>* roots) const {
  const int error = ListHashes(NotesFolderOf(stored_owner), kept_files::kOwnerNoteStart, roots);
  if (disk_.IsUnmounted()) return ENODEV;
  return error == ENOENT ? 0 : error;
}

std::map<BlockHash, std::vector<BlockHash>> DiskFiles::OwnersByRoot() const {
  std::map<BlockHash, std::vector<BlockHash>> owners;
  for (const BlockHash& owner : HashesIn(directory_, kept_files::kOwnerFolderStart)) {
    for (const BlockHash& root : RootsOf(owner)) owners[root].push_back(owner);
  }
  return owners;
}

std::vector<BlockHash> DiskFiles::OwnerlessAmong(std::vector<BlockHash> roots) const {
  if (roots.empty()) return roots;
  std::unordered_map<BlockHash, size_t, HashOfName> note_counts;
  for (const BlockHash& owner : HashesIn(directory_, kept_files::kOwnerFolderStart)) {
    for (const BlockHash& root : RootsOf(owner)) ++note_counts[root];
  }
  std::erase_if(roots, [&](const BlockHash& root) { return !IsOwnerless(note_counts[root]); });
  return roots;
}

std::vector<BlockHash> DiskFiles::OwnerlessRoots() const {
  std::vector<BlockHash> roots = Roots();
  // Notes are written before their blocks, so the second round clears a root that was just begun.
  for (int round = 0; round < 2; ++round) {
    roots = OwnerlessAmong(std::move(roots));
    std::erase_if(roots, [this](const BlockHash& root) {
      return !AnyBlock(root, [](const BlockHash&) { return true; });
    });
  }
  return roots;
}

void DiskFiles::NoteModel(const BlockHash& stored_root, const std::string& model) const {
  if (model.empty() || ModelOf(stored_root) == model) return;
  ::setxattr(FolderOf(stored_root).c_str(), kModelAttribute, model.data(), model.size(), 0);
}

std::optional<std::string> DiskFiles::ModelOf(const BlockHash& stored_root) const {
  char name[PATH_MAX];
  const ssize_t size =
      ::getxattr(FolderOf(stored_root).c_str(), kModelAttribute, name, sizeof(name));
  return size > 0 ? std::optional(std::string(name, static_cast<size_t>(size))) : std::nullopt;
}

std::vector<BlockHash> DiskFiles::Roots() const { return HashesIn(directory_, ""); }

size_t DiskFiles::Tidy(const std::function<bool(const BlockHash&)>& has_blocks) const {
  std::unordered_set<BlockHash, HashOfName> kept;
  for (const BlockHash& root : Roots()) {
    if ((has_blocks && has_blocks(root)) || ::rmdir(FolderOf(root).c_str()) != 0) kept.insert(root);
  }
  for (const BlockHash& owner : HashesIn(directory_, kept_files::kOwnerFolderStart)) {
    for (const BlockHash& root : RootsOf(owner)) {
      if (kept.contains(root) || HasFolder(root)) continue;
      ::unlink(NotePath(root, owner).c_str());
      NoteOwner(root, owner);  // A writer may have made the folder meanwhile, and seen the note.
    }
    ::rmdir(NotesFolderOf(owner).c_str());
  }
  return kept.size();
}

void DiskFiles::List(bool alone, DiskIndex* index) const {
  for (const BlockHash& root : Roots()) ReadFolder(FolderOf(root), root, alone, index);
}

std::set<std::string> DiskFiles::DroppedFolders() const {
  std::set<std::string> dropped;
  const Folder top(::opendir(directory_.c_str()));
  if (top == nullptr) return dropped;
  while (const dirent* folder = NextFileIn(top)) {
    if (std::string_view(folder->d_name).starts_with(kept_files::kDroppedRootStart) &&
        folder->d_type != DT_REG)
      dropped.insert(directory_ + "/" + folder->d_name);
  }
  return dropped;
}

}  // namespace kvasir
