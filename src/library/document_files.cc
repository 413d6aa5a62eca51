#include "library/document_files.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <filesystem>
#include <set>
#include <tuple>
#include <utility>

#include "base/strings.h"
#include "io/descriptor.h"
#include "io/text_file.h"
#include "library/document_name.h"
#include "library/document_text.h"

namespace kvasir {
namespace {

// Files of other kinds count too, so that a wrong folder, such as a whole disk, is refused quickly.
constexpr size_t kMaxFolderEntries = 10 * kMaxDocuments;

// The recycle bins, snapshots and metadata of Windows, Synology, QNAP and NetApp have deleted files.
constexpr std::string_view kSystemFolders[] = {"$recycle.bin", "#recycle", "#snapshot",
                                               "@eadir",       "@recycle", "@recently-snapshot",
                                               "~snapshot"};

// After these errors, the files are not deleted, and return with their disk.
bool IsFaultOfDisk(int error) {
  return error == EIO || error == ENOTCONN || error == ESTALE || error == EHOSTDOWN ||
         error == EHOSTUNREACH || error == ETIMEDOUT || error == ENODEV;
}

void SetStamp(const struct stat& status, DocumentFile* file) {
  file->inode = status.st_ino;
  file->bytes = status.st_size;
  file->changed_ns = status.st_ctim.tv_sec * 1'000'000'000 + status.st_ctim.tv_nsec;
  file->modified_ns = status.st_mtim.tv_sec * 1'000'000'000 + status.st_mtim.tv_nsec;
}

bool HasStamp(const DocumentFile& file, const struct stat& status) {
  DocumentFile now = file;
  SetStamp(status, &now);
  return now == file;
}

class FolderWalk {
 public:
  FolderWalk(std::filesystem::path root, const ExcludedFiles& excluded, const OnWalkStep& on_step)
      : root_(std::move(root)), excluded_(excluded), on_step_(on_step) {}

  // `prefix` begins the names of the folder's files.
  Status Enter(const std::filesystem::path& folder, const std::string& prefix) {
    if (on_step_) on_step_(folder.c_str(), /*is_folder=*/true);
    std::error_code error;
    for (std::filesystem::directory_iterator entry(folder, error), end; entry != end;
         entry.increment(error)) {
      const std::string name = entry->path().filename();
      if (IsHiddenName(name)) continue;
      KV_RETURN_IF_ERROR(Visit(*entry, prefix + DocumentName(name)));
    }
    if (!error) return OkStatus();
    if (prefix.empty() || IsFaultOfDisk(error.value()))
      return NotFound("{}: {}", folder.string(), error.message());
    files_.push_back({prefix, folder, "this folder cannot be read: " + error.message()});
    return OkStatus();
  }

  std::vector<DocumentFile> TakeFiles() { return std::move(files_); }

 private:
  Status Visit(const std::filesystem::directory_entry& entry, const std::string& name) {
    if (++entry_count_ > kMaxFolderEntries || document_count_ > kMaxDocuments) return TooLarge();
    DocumentFile file = {name, entry.path()};
    if (on_step_) on_step_(file.path.c_str(), /*is_folder=*/false);
    struct stat status = {};
    if (::stat(file.path.c_str(), &status) != 0) {
      if (IsFaultOfDisk(errno)) return NotFound("{}: {}", file.path, std::strerror(errno));
      file.problem = std::strerror(errno);
    } else if (LeavesRoot(entry)) {
      file.problem = "it is a link that leads out of the folder; copy its target instead";
    } else if (excluded_.ids.contains({status.st_dev, status.st_ino}) ||
               excluded_.paths.contains(file.path)) {
      // Under a new name, nothing would tell such a folder from the others.
      if (!S_ISDIR(status.st_mode)) return OkStatus();
      return InvalidArgument(
          "{} has the folder of another group's library within it; move that out", root_.string());
    } else if (S_ISDIR(status.st_mode)) {
      return EnterOnce(file, {status.st_dev, status.st_ino});
    } else if (!S_ISREG(status.st_mode)) {
      file.problem = "it is no regular file";
    } else if (const Status kind = CheckDocumentKind(name); !kind.ok()) {
      file.problem = MessageOf(kind);
    } else {
      SetStamp(status, &file);
      ++document_count_;
    }
    files_.push_back(std::move(file));
    return document_count_ > kMaxDocuments ? TooLarge() : OkStatus();
  }

