#include "store/pending_drops.h"

#include <algorithm>

namespace kvasir {
namespace {

// Clients share so many sweeps, and leave one share to a client that comes later.
constexpr size_t kSharedSweeps = 32;
constexpr size_t kMaxSweeps = 2 * kSharedSweeps;

}  // namespace

PendingDrops::PendingDrops(const std::string& directory, std::string_view address)
    : files_(directory, kClearMarks, address) {
  MutexLock lock(mutex_);
  for (const MarkFiles::Mark& mark : files_.List()) {
    if (mark.is_own) {
      Keep({mark.root, /*client=*/{}, mark.time});
    } else {
      of_others_[mark.root] = std::max(of_others_[mark.root], mark.time);
    }
  }
}

Status PendingDrops::Add(Order order) {
  MutexLock lock(mutex_);
  if (entries_.size() >= kMaxCount && !entries_.contains(order.root)) {
    return ResourceExhausted("a clear is not kept, because {} wait for the store", kMaxCount);
  }
  Keep(order);
  // Under the lock, so that End cannot come between the order and its file.
  return WithPrefix(files_.Put(order.root, entries_[order.root].order.at),
                    "a clear would not survive a restart");
}

void PendingDrops::Keep(Order order) {
  Entry& entry = entries_.try_emplace(order.root, Entry{order}).first->second;
  entry.order.number = ++last_number_;
  entry.order.at = std::max(entry.order.at, order.at);
  if (order.owner.has_value()) {
    entry.order.owner = order.owner;
    entry.owners.insert(*order.owner);
  }
  if (!entry.due_at.has_value()) return;
  Queue& queue = queues_[entry.order.client];
  queue.waiting.erase({*entry.due_at, order.root});
  // The orders of an earlier process share one queue, until their clients repeat them.
  if (entry.order.client == BlockHash() && order.client != BlockHash()) {
    if (queue.waiting.empty() && queue.running_count == 0) queues_.erase(BlockHash());
    entry.order.client = order.client;
  }
  queues_[entry.order.client].waiting.emplace(entry.due_at.emplace(0), order.root);
}

TimeUs PendingDrops::DueAt(const Queue& queue) const {
  const size_t share = std::max<size_t>(1, kSharedSweeps / (queues_.size() + 1));
  if (queue.waiting.empty() || queue.running_count >= share || running_count_ >= kMaxSweeps) {
    return kNever;
  }
  return std::max(queue.waiting.begin()->first, queue.pause.until());
}

std::vector<PendingDrops::Order> PendingDrops::Start(TimeUs now) {
  MutexLock lock(mutex_);
  std::vector<Order> orders;
  auto next = queues_.upper_bound(last_client_);
  for (size_t i = 0; i < queues_.size(); ++i, ++next) {
    if (next == queues_.end()) next = queues_.begin();
    Queue& queue = next->second;
    while (DueAt(queue) <= now) {
      Entry& entry = entries_[queue.waiting.begin()->second];
      queue.waiting.erase(queue.waiting.begin());
      entry.due_at.reset();
      ++queue.running_count;
      ++running_count_;
      last_client_ = next->first;
      orders.push_back(entry.order);
    }
  }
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
    entry.order.writes = order.writes;
  } else if (!queue.pause.Lasts(now)) {  // Sweeps that fail together count once.
    queue.pause.Begin(now);
  }
  const bool is_outdated = entry.order.number != order.number;
  if (!has_worked || is_outdated || !order.is_final()) {
    const bool pauses = has_worked && !is_outdated;
    entry.due_at = pauses ? std::min(now + entry.pause.Next(), order.next_sweep_by) : now;
    queue.waiting.emplace(*entry.due_at, order.root);
    return;
  }
  files_.Remove(order.root, entry.order.at);
  entries_.erase(order.root);
  if (queue.waiting.empty() && queue.running_count == 0) queues_.erase(order.client);
}

TimeUs PendingDrops::NextDue() const {
  MutexLock lock(mutex_);
  TimeUs due_at = kNever;
  for (const auto& [client, queue] : queues_) due_at = std::min(due_at, DueAt(queue));
  return due_at;
}

bool PendingDrops::Contains(const BlockHash& root) const {
  MutexLock lock(mutex_);
  return entries_.contains(root);
}

bool PendingDrops::ContainsRootOf(const BlockHash& owner) const {
  MutexLock lock(mutex_);
  return std::any_of(entries_.begin(), entries_.end(),
                     [&](const auto& each) { return each.second.owners.contains(owner); });
}

bool PendingDrops::AwaitsLostWrite(const BlockHash& root) const {
  MutexLock lock(mutex_);
  const auto found = entries_.find(root);
  return found != entries_.end() && found->second.order.writes == LateWrites::State::kLost;
}

size_t PendingDrops::count() const {
  MutexLock lock(mutex_);
  return entries_.size();
}

size_t PendingDrops::running_count() const {
  MutexLock lock(mutex_);
  return running_count_;
}

}  // namespace kvasir
