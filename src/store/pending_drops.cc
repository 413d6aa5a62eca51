#include "store/pending_drops.h"

#include <algorithm>
#include <filesystem>

#include "base/unix_time.h"
#include "io/file_lease.h"
#include "io/kept_files.h"
#include "store/block_store.h"

namespace kvasir {
namespace {

// Clients share so many sweeps, and leave one share to a client that comes later.
constexpr size_t kSharedSweeps = 32;
constexpr size_t kMaxSweeps = 2 * kSharedSweeps;
constexpr TimeUs kAdoptionPauseUs = 1'000'000;

// A loopback address means another store in each container and on each machine.
MarkFiles::Details NetworkOfStore(std::string_view address) {
  const auto has = [address](std::string_view host) { return address.find(host) != address.npos; };
  // The number must begin a host, which it does not in 10.0.127.5.
  const bool has_number =
      address.starts_with("127.") || has("/127.") || has(",127.") || has(":127.");
  if (!has_number && !has("localhost") && !has("[::1]")) return {};
  std::error_code error;
  return {IdOfBoot() + std::filesystem::read_symlink("/proc/self/ns/net", error).string()};
}

}  // namespace

PendingDrops::PendingDrops(const MarkFolders& folders, std::string_view address,
                           std::string_view endpoint, bool is_read_only)
    : files_(folders, kept_files::kClearMarks, address, endpoint),
      receipts_(folders, kept_files::kSweptMarks, address, endpoint),
      receipt_details_(NetworkOfStore(endpoint.empty() ? address : endpoint)),
      is_read_only_(is_read_only) {
  MutexLock lock(mutex_);
  for (const MarkFiles::Mark& receipt : receipts_.List()) {
    if (receipt.is_own) left_receipts_[receipt.root] = receipt.time;
  }
  for (const MarkFiles::Mark& mark : files_.List()) {
    if (mark.is_own) Adopt(mark.root);
  }
  const MarkFiles beside_kv(MarkFolders{folders.kv}, kept_files::kClearMarks, address, endpoint);
  for (const MarkFiles::Mark& mark : beside_kv.List()) {
    if (!mark.is_own)
      clears_of_other_stores_[mark.root] = std::max(clears_of_other_stores_[mark.root], mark.time);
  }
}

void PendingDrops::SetClaim(bool claims) {
  mutex_.Unlock();
  files_.SetClaim(claims);
  mutex_.Lock();
}

bool PendingDrops::IsClaimedByOthers() {
  return Unlocked([this] { return files_.IsClaimedByOthers(); });
}

std::optional<MarkFiles::Mark> PendingDrops::Get(const MarkFiles& files, const BlockHash& root) {
  return Unlocked([&] { return files.Get(root); });
}

void PendingDrops::Remove(const MarkFiles& files, const BlockHash& root, TimeUs time) {
  mutex_.Unlock();
  files.Remove(root, time);
  mutex_.Lock();
}

Status PendingDrops::Add(const Order& order) {
  MutexLock lock(mutex_);
  if (entries_.size() >= kMaxCount && !entries_.contains(order.root)) {
    return ResourceExhausted("a clear is not kept, because {} wait for the store", kMaxCount);
  }
  return WithPrefix(WriteMark(Keep(order)),
                    "a clear would not survive a restart until its mark can be written");
}

PendingDrops::Entry& PendingDrops::Keep(const Order& order) {
  SetClaim(!is_read_only_);
  marked_by_others_.erase(order.root);
  Entry& entry = entries_.try_emplace(order.root, Entry{order}).first->second;
  entry.is_adopted = entry.was_swept = false;
  entry.order.keys = order.keys;
  entry.order.number = ++last_number_;
  entry.order.at = std::max(entry.order.at, order.at);
  if (order.owner.has_value()) {
    entry.order.owner = order.owner;
    entry.owners.insert(*order.owner);
  }
  if (!entry.due_at.has_value()) return entry;
  Queue& queue = queues_[entry.order.client];
  queue.waiting.erase({*entry.due_at, order.root});
  // The orders of an earlier process share one queue, until their clients repeat them.
  if (entry.order.client == BlockHash() && order.client != BlockHash()) {
    if (queue.waiting.empty() && queue.running_count == 0) queues_.erase(BlockHash());
    entry.order.client = order.client;
  }
  queues_[entry.order.client].waiting.emplace(entry.due_at.emplace(0), order.root);
  return entry;
}

// FollowMark gives the order its time and keys before its first sweep.
void PendingDrops::Adopt(const BlockHash& root) {
  Keep({.root = root, .client = {}, .at = -1, .keys = {}}).is_adopted = true;
}

// Takes in a later clear that another process has marked. False if another has finished the order.
bool PendingDrops::FollowMark(Entry& entry) {
  Order& order = entry.order;
  std::optional<MarkFiles::Mark> mark = Get(files_, order.root);
  if (!mark.has_value())
    return !entry.is_adopted || Unlocked([this] { return files_.IsUnmounted(); });
  const bool is_swept = !mark->details.empty();
  if (mark->time > order.at) {
    order.at = mark->time;
    order.number = ++last_number_;
    if (!is_swept) order.keys.insert(kAnyStoreKey);
    order.keys.merge(mark->details);
  } else if (entry.is_adopted && order.is_whole() && is_swept) {
    order.keys = std::move(mark->details);
  }
  return true;
}

// A reply that still waits relies on this process's own sweep, which also finds an owner's roots.
void PendingDrops::FollowReceipt(Entry& entry) {
  Order& order = entry.order;
  if (entry.was_swept || order.is_awaited) return;
  const std::optional<MarkFiles::Mark> receipt = Get(receipts_, order.root);
  if (!receipt.has_value() || receipt->time < order.at || receipt->details != receipt_details_)
    return;
  if (std::optional<MarkFiles::Mark> mark = Get(files_, order.root)) {
    if (mark->details.empty()) return;
    order.keys.merge(mark->details);
  }
  order.keys.erase(kAnyStoreKey);
  entry.was_swept = true;
}

void PendingDrops::NoteWrite(const BlockHash& root, const std::string& key) {
  MutexLock lock(mutex_);
  const auto found = entries_.find(root);
  if (found != entries_.end()) found->second.order.keys.insert(key);
}

Status PendingDrops::WriteMark(Entry& entry) {
  const Order& order = entry.order;
  if (!FollowMark(entry)) {
    unmarked_.erase(order.root);
    return OkStatus();
  }
  const Status status = Unlocked([&] {
    return files_.Put(order.root, order.at, order.is_whole() ? MarkFiles::Details() : order.keys);
  });
  unmarked_.erase(order.root);
  if (!status.ok() && !entry.is_adopted) unmarked_.insert(order.root);
  SetClaim(!is_read_only_);  // The directory may be new.
  return status;
}

// REQUIRES: its sweep does not run.
void PendingDrops::Erase(BlockHash root) {
  const Entry entry = std::move(entries_.extract(root).mapped());
  unmarked_.erase(root);
  Queue& queue = queues_[entry.order.client];
  if (entry.due_at.has_value()) queue.waiting.erase({*entry.due_at, root});
  if (queue.waiting.empty() && queue.running_count == 0) queues_.erase(entry.order.client);
  if (entries_.empty()) SetClaim(false);
}

void PendingDrops::Refresh(const BlockHash& root) {
  const bool is_marked = files_.Has(root);
  if (!is_marked && Contains(root) && files_.IsUnmounted()) return;
  MutexLock lock(mutex_);
  if (const auto found = entries_.find(root); found != entries_.end()) {
    if (!is_marked && found->second.is_adopted && found->second.due_at.has_value()) Erase(root);
  } else if (is_marked) {
    marked_by_others_.insert(root);
  } else {
    marked_by_others_.erase(root);
  }
}

void PendingDrops::Tend(TimeUs now) {
  std::optional<std::set<BlockHash>> roots = files_.PollRoots(now);
  {
    MutexLock lock(mutex_);
    while (!unmarked_.empty() && WriteMark(entries_[*unmarked_.begin()]).ok()) {
    }
    AdoptUnclaimed(now);
    if (!left_receipts_.empty() && !IsClaimedByOthers()) {
      for (const auto& [root, time] : std::exchange(left_receipts_, {}))
        Remove(receipts_, root, time);
    }
    if (!roots.has_value()) return;
    roots->insert(marked_by_others_.begin(), marked_by_others_.end());
    for (const auto& [root, entry] : entries_) roots->insert(root);
  }
  for (const BlockHash& root : *roots) Refresh(root);
}

void PendingDrops::AdoptUnclaimed(TimeUs now) {
  if (marked_by_others_.empty() || now < adopt_at_) return;
  adopt_at_ = now + kAdoptionPauseUs;
  if (IsClaimedByOthers()) return;
  // Adopt erases from `marked_by_others_`, so this goes through a copy.
  for (const BlockHash& root : std::set(marked_by_others_)) Adopt(root);
}

void PendingDrops::SetSweepsInBatch(size_t count) {
  MutexLock lock(mutex_);
  sweeps_in_batch_ = count;
}

TimeUs PendingDrops::DueAt(const Queue& queue) const {
  const size_t share = std::max<size_t>(1, kSharedSweeps / (queues_.size() + 1));
  if (queue.waiting.empty() || queue.running_count >= share * sweeps_in_batch_ ||
      running_count_ >= kMaxSweeps * sweeps_in_batch_) {
    return kNever;
  }
  return std::max(queue.waiting.begin()->first, queue.pause.until());
}

std::vector<PendingDrops::Order> PendingDrops::Start(TimeUs now) {
  MutexLock lock(mutex_);
  std::vector<Order> orders;
  std::vector<BlockHash> finished;
  auto next = queues_.upper_bound(last_client_);
  for (size_t i = 0; i < queues_.size(); ++i, ++next) {
    if (next == queues_.end()) next = queues_.begin();
    Queue& queue = next->second;
    while (DueAt(queue) <= now) {
      Entry& entry = entries_[queue.waiting.begin()->second];
      queue.waiting.erase(queue.waiting.begin());
      entry.due_at.reset();
      if (!FollowMark(entry)) {
        finished.push_back(entry.order.root);
        continue;
      }
      entry.order.is_awaited = UnixTimeUs() < entry.order.at + kMaxDropWaitUs;
      FollowReceipt(entry);
      ++queue.running_count;
      ++running_count_;
      last_client_ = next->first;
      orders.push_back(entry.order);
    }
  }
  for (const BlockHash& root : finished) Erase(root);
  return orders;
}

void PendingDrops::End(const Order& order, bool has_worked, TimeUs now) {
  MutexLock lock(mutex_);
  Entry& entry = entries_[order.root];
  Queue& queue = queues_[order.client];
  --queue.running_count;
  --running_count_;
  if (has_worked) {
    queue.pause.Reset();
    entry.order.late.lost_until = order.late.lost_until;
  } else if (!queue.pause.Lasts(now)) {  // Sweeps that fail together count once.
    queue.pause.Begin(now);
  }
  const bool is_swept = has_worked && entry.order.number == order.number;
  entry.was_swept |= is_swept;
  if (is_swept && order.is_whole() && IsClaimedByOthers() &&
      Unlocked([&] { return receipts_.Put(order.root, entry.order.at, receipt_details_); }).ok()) {
    left_receipts_[order.root] = entry.order.at;
  }
  if (is_swept && order.is_final()) {
    Remove(files_, order.root, entry.order.at);
    return Erase(order.root);
  }
  if (is_swept) {
    entry.order.keys = order.late.keys;
    WriteMark(entry).IgnoreError();
  }
  entry.due_at = is_swept ? std::min(now + entry.pause.Next(), order.next_sweep_by) : now;
  queue.waiting.emplace(*entry.due_at, order.root);
}

TimeUs PendingDrops::NextDue() const {
  MutexLock lock(mutex_);
  TimeUs due_at = kNever;
  for (const auto& [client, queue] : queues_) due_at = std::min(due_at, DueAt(queue));
  return due_at;
}

bool PendingDrops::Contains(const BlockHash& root) const {
  MutexLock lock(mutex_);
  return entries_.contains(root) || marked_by_others_.contains(root);
}

bool PendingDrops::ContainsRootOf(const BlockHash& owner) const {
  MutexLock lock(mutex_);
  return std::any_of(entries_.begin(), entries_.end(),
                     [&](const auto& each) { return each.second.owners.contains(owner); });
}

bool PendingDrops::AwaitsLostWrite(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = entries_.find(root);
  return found != entries_.end() && found->second.order.late.lost_until > 0;
}

bool PendingDrops::lacks_marks() const {
  MutexLock lock(mutex_);
  return !unmarked_.empty();
}

size_t PendingDrops::count() const {
  MutexLock lock(mutex_);
  return entries_.size() + marked_by_others_.size();
}

size_t PendingDrops::running_count() const {
  MutexLock lock(mutex_);
  return running_count_;
}

}  // namespace kvasir
