#include "store/disk/disk_drops.h"

#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <iterator>
#include <system_error>
#include <utility>

#include "base/status.h"
#include "base/unix_time.h"
#include "store/disk/disk_watch.h"

namespace kvasir {
namespace {

constexpr size_t kDeletedFoldersInTurn = 64, kDeletedFilesInTurn = 1024;

}  // namespace

DiskDrops::DiskDrops(DiskFiles& files, SharedIndex& index, bool survives_restart)
    : files_(files),
      index_(index),
      marks_(survives_restart ? files.directory() : "", kClearMarks, "disk") {
  MutexLock lock(mutex_);
  for (const MarkFiles::Mark& mark : marks_.List()) {
    if (mark.is_own) drops_[mark.root].marked_at = mark.time;
  }
}

void DiskDrops::Add(const BlockHash& root, const BlockHash& client,
                    const std::optional<BlockHash>& owner) {
  {
    MutexLock lock(mutex_);
    drops_[root].client = client;
    Rename(root, &drops_[root]);
    if (owner.has_value()) owned_.emplace(*owner, root);
  }
  const DiskChange change = {DiskChange::Kind::kRootErased, {{}, root}};
  index_.Tell({&change, 1});
}

void DiskDrops::AdoptFolders() {
  std::set<std::string> folders = files_.DroppedFolders();
  MutexLock lock(mutex_);
  for (const auto& [root, drop] : drops_) {
    for (const std::string& own : drop.folders) folders.erase(own);
  }
  if (folders.empty()) return;
  Drop& left_over = drops_[BlockHash{}];
  left_over.renamed = true;
  left_over.folders.insert(left_over.folders.end(), folders.begin(), folders.end());
}

void DiskDrops::Rename(const BlockHash& root, Drop* drop) {
  DiskWatch::BeginStep();
  const std::string from = files_.FolderOf(root);
  const std::string to = files_.NewDroppedFolder();
  const int error = ::rename(from.c_str(), to.c_str()) == 0 ? 0 : errno;
  if (error == 0) drop->folders.push_back(to);
  // A read-only file system refuses even if there is no such folder.
  drop->renamed =
      error == 0 || error == ENOENT || (::access(from.c_str(), F_OK) != 0 && errno == ENOENT);
  drop->error = drop->renamed ? "" : std::generic_category().message(error);
  index_.Apply({DiskChange::Kind::kRootErased, {{}, root}});
  if (drop->renamed && drop->marked_at != 0) {
    marks_.Remove(root, std::exchange(drop->marked_at, 0));
  } else if (!drop->renamed && drop->marked_at == 0) {
    const TimeUs now = UnixTimeUs();
    marks_.SetClaim(true);
    if (marks_.Put(root, now).ok()) drop->marked_at = now;
  }
}

void DiskDrops::AdoptMarks() {
  DiskWatch::BeginStep();
  if (auto roots = marks_.PollRoots(SteadyClock().Now())) marked_roots_ = *std::move(roots);
  MutexLock lock(mutex_);
  if (marked_roots_.empty() || marks_.IsClaimedByOthers()) return;
  for (const BlockHash& root : std::exchange(marked_roots_, {})) {
    DiskWatch::BeginStep();
    const std::optional<MarkFiles::Mark> mark = marks_.Get(root);
    if (!mark.has_value()) continue;
    drops_[root].renamed = false;
    drops_[root].marked_at = mark->time;
  }
}

void DiskDrops::DeleteFolders() {
  AdoptMarks();
  {
    MutexLock lock(mutex_);
    bool has_marks = false;
    for (auto& [root, drop] : drops_) {
      if (!drop.renamed) Rename(root, &drop);
      drop.has_failed = false;
      has_marks |= drop.marked_at != 0;
    }
    marks_.SetClaim(has_marks);
  }
  for (auto turns = NextTurns(); !turns.empty(); turns = NextTurns()) {
    for (const auto& [client, turn] : turns) Delete(turn);
  }
}

// Confirms the drops that are done, and returns a turn for each client that has others.
std::map<BlockHash, DiskDrops::Turn> DiskDrops::NextTurns() {
  MutexLock lock(mutex_);
  std::erase_if(
      drops_, [](const auto& each) { return each.second.renamed && each.second.folders.empty(); });
  for (auto pair = owned_.begin(); pair != owned_.end();)
    pair = drops_.contains(pair->second) ? std::next(pair) : owned_.erase(pair);
  std::map<BlockHash, Turn> turns;
  for (const auto& [root, drop] : drops_) {
    if (drop.has_failed) continue;
    for (const std::string& folder : drop.folders) {
      Turn& turn = turns[drop.client];
      if (turn.size() < kDeletedFoldersInTurn) turn.emplace_back(root, folder);
    }
  }
  return turns;
}

void DiskDrops::Delete(const Turn& turn) {
  size_t count = 0;
  for (const auto& [root, folder] : turn) {
    DiskWatch::BeginStep();
    std::error_code error;
    const bool is_link = std::filesystem::is_symlink(folder, error);  // It is not followed.
    for (std::filesystem::directory_iterator file(folder, error), end;
         !is_link && !error && file != end; file.increment(error)) {
      if (count == kDeletedFilesInTurn) return;
      DiskWatch::BeginStep();
      std::error_code ignored;  // It recurs below.
      if (std::filesystem::remove(file->path(), ignored)) ++count;
    }
    DiskWatch::BeginStep();
    std::filesystem::remove_all(folder, error);
    MutexLock lock(mutex_);
    Drop& drop = drops_[root];
    if (error) {
      // If another process deletes there too, the next attempt finishes.
      if (error != std::errc::no_such_file_or_directory) drop.error = error.message();
      drop.has_failed = true;
    } else {
      std::erase(drop.folders, folder);
    }
  }
}

bool DiskDrops::IsHidden(const BlockHash& root) const {
  if (marks_.Has(root)) return true;
  MutexLock lock(mutex_);
  const auto drop = drops_.find(root);
  return drop != drops_.end() && !drop->second.renamed;
}

std::vector<UnconfirmedDrop> DiskDrops::Unconfirmed(const BlockHash& root) const {
  MutexLock lock(mutex_);
  auto drop = drops_.find(root);
  // A drop that has failed is reported rather than one that is under way.
  for (auto pair = owned_.lower_bound({root, {}}); pair != owned_.end() && pair->first == root;
       ++pair) {
    if (drop == drops_.end() || drop->second.error.empty()) drop = drops_.find(pair->second);
  }
  if (drop == drops_.end()) return {};
  return {{files_.directory(), drop->second.error}};
}

size_t DiskDrops::count() const {
  MutexLock lock(mutex_);
  return drops_.size();
}

std::string DiskDrops::problem() const {
  MutexLock lock(mutex_);
  for (const auto& [root, drop] : drops_) {
    if (drop.error.empty()) continue;
    return fmt::format("cleared KV is not deleted in {}: {}", files_.directory(), drop.error);
  }
  return {};
}

}  // namespace kvasir
