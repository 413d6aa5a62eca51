#include "engine/stores/split_lookups.h"

#include <algorithm>
#include <utility>

namespace kvasir {
namespace {

// Tickets under the sender's root have this bit, which no other ticket has. Loads get it too, because a
// sharded store looks for their blocks where the lookup with the same ticket has found them.
constexpr uint64_t kOwnTicketBit = uint64_t{1} << 59;

StoreReplies::Found JoinAnswers(StoreReplies::Found shared, const StoreReplies::Found& own,
                                uint32_t first_own) {
  if (own.groups.size() > first_own) {
    shared.groups.resize(first_own);
    shared.groups.insert(shared.groups.end(), own.groups.begin() + first_own, own.groups.end());
  }
  for (const StoreReplies::TooFewCopies& each : own.too_few_copies) {
    if (each.block >= first_own) shared.too_few_copies.push_back(each);
  }
  shared.failed |= own.failed;
  shared.late |= own.late;
  shared.ended_at = std::max(shared.ended_at, own.ended_at);
  return shared;
}

}  // namespace

void SplitLookups::Find(StoreFind find, const OwnBlocks& own) {
  const auto count = static_cast<uint32_t>(find.names.size());
  if (!own.root.has_value() || own.first >= count) return store_->Find(std::move(find));
  const uint32_t needed_own = std::min(find.needed, count - own.first);
  if (find.first < own.first) {
    StoreFind shared = find;
    shared.names.resize(own.first);
    shared.needed -= needed_own;
    if (find.ticket != 0) awaited_[find.ticket] = {own.first};
    store_->Find(std::move(shared));
  }
  // It keeps the earlier names, so that each block has the same index in lookups and in loads.
  find.root = *own.root;
  find.first = std::max(find.first, own.first);
  find.needed = needed_own;
  if (find.ticket != 0) find.ticket |= kOwnTicketBit;
  store_->Find(std::move(find));
}

void SplitLookups::Load(StoreLoad load, const std::optional<BlockHash>& own_root) {
  if (own_root.has_value()) {
    load.root = *own_root;
    load.ticket |= kOwnTicketBit;
  }
  store_->Load(std::move(load));
}

void SplitLookups::Poll(StoreReplies* replies) {
  StoreReplies fresh;
  store_->Poll(&fresh);
  for (StoreReplies::Found& found : fresh.found) {
    if (Complete(found)) replies->found.push_back(std::move(found));
  }
  for (StoreLoad& load : fresh.loaded) {
    load.ticket &= ~kOwnTicketBit;
    replies->loaded.push_back(std::move(load));
  }
}

bool SplitLookups::Complete(StoreReplies::Found& found) {
  const bool is_own = (found.ticket & kOwnTicketBit) != 0;
  found.ticket &= ~kOwnTicketBit;
  const auto entry = awaited_.find(found.ticket);
  if (entry == awaited_.end()) return true;
  auto& [first_own, half] = entry->second;
  if (!half.has_value()) {
    half = std::move(found);
    return false;
  }
  found = is_own ? JoinAnswers(*half, found, first_own) : JoinAnswers(found, *half, first_own);
  awaited_.erase(entry);
  return true;
}

}  // namespace kvasir
