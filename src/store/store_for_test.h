// FaultyStore: a BlockStore in memory for tests, whose answers come late, cut short or never, and
// which loses blocks. What it does return is right, as BlockStore promises.
// Thread: one.
#ifndef KVASIR_STORE_STORE_FOR_TEST_H_
#define KVASIR_STORE_STORE_FOR_TEST_H_

#include <algorithm>
#include <deque>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "store/block_codec.h"
#include "store/block_store.h"

namespace kvasir {

class FaultyStore final : public BlockStore {
 public:
  FaultyStore(const KvLayout& layout, uint64_t seed, Kind kind = Kind::kDisk)
      : codec_(layout, std::nullopt), kind_(kind), rng_(seed) {}

  Kind kind() const override { return kind_; }

  // While it is dead, it answers nothing and keeps what it is asked for.
  void set_dead(bool dead) { dead_ = dead; }
  // Without faults it answers at the next Poll, and loses nothing.
  void set_faults(bool faults) { faults_ = faults; }
  // Beyond so many blocks, it evicts the one that was offered first.
  void set_max_blocks(size_t count) { max_blocks_ = count; }
  // It still lists its blocks, but delivers none.
  void set_unreadable(bool unreadable) { unreadable_ = unreadable; }
  bool Holds(const BlockHash& name, uint32_t group) const {
    return blocks_.contains({name, group});
  }
  uint64_t blocks() const { return blocks_.size(); }
  void Clear() { blocks_.clear(); }
  using BlockStore::Erase;
  void Erase(const BlockHash& name, uint32_t group) { blocks_.erase({name, group}); }

  void Find(StoreFind find) override {
    if (dead_) return;
    if (find.ticket == 0 || Fails(20)) return;
    StoreReplies::Found found;
    found.ticket = find.ticket;
    for (size_t i = 0; i < find.names.size(); ++i) {
      uint8_t groups = 0;
      for (uint32_t group = 0; group < find.group_count; ++group) {
        if (blocks_.contains({find.names[i], group})) groups |= static_cast<uint8_t>(1 << group);
      }
      if (groups == 0) continue;
      found.groups.resize(i + 1);
      found.groups[i] = groups;
    }
    late_.found.push_back(std::move(found));
  }

  void Load(StoreLoad load) override {
    for (StoreLoad::Block& block : load.blocks) {
      const auto found = blocks_.find({block.name, block.group});
      if (found == blocks_.end() || unreadable_ || Fails(50)) break;
      std::copy(found->second.begin(), found->second.end(), block.buffer.bytes().begin());
      ++load.loaded;
    }
    // A load that never ends keeps its buffers.
    (dead_ || Fails(50) ? stuck_ : late_.loaded).push_back(std::move(load));
  }

  void Offer(StoreOffer offer) override {
    if (dead_ || Fails(20)) return;
    const auto bytes = offer.buffer.bytes().first(codec_.sealed_bytes(offer.group));
    blocks_[{offer.name, offer.group}].assign(bytes.begin(), bytes.end());
    offered_.emplace_back(offer.name, offer.group);
    for (; blocks_.size() > max_blocks_; offered_.pop_front()) blocks_.erase(offered_.front());
  }

  void Poll(StoreReplies* replies) override {
    if (dead_ || Fails(3)) return;
    for (StoreReplies::Found& found : late_.found) replies->found.push_back(std::move(found));
    for (StoreLoad& load : late_.loaded) replies->loaded.push_back(std::move(load));
    late_.Clear();
  }

  void DropRoot(const BlockHash&) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

  size_t stuck() const { return stuck_.size(); }

 private:
  bool Fails(uint64_t one_in) { return faults_ && rng_.Below(one_in) == 0; }

  const BlockCodec codec_;
  const Kind kind_;
  Rng rng_;
  bool dead_ = false;
  bool faults_ = true;
  bool unreadable_ = false;
  size_t max_blocks_ = SIZE_MAX;
  std::deque<std::pair<BlockHash, uint32_t>> offered_;
  std::map<std::pair<BlockHash, uint32_t>, std::vector<std::byte>> blocks_;
  StoreReplies late_;
  std::vector<StoreLoad> stuck_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_STORE_FOR_TEST_H_