  // A link to a folder above would never end.
  Status EnterOnce(const DocumentFile& folder, const FileId& id) {
    std::error_code ignored;
    if (std::filesystem::equivalent(folder.path, root_, ignored) || !entered_.insert(id).second)
      return OkStatus();
    const Status status = Enter(folder.path, folder.name + "/");
    entered_.erase(id);
    return status;
  }

  // An excluded subfolder counts as outside.
  bool LeavesRoot(const std::filesystem::directory_entry& entry) const {
    std::error_code ignored;
    if (!entry.is_symlink(ignored)) return false;
    const std::filesystem::path target = std::filesystem::canonical(entry.path(), ignored);
    const auto has_target = [&target](const std::filesystem::path& folder) {
      return !folder.empty() && std::ranges::mismatch(folder, target).in1 == folder.end();
    };
    const auto is_hidden_folder = [&](const std::filesystem::path& excluded) {
      return has_target(excluded) && std::ranges::mismatch(excluded, root_).in1 != excluded.end();
    };
    return !has_target(root_) || std::ranges::any_of(excluded_.paths, is_hidden_folder);
  }

  Status TooLarge() const {
    return InvalidArgument(
        "{} has more than {} documents, or {} files of any kind; divide it into several libraries",
        root_.string(), kMaxDocuments, kMaxFolderEntries);
  }

  const std::filesystem::path root_;  // Canonical.
  const ExcludedFiles& excluded_;
  const OnWalkStep& on_step_;
  std::set<FileId> entered_;  // The subfolders that lead to the current one.
  std::vector<DocumentFile> files_;
  size_t entry_count_ = 0;
  size_t document_count_ = 0;
};

}  // namespace

// Word's lock files are hidden on Windows.
bool IsHiddenName(std::string_view name) {
  const auto is_it = [name](std::string_view folder) { return EqualsIgnoreCase(name, folder); };
  return name.starts_with('.') || name.starts_with("~$") ||
         std::ranges::any_of(kSystemFolders, is_it);
}

StatusOr<std::vector<DocumentFile>> ListDocumentFiles(const std::string& folder,
                                                      const ExcludedFiles& excluded,
                                                      const OnWalkStep& on_step) {
  std::error_code error;
  const std::filesystem::path root = std::filesystem::canonical(folder, error);
  if (error) return NotFound("{}: {}", folder, error.message());
  FolderWalk walk(root, excluded, on_step);
  KV_RETURN_IF_ERROR(walk.Enter(root, ""));
  std::vector<DocumentFile> files = walk.TakeFiles();
  // If a link leads to the folder, a request's check must follow it anew.
  const std::filesystem::path named = std::filesystem::absolute(folder, error);
  if (named != root) {
    for (DocumentFile& file : files)
      file.path = named / std::filesystem::path(file.path).lexically_relative(root);
  }
  std::ranges::sort(files, {},
                    [](const DocumentFile& file) { return std::tie(file.name, file.path); });
  for (size_t i = 1; i < files.size(); ++i) {
    if (files[i].name != files[i - 1].name) continue;
    files[i].problem = "another file has this name in another encoding; rename one of them";
  }
  return files;
}

bool IsAsListed(const DocumentFile& file) {
  struct stat status = {};
  return ::stat(file.path.c_str(), &status) == 0 && HasStamp(file, status);
}

bool IsReadableAsListed(const DocumentFile& file) {
  if (!IsAsListed(file)) return false;  // A device in its place must not be opened.
  const Descriptor opened(::open(file.path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  struct stat status = {};
  return opened.get() >= 0 && ::fstat(opened.get(), &status) == 0 && HasStamp(file, status);
}

StatusOr<std::string> ReadDocumentFile(const DocumentFile& file) {
  const Descriptor opened(::open(file.path.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  struct stat status = {};
  if (opened.get() < 0 || ::fstat(opened.get(), &status) != 0)
    return MakeStatus(IsFaultOfDisk(errno) ? StatusCode::kUnavailable : StatusCode::kInternal,
                      "it cannot be read: {}", std::strerror(errno));
  if (!S_ISREG(status.st_mode) || status.st_ino != file.inode)
    return Internal("it has just been replaced");
  const std::string path = fmt::format("/proc/self/fd/{}", opened.get());
  StatusOr<std::string> bytes = ReadBinary(path, kMaxTextBytes);
  if (bytes.ok()) return bytes;
  // The server may read a file that it has opened. So unless that is too long, the disk has failed.
  const bool is_too_long = absl::IsInvalidArgument(bytes.status());
  return MakeStatus(is_too_long ? StatusCode::kInvalidArgument : StatusCode::kUnavailable, "{}",
                    MessageOf(bytes.status()).substr(path.size() + 2));
}

}  // namespace kvasir
