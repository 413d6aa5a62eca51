#include "engine/store_saver.h"

#include <algorithm>
#include <optional>

namespace kvasir {
namespace {

constexpr size_t kMaxUnsaved = 8192;  // Blocks listed for a store.

}  // namespace

bool StoreSaver::saving() const {
  return std::any_of(unsaved_.begin(), unsaved_.end(),
                     [](const auto& each) { return !each.empty(); });
}

void StoreSaver::Save(SequenceId id, const BlockHash& root, uint32_t first, TimeUs now) {
  if (unsaved_.empty()) return;
  std::vector<BlockHash> names;
  kv_.BlockNames(id, &names);
  if (names.empty()) return;
  for (size_t store = 0; store < unsaved_.size(); ++store) {
    // To a store, a question is a use of all its blocks. So it does not evict the first ones of a
    // prefix before the others.
    commands_.finds.push_back({store, {/*ticket=*/0, root, names, kv_.layout().group_count()}});
    std::deque<UnsavedBlock>& unsaved = unsaved_[store];
    for (uint32_t i = first; i < names.size(); ++i) {
      unsaved.push_back({root, names[i / kRunBlocks * kRunBlocks], names[i], i, 0, now});
    }
    if (unsaved.size() > kMaxUnsaved) DropLeastUsed(unsaved);
  }
}

void StoreSaver::DropRoot(const BlockHash& root) {
  for (std::deque<UnsavedBlock>& unsaved : unsaved_) {
    std::erase_if(unsaved, [&](const UnsavedBlock& each) { return each.root == root; });
  }
}

// Takes half of the blocks off the list, first those that no second request has used.
void StoreSaver::DropLeastUsed(std::deque<UnsavedBlock>& unsaved) {
  const size_t excess = unsaved.size() - kMaxUnsaved / 2;
  size_t dropped = 0;
  std::erase_if(unsaved, [&](const UnsavedBlock& each) {
    if (dropped == excess) return false;
    const std::optional<KvBlockPlace> block = kv_.FindBlock(each.root, each.name);
    if (block.has_value() && block->uses > 1) return false;
    ++dropped;
    return true;
  });
  unsaved.erase(unsaved.begin(), unsaved.begin() + static_cast<ptrdiff_t>(excess - dropped));
  lost_blocks_ += excess;
}

void StoreSaver::Offer(uint32_t max_offers) {
  for (size_t store = 0; store < unsaved_.size(); ++store) {
    while (!unsaved_[store].empty() && OfferFirst(store, max_offers)) unsaved_[store].pop_front();
  }
}

// Offers the first listed block in all its groups. False if the plan has no room for all of them.
bool StoreSaver::OfferFirst(size_t store, uint32_t max_offers) {
  UnsavedBlock& unsaved = unsaved_[store].front();
  const std::optional<KvBlockPlace> block = kv_.FindBlock(unsaved.root, unsaved.name);
  if (!block.has_value()) {
    ++lost_blocks_;
    return true;
  }
  for (; unsaved.next_group < kv_.layout().group_count(); ++unsaved.next_group) {
    const uint32_t group = unsaved.next_group;
    if (block->blocks[group] == kNoBlock) continue;
    if (commands_.offers.size() == max_offers) return false;
    commands_.offers.push_back({store, block->blocks[group], unsaved.root, unsaved.run,
                                unsaved.name, unsaved.index, group, unsaved.used_at});
  }
  return true;
}

}  // namespace kvasir
