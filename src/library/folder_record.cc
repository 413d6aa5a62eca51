#include "library/folder_record.h"

#include <sys/stat.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <sstream>
#include <utility>

#include "io/folder_disk.h"
#include "io/home_path.h"
#include "io/kept_files.h"
#include "io/text_file.h"
#include "io/whole_file.h"
#include "library/document_files.h"

namespace kvasir {
namespace {

std::string PathOfRecord(const std::string& folder) {
  const std::string start = RecordOfMounts(folder);
  return start.empty() ? "" : start + kept_files::kLibraryRecordEnd;
}

std::string ContentOfRecord(const std::string& path) {
  return path.empty() ? "" : ReadBinary(path, kMaxTextBytes).value_or("");
}

bool IsMissing(const std::string& path) {
  struct stat status = {};
  return ::stat(path.c_str(), &status) != 0 && errno == ENOENT;
}

}  // namespace

std::vector<std::string> FolderRecord::RecordedFolders() {
  std::vector<std::string> folders;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(InStateFolder(kept_files::kMountsFolder), error),
       end;
       entry != end; entry.increment(error)) {
    if (entry->path().extension() != kept_files::kLibraryRecordEnd) continue;
    const std::string content = ContentOfRecord(entry->path());
    std::string folder = content.substr(content.find('\n') + 1);
    // The name of another machine's record differs.
    if (std::filesystem::path(PathOfRecord(folder)).filename() == entry->path().filename())
      folders.push_back(std::move(folder));
  }
  return folders;
}

// The file has no roots of mounts, because a container's volume may get another one at each start.
FolderRecord::FolderRecord(std::string folder)
    : folder_(std::move(folder)), path_(PathOfRecord(folder_)), saved_(ContentOfRecord(path_)) {
  std::istringstream points(saved_.substr(0, saved_.find('\n')));
  for (Mount mount; points >> mount.point;) mounts_.push_back(mount);
}

std::vector<Mount> FolderRecord::CurrentMounts() const {
  std::vector<Mount> mounts = MountsAbove(folder_);
  const auto is_hidden = [](const std::filesystem::path& name) {
    return IsHiddenName(name.native());
  };
  // Snapshots are mounted when someone looks at them, and vanish again.
  for (const auto& [place, mount] : MountsBelow(folder_)) {
    const std::filesystem::path names = place;
    if (std::none_of(names.begin(), names.end(), is_hidden)) mounts.push_back(mount);
  }
  return mounts;
}

Status FolderRecord::CheckMounts() {
  if (AreMounted(mounts_)) return OkStatus();
  if (!saved_.empty() && IsMissing(path_)) {  // The operator has followed the advice below.
    mounts_.clear();
    saved_.clear();
  }
  for (const Mount& mount : mounts_) {
    if (AreMounted({mount})) continue;
    return Internal("{}: {}. If that disk is gone for good, {}", mount.point, kUnmountedDisk,
                    saved_.empty() ? "restart the server" : "delete " + path_);
  }
  return OkStatus();
}

void FolderRecord::Record(const std::vector<Mount>& mounts) {
  mounts_ = mounts;
  std::string content;
  for (const Mount& mount : mounts) content += mount.point + " ";
  content += "\n" + folder_;
  if (path_.empty() || content == saved_) return;
  EnsurePrivateFolder(FolderDisk::Of(InStateFolder(kept_files::kMountsFolder)));
  if (WriteWholeFile(path_, content, S_IRUSR | S_IWUSR).ok()) saved_ = content;
}

bool FolderRecord::IsFolderDeleted() const {
  return !saved_.empty() && IsMissing(folder_) && AreMounted(mounts_);
}

}  // namespace kvasir
