#include "store/mark_files.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <span>
#include <system_error>
#include <utility>

#include "base/strings.h"
#include "base/unix_time.h"
#include "io/file_lock.h"
#include "io/kept_files.h"
#include "io/log.h"
#include "store/quota_room.h"

namespace kvasir {
namespace {

constexpr size_t kMarkAddressDigits = 8;
// The directory also has a folder for each root, and listing those should take under 1 % of the time.
constexpr TimeUs kMarkPollPauseUs = 1'000'000, kMarkPollPausePerFileUs = 200;
constexpr TimeUs kCoarsestFileTimeUs = 2'000'000;

std::string MarkDigits(std::string_view text) {
  return ToHex(DigestOf(std::as_bytes(std::span(text)))).substr(0, 2 * kMarkAddressDigits);
}

// The address, and then the other ways to write it that surely mean the same Redis database.
std::vector<std::string> SpellingsOf(std::string_view address) {
  std::vector<std::string> all = {std::string(address)};
  if (!address.starts_with("redis")) return all;
  all.push_back(address.ends_with("/0") ? all[0].substr(0, address.size() - 2) : all[0] + "/0");
  constexpr std::string_view kName = "//localhost", kNumber = "//127.0.0.1";
  for (const auto& [from, to] : {std::pair(kName, kNumber), std::pair(kNumber, kName)}) {
    const size_t at = address.find(from);
    if (at == std::string_view::npos) continue;
    for (size_t i = 0; i < 2; ++i) all.push_back(std::string(all[i]).replace(at, from.size(), to));
  }
  return all;
}

std::vector<std::string> MarkNameStarts(std::string_view kind, std::string_view address,
                                        std::string_view endpoint) {
  std::vector<std::string> starts;
  if (!endpoint.empty()) {
    starts.push_back(fmt::format("{}-{}{}-", kind,
                                 MarkDigits(address).substr(0, kMarkAddressDigits),
                                 MarkDigits(endpoint).substr(kMarkAddressDigits)));
  }
  for (const std::string& each : SpellingsOf(address)) {
    starts.push_back(fmt::format("{}-{}-", kind, MarkDigits(each)));
  }
  return starts;
}

std::optional<TimeUs> TimeOfMark(const std::string& path) {
  struct stat status {};
  if (::stat(path.c_str(), &status) != 0) return std::nullopt;
  return status.st_mtim.tv_sec * 1'000'000 + status.st_mtim.tv_nsec / 1000;
}

// Goes by the change time, because the modification time is already that of the mark.
bool IsAbandonedMark(const std::string& path, TimeUs now) {
  constexpr int64_t kMaxWritingSeconds = 3600;
  struct stat status {};
  return ::stat(path.c_str(), &status) == 0 &&
         status.st_ctime + kMaxWritingSeconds < now / 1'000'000;
}

void SetTimeOfMark(const Descriptor& file, TimeUs time) {
  const timespec stamp = {time / 1'000'000, time % 1'000'000 * 1000};
  ::futimens(file.get(), std::array{stamp, stamp}.data());
}

MarkFiles::Details DetailsOfMark(const std::string& path, TimeUs time) {
  std::vector<std::string> lines;
  std::ifstream file(path);
  for (std::string line; std::getline(file, line);) lines.push_back(line);
  if (lines.empty() || !lines.back().starts_with('@')) return {};
  if (ParseNumber<TimeUs>(lines.back().substr(1)).value_or(0) < time) return {};
  return {lines.begin(), lines.end() - 1};
}

// A claim is a shared lock on one byte of the directory itself, so it needs no inode.
int64_t ClaimedByteOfMarks(const std::string& name_start) {
  return ParseNumber<int64_t>(MarkDigits(name_start).substr(0, 7), 16).value_or(0);
}

// Writing changes a file's time, so other processes see the file only when it is complete.
bool PutMarkWithDetails(const std::string& folder, const std::string& path, TimeUs time,
                        const MarkFiles::Details& details) {
  std::string text;
  for (const std::string& line : details) text += line + "\n";
  text += fmt::format("@{}\n", time);
  std::string new_path = fmt::format("{}/{}XXXXXX", folder, kept_files::kUnfinishedMarkStart);
  const Descriptor file(::mkostemp(new_path.data(), O_CLOEXEC));
  if (file.get() < 0) return false;
  const bool is_written =
      std::cmp_equal(::write(file.get(), text.data(), text.size()), text.size());
  SetTimeOfMark(file, time);
  if (is_written && ::rename(new_path.c_str(), path.c_str()) == 0) return true;
  ::unlink(new_path.c_str());
  return false;
}

Status PutMark(const FolderDisk& disk, const std::string& name, TimeUs time,
               const MarkFiles::Details& details) {
  // After another failure, the write fails too.
  if (EnsurePrivateFolder(disk) == ENODEV) return Internal("{}: {}", disk.path, kUnmountedDisk);
  const std::string path = disk.path + "/" + name;
  const int error = QuotaRoom::Write(disk.path, [&] {
    if (!details.empty() && PutMarkWithDetails(disk.path, path, time, details)) return 0;
    const Descriptor file(
        ::open(path.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0600));
    if (file.get() < 0) return errno;
    SetTimeOfMark(file, time);
    return 0;
  });
  return error == 0 ? OkStatus() : Internal("{}: {}", path, std::generic_category().message(error));
}

}  // namespace

std::string MarkFolders::shown() const {
  if (empty()) return "the state folder";
  return kv.empty() || state.empty() ? kv + state : kv + " or " + state;
}

// The state folder comes first, so that it gets a mark even if the disk of the KV hangs.
MarkFiles::MarkFiles(const MarkFolders& folders, std::string_view kind, std::string_view address,
                     std::string_view endpoint)
    : MarkFiles(std::vector{FolderDisk::Of(folders.state), FolderDisk::Of(folders.kv)}, kind,
                address, endpoint) {}

MarkFiles::MarkFiles(const std::vector<FolderDisk>& disks, std::string_view kind,
                     std::string_view address, std::string_view endpoint)
    : kind_start_(fmt::format("{}-", kind)), name_starts_(MarkNameStarts(kind, address, endpoint)) {
  for (const FolderDisk& disk : disks) {
    if (!disk.path.empty()) folders_.push_back({disk});
  }
}

std::set<std::string> MarkFiles::FileNames() const {
  std::set<std::string> names;
  for (const Folder& folder : folders_) {
    std::error_code error;
    for (std::filesystem::directory_iterator file(folder.disk.path, error), end;
         !error && file != end; file.increment(error)) {
      names.insert(file->path().filename());
    }
  }
  return names;
}

std::vector<std::string> MarkFiles::PathsOf(const std::string& name) const {
  std::vector<std::string> paths;
  paths.reserve(folders_.size());
  for (const Folder& folder : folders_) paths.push_back(folder.disk.path + "/" + name);
  return paths;
}

std::vector<std::string> MarkFiles::OwnPathsOf(const BlockHash& root) const {
  std::vector<std::string> paths;
  for (const std::string& start : name_starts_)
    std::ranges::move(PathsOf(start + ToHex(root)), std::back_inserter(paths));
  return paths;
}

std::optional<BlockHash> MarkFiles::RootOfName(const std::string& name) const {
  const size_t root_at = name_starts_.front().size();
  if (!name.starts_with(kind_start_) || name.size() < root_at) return std::nullopt;
  return BlockHashFromHex(name.substr(root_at));
}

bool MarkFiles::IsOwn(const std::string& name) const {
  return std::ranges::any_of(name_starts_,
                             [&name](const std::string& start) { return name.starts_with(start); });
}

std::vector<MarkFiles::Mark> MarkFiles::List() const {
  std::vector<Mark> marks;
  for (const std::string& name : FileNames()) {
    const std::optional<BlockHash> root = RootOfName(name);
    if (!root.has_value()) continue;
    std::optional<TimeUs> time;
    for (const std::string& path : PathsOf(name)) time = std::max(time, TimeOfMark(path));
    if (time.has_value()) marks.push_back({*root, *time, IsOwn(name)});
  }
  return marks;
}

std::optional<std::set<BlockHash>> MarkFiles::PollRoots(TimeUs now) {
  if (folders_.empty() || now < poll_at_) return std::nullopt;
  poll_at_ = now + kMarkPollPauseUs;
  TimeUs changed_at = 0;
  for (const Folder& folder : folders_)
    changed_at = std::max(changed_at, TimeOfMark(folder.disk.path).value_or(0));
  if (changed_at == polled_change_at_) return std::nullopt;
  // A further change may still get the same time.
  if (changed_at + kCoarsestFileTimeUs < UnixTimeUs()) polled_change_at_ = changed_at;
  std::set<BlockHash> roots;
  for (const std::string& name : FileNames()) {
    poll_at_ += kMarkPollPausePerFileUs;
    const std::optional<BlockHash> root = RootOfName(name);
    if (root.has_value() && IsOwn(name)) roots.insert(*root);
  }
  return roots;
}

std::set<std::string> MarkFiles::PatternsOfOtherEndpoints() const {
  const std::string& own_start = name_starts_.front();
  const std::string address_start = own_start.substr(0, kind_start_.size() + kMarkAddressDigits);
  std::set<std::string> patterns;
  for (const std::string& name : FileNames()) {
    if (!name.starts_with(address_start) || IsOwn(name)) continue;
    for (const std::string& start : PathsOf(name.substr(0, own_start.size())))
      patterns.insert(start + "*");
  }
  return patterns;
}

std::optional<TimeUs> MarkFiles::TimeOf(const std::string& path) const {
  const std::optional<TimeUs> time = TimeOfMark(path);
  if (!time.has_value()) return time;
  MutexLock lock(mutex_);
  const auto found = unremoved_.find(path);
  return found != unremoved_.end() && found->second == *time ? std::nullopt : time;
}

bool MarkFiles::IsUnmounted() const {
  return std::ranges::any_of(folders_, [](const Folder& each) { return each.disk.IsUnmounted(); });
}

bool MarkFiles::Has(const BlockHash& root) const {
  return std::ranges::any_of(OwnPathsOf(root),
                             [this](const std::string& path) { return TimeOf(path).has_value(); });
}

std::optional<MarkFiles::Mark> MarkFiles::Get(const BlockHash& root) const {
  std::optional<Mark> latest;
  for (const std::string& path : OwnPathsOf(root)) {
    const std::optional<TimeUs> time = TimeOf(path);
    if (!time.has_value() || (latest.has_value() && *time < latest->time)) continue;
    Details details = DetailsOfMark(path, *time);
    // A process that knows only one of the folders may have changed the details there.
    if (latest.has_value() && *time == latest->time) details.merge(latest->details);
    latest = Mark{root, *time, /*is_own=*/true, std::move(details)};
  }
  return latest;
}

Status MarkFiles::Put(const BlockHash& root, TimeUs time, const Details& details) const {
  Status failure;
  bool is_kept = false;
  for (const Folder& folder : folders_) {
    const Status put = PutMark(folder.disk, name_starts_.front() + ToHex(root), time, details);
    is_kept |= put.ok();
    failure.Update(put);
  }
  return is_kept ? OkStatus() : failure;
}

void MarkFiles::Remove(const BlockHash& root, TimeUs time) const {
  for (const std::string& path : OwnPathsOf(root)) {
    const TimeUs marked_at = TimeOfMark(path).value_or(kNever);
    if (marked_at > time || ::unlink(path.c_str()) == 0 || errno == ENOENT) continue;
    if (kind_start_.starts_with(kept_files::kClearMarks)) {
      LogOnce(fmt::format("warning: {}-* cannot be deleted, so every start repeats these clears",
                          path.substr(0, path.rfind('-'))));
    }
    MutexLock lock(mutex_);
    unremoved_[path] = marked_at;
  }
}

void MarkFiles::RemoveAllUntil(TimeUs time) const {
  for (const std::string& name : FileNames()) {
    for (const std::string& path : PathsOf(name)) {
      if (name.starts_with(kept_files::kUnfinishedMarkStart) && IsAbandonedMark(path, time))
        ::unlink(path.c_str());
      if (RootOfName(name).has_value() && TimeOfMark(path).value_or(kNever) <= time)
        ::unlink(path.c_str());
    }
  }
}

void MarkFiles::SetClaim(bool claims) {
  for (auto& [disk, claim] : folders_) {
    if (!claims) claim.reset();
    if (!claims || claim != nullptr) continue;
    claim = std::make_unique<Descriptor>(::open(disk.path.c_str(), O_RDONLY | O_CLOEXEC));
    if (!ClaimByte(claim->get(), ClaimedByteOfMarks(name_starts_.front()))) claim.reset();
  }
}

bool MarkFiles::IsClaimedByOthers() const {
  return std::ranges::any_of(folders_, [this](const Folder& folder) {
    const auto& [disk, claim] = folder;
    const Descriptor opened(claim != nullptr ? -1
                                             : ::open(disk.path.c_str(), O_RDONLY | O_CLOEXEC));
    // The locks of the descriptor that asks do not count.
    const int asking = claim != nullptr ? claim->get() : opened.get();
    return UseOfByte(asking, ClaimedByteOfMarks(name_starts_.front())) == FileUse::kUsed;
  });
}

}  // namespace kvasir
