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
#include <span>
#include <system_error>
#include <utility>

#include "base/strings.h"
#include "base/unix_time.h"
#include "io/file_lock.h"
#include "io/log.h"
#include "store/quota_room.h"

namespace kvasir {
namespace {

constexpr size_t kMarkAddressDigits = 8;
// The directory also has a folder for each root, and listing those should take under 1 % of the time.
constexpr TimeUs kMarkPollPauseUs = 1'000'000, kMarkPollPausePerFileUs = 200;
constexpr TimeUs kCoarsestFileTimeUs = 2'000'000;
constexpr std::string_view kUnfinishedMarkStart = "new-mark-";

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

}  // namespace

MarkFiles::MarkFiles(const std::string& directory, std::string_view kind, std::string_view address,
                     std::string_view endpoint)
    : MarkFiles(FolderDisk::Of(directory), kind, address, endpoint) {}

MarkFiles::MarkFiles(FolderDisk disk, std::string_view kind, std::string_view address,
                     std::string_view endpoint)
    : disk_(std::move(disk)),
      kind_start_(fmt::format("{}-", kind)),
      name_starts_(MarkNameStarts(kind, address, endpoint)) {}

std::vector<std::string> MarkFiles::FileNames() const {
  std::vector<std::string> names;
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory_, error), end; !error && file != end;
       file.increment(error)) {
    names.push_back(file->path().filename());
  }
  return names;
}

std::string MarkFiles::PathOf(const std::string& name_start, const BlockHash& root) const {
  return fmt::format("{}/{}{}", directory_, name_start, ToHex(root));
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
    if (const std::optional<TimeUs> time = TimeOfMark(fmt::format("{}/{}", directory_, name))) {
      marks.push_back({*root, *time, IsOwn(name)});
    }
  }
  return marks;
}

std::optional<std::set<BlockHash>> MarkFiles::PollRoots(TimeUs now) {
  if (directory_.empty() || now < poll_at_) return std::nullopt;
  poll_at_ = now + kMarkPollPauseUs;
  const TimeUs changed_at = TimeOfMark(directory_).value_or(0);
  if (changed_at == polled_directory_time_) return std::nullopt;
  // A further change may still get the same time.
  if (changed_at + kCoarsestFileTimeUs < UnixTimeUs()) polled_directory_time_ = changed_at;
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
    patterns.insert(fmt::format("{}/{}*", directory_, name.substr(0, own_start.size())));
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

bool MarkFiles::Has(const BlockHash& root) const {
  return !directory_.empty() && std::ranges::any_of(name_starts_, [&](const std::string& start) {
    return TimeOf(PathOf(start, root)).has_value();
  });
}

std::optional<MarkFiles::Mark> MarkFiles::Get(const BlockHash& root) const {
  std::optional<Mark> latest;
  if (directory_.empty()) return latest;
  for (const std::string& start : name_starts_) {
    const std::string path = PathOf(start, root);
    const std::optional<TimeUs> time = TimeOf(path);
    if (!time.has_value() || (latest.has_value() && *time <= latest->time)) continue;
    latest = Mark{root, *time, /*is_own=*/true, DetailsOfMark(path, *time)};
  }
  return latest;
}

Status MarkFiles::Put(const BlockHash& root, TimeUs time, const Details& details) const {
  if (directory_.empty()) return OkStatus();
  // After another failure, the write fails too.
  if (EnsurePrivateFolder(disk_) == ENODEV) return Internal("{}: {}", directory_, kUnmountedDisk);
  const std::string path = PathOf(name_starts_.front(), root);
  const int error = QuotaRoom::Write(directory_, [&] {
    if (!details.empty() && PutWithDetails(path, time, details)) return 0;
    const Descriptor file(
        ::open(path.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0600));
    if (file.get() < 0) return errno;
    SetTimeOfMark(file, time);
    return 0;
  });
  return error == 0 ? OkStatus() : Internal("{}: {}", path, std::generic_category().message(error));
}

// Writing changes a file's time, so other processes see the file only when it is complete.
bool MarkFiles::PutWithDetails(const std::string& path, TimeUs time, const Details& details) const {
  std::string text;
  for (const std::string& line : details) text += line + "\n";
  text += fmt::format("@{}\n", time);
  std::string new_path = fmt::format("{}/{}XXXXXX", directory_, kUnfinishedMarkStart);
  const Descriptor file(::mkostemp(new_path.data(), O_CLOEXEC));
  if (file.get() < 0) return false;
  const bool is_written =
      std::cmp_equal(::write(file.get(), text.data(), text.size()), text.size());
  SetTimeOfMark(file, time);
  if (is_written && ::rename(new_path.c_str(), path.c_str()) == 0) return true;
  ::unlink(new_path.c_str());
  return false;
}

void MarkFiles::Remove(const BlockHash& root, TimeUs time) const {
  if (directory_.empty()) return;
  for (const std::string& start : name_starts_) {
    const std::string path = PathOf(start, root);
    const TimeUs marked_at = TimeOfMark(path).value_or(kNever);
    if (marked_at > time || ::unlink(path.c_str()) == 0 || errno == ENOENT) continue;
    if (kind_start_.starts_with(kClearMarks)) {
      LogOnce(fmt::format("warning: {}/{}* cannot be deleted, so every start repeats these clears",
                          directory_, start));
    }
    MutexLock lock(mutex_);
    unremoved_[path] = marked_at;
  }
}

void MarkFiles::RemoveAllUntil(TimeUs time) const {
  for (const std::string& name : FileNames()) {
    const std::string path = fmt::format("{}/{}", directory_, name);
    if (name.starts_with(kUnfinishedMarkStart) && IsAbandonedMark(path, time))
      ::unlink(path.c_str());
    if (!RootOfName(name).has_value()) continue;
    if (TimeOfMark(path).value_or(kNever) <= time) ::unlink(path.c_str());
  }
}

void MarkFiles::SetClaim(bool claims) {
  if (!claims) return claim_.reset();
  if (claim_.has_value() || directory_.empty()) return;
  claim_.emplace(::open(directory_.c_str(), O_RDONLY | O_CLOEXEC));
  if (!ClaimByte(claim_->get(), ClaimedByteOfMarks(name_starts_.front()))) claim_.reset();
}

bool MarkFiles::IsClaimedByOthers() const {
  const Descriptor directory(claim_.has_value() ? -1
                                                : ::open(directory_.c_str(), O_RDONLY | O_CLOEXEC));
  // The locks of the descriptor that asks do not count.
  const int asking = claim_.has_value() ? claim_->get() : directory.get();
  return UseOfByte(asking, ClaimedByteOfMarks(name_starts_.front())) == FileUse::kUsed;
}

}  // namespace kvasir
