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
#include "io/kept_files.h"

namespace kvasir {
namespace {

constexpr size_t kDeletedFoldersInTurn = 64, kDeletedFilesInTurn = 1024;

std::string ReasonOfDropError(int error) {
  if (error == 0) return "";
  return error == ENODEV ? kUnmountedDisk : std::generic_category().message(error);
}

}  // namespace

DiskDrops::DiskDrops(DiskFiles& files, SharedIndex& index, bool survives_restart)
    : files_(files),
      index_(index),
      marks_(std::vector{survives_restart ? files.disk() : FolderDisk()}, kept_files::kClearMarks,
             "disk") {}

void DiskDrops::AdoptEarlierMarks() {
  for (const MarkFiles::Mark& mark : marks_.List()) {
    MutexLock lock(mutex_);
    if (mark.is_own) drops_[mark.root].marked_at = mark.time;
  }
}

void DiskDrops::Order(const BlockHash& root, const BlockHash& client) {
  MutexLock lock(mutex_);
  Drop& drop = drops_[root];
  ++drop.order_count;
  drop.client = client;
  drop.error.clear();
}

void DiskDrops::CarryOut(const BlockHash& root, const std::function<void()>& on_step) {
  RenameWithOwned(root, on_step);
  MutexLock lock(mutex_);
  --drops_[root].order_count;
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

// The owner comes last, because it hides its roots until they have drops of their own.
void DiskDrops::RenameWithOwned(const BlockHash& root, const std::function<void()>& on_step) {
  std::vector<BlockHash> owned_roots;
  const int listing_error = files_.ListRootsOf(root, &owned_roots);
  for (const BlockHash& owned : owned_roots) {
    {
      MutexLock lock(mutex_);
      drops_[owned].client = drops_[root].client;
      ++drops_[owned].order_count;
      owned_.emplace(root, owned);
    }
    Rename(owned, /*listing_error=*/0);
    on_step();
    MutexLock lock(mutex_);
    --drops_[owned].order_count;
  }
  Rename(root, listing_error);
  on_step();
}

// With a `listing_error`, some roots that it owns may be unknown, so the drop is tried again.
void DiskDrops::Rename(const BlockHash& root, int listing_error) {
  MutexLock marking(marks_mutex_);
  const std::string from = files_.FolderOf(root);
  const std::string to = files_.NewDroppedFolder();
  const int refusal = ::rename(from.c_str(), to.c_str()) == 0 ? 0 : errno;
  // A read-only file system refuses even if there is no such folder.
  const bool is_missing =
      refusal == ENOENT || (refusal != 0 && ::access(from.c_str(), F_OK) != 0 && errno == ENOENT);
  int error = is_missing ? 0 : refusal;
  if (files_.disk().IsUnmounted()) error = ENODEV;  // Also if a folder lay under the mount point.
  if (error == 0) error = listing_error;

  Drop before;
  {
    MutexLock lock(mutex_);
    before = drops_[root];
  }
  const DiskChange change = {DiskChange::Kind::kRootErased, {{}, root}};
  index_.Apply(change);
  if (error == 0 || before.order_count > 0) index_.TellOthers({&change, 1});
  TimeUs marked_at = before.marked_at;
  if (error == 0 && marked_at != 0) {
    marks_.Remove(root, std::exchange(marked_at, 0));
  } else if (error != 0 && marked_at == 0) {
    const TimeUs now = UnixTimeUs();
    marks_.SetClaim(true);
    if (marks_.Put(root, now).ok()) marked_at = now;
  }

  MutexLock lock(mutex_);
  Drop& drop = drops_[root];
  if (refusal == 0) drop.folders.push_back(to);
  drop.renamed = error == 0;
  drop.error = ReasonOfDropError(error);
  drop.marked_at = marked_at;
}

void DiskDrops::AdoptMarks() {
  if (auto roots = marks_.PollRoots(SteadyClock().Now())) marked_roots_ = *std::move(roots);
  MutexLock marking(marks_mutex_);
  if (marked_roots_.empty() || marks_.IsClaimedByOthers()) return;
  for (const BlockHash& root : std::exchange(marked_roots_, {})) {
    const std::optional<MarkFiles::Mark> mark = marks_.Get(root);
    if (!mark.has_value()) continue;
    MutexLock lock(mutex_);
    drops_[root].renamed = false;
    drops_[root].marked_at = mark->time;
  }
}

void DiskDrops::RetryRenames() {
  std::vector<BlockHash> roots;
  {
    MutexLock lock(mutex_);
    for (auto& [root, drop] : drops_) {
      if (!drop.renamed && drop.order_count == 0) roots.push_back(root);
      drop.has_failed = false;
    }
  }
  for (const BlockHash& root : roots) RenameWithOwned(root, /*on_step=*/[] {});
  MutexLock marking(marks_mutex_);
  bool has_marks = false;
  {
    MutexLock lock(mutex_);
    for (const auto& [root, drop] : drops_) has_marks |= drop.marked_at != 0;
  }
  marks_.SetClaim(has_marks);
}

void DiskDrops::DeleteFolders() {
  AdoptMarks();
  RetryRenames();
  for (auto turns = NextTurns(); !turns.empty(); turns = NextTurns()) {
    for (const auto& [client, turn] : turns) Delete(turn);
  }
}

// Confirms the drops that are done, and returns a turn for each client that has others.
std::map<BlockHash, DiskDrops::Turn> DiskDrops::NextTurns() {
  MutexLock lock(mutex_);
  std::erase_if(drops_, [](const auto& each) {
    const Drop& drop = each.second;
    return drop.order_count == 0 && drop.renamed && drop.folders.empty();
  });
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
    std::error_code error;
    const bool is_link = std::filesystem::is_symlink(folder, error);  // It is not followed.
    for (std::filesystem::directory_iterator file(folder, error), end;
         !is_link && !error && file != end; file.increment(error)) {
      if (count == kDeletedFilesInTurn) return;
      std::error_code ignored;  // It recurs below.
      if (std::filesystem::remove(file->path(), ignored)) ++count;
    }
    std::filesystem::remove_all(folder, error);
    if (files_.disk().IsUnmounted()) error = std::make_error_code(std::errc::no_such_device);
    MutexLock lock(mutex_);
    Drop& drop = drops_[root];
    if (error) {
      // If another process deletes there too, the next attempt finishes.
      if (error != std::errc::no_such_file_or_directory)
        drop.error = ReasonOfDropError(error.value());
      drop.has_failed = true;
    } else {
      std::erase(drop.folders, folder);
    }
  }
}

bool DiskDrops::IsHidden(const BlockHash& root) const {
  return AwaitsRename(root) || marks_.Has(root);
}

bool DiskDrops::AwaitsRename(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto drop = drops_.find(root);
  return drop != drops_.end() && (drop->second.order_count > 0 || !drop->second.renamed);
}

std::optional<UnconfirmedDrop> DiskDrops::Unconfirmed(const BlockHash& root) const {
  MutexLock lock(mutex_);
  // The next start deletes renamed folders, and repeats the drops that have marks.
  const auto outlasts_restart = [](const Drop& drop) {
    return (drop.renamed && drop.order_count == 0) || drop.marked_at != 0;
  };
  auto drop = drops_.find(root);
  bool is_recorded = drop == drops_.end() || outlasts_restart(drop->second);
  // A drop that has failed is reported rather than one that is under way.
  for (auto pair = owned_.lower_bound({root, {}}); pair != owned_.end() && pair->first == root;
       ++pair) {
    is_recorded &= outlasts_restart(drops_.at(pair->second));
    if (drop == drops_.end() || drop->second.error.empty()) drop = drops_.find(pair->second);
  }
  // A folder that an earlier process has dropped, and that cannot be deleted, may be this root's.
  if (drop == drops_.end()) {
    drop = drops_.find(BlockHash{});
    if (drop == drops_.end() || drop->second.error.empty()) return std::nullopt;
  }
  // An unmounted disk takes no mark, so a restart would forget the drop.
  const std::string& error = drop->second.error;
  return {{files_.directory(), error, /*will_retry=*/error != kUnmountedDisk, is_recorded}};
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
