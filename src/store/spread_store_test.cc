// Several engines that share storage nodes, on a clock that only the test moves. Nodes answer late,
// partly or never, lose their blocks, join, leave and come back, and the engines learn of it at
// different times.
#include "store/spread_store.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <cstring>
#include <map>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

constexpr uint32_t kSimGroups = 2;
#if defined(__SANITIZE_ADDRESS__) || defined(__SANITIZE_THREAD__)
constexpr int kSimSeeds = 100;
#else
constexpr int kSimSeeds = 2000;
#endif

class SimClock final : public Clock {
 public:
  TimeUs Now() const override { return now; }
  TimeUs now = 1'000'000;
};

using SimKey = std::pair<BlockHash, uint32_t>;  // A block's name and group.

// The bytes of a block, as far as the test looks at them.
uint64_t SimContent(const SimKey& key) {
  uint64_t word;
  std::memcpy(&word, key.first.bytes.data(), sizeof(word));
  return Mix64(word + key.second);
}

// A storage node. Its blocks outlive the connections to it.
struct SimNode {
  std::string address;
  bool dead = false;
  TimeUs run_us = 0;                  // What it needs for a load. It serves one after another.
  TimeUs served_until = 0;            // By then it has answered the loads that it has.
  size_t max_blocks = SIZE_MAX;       // The least recently used ones are evicted.
  std::map<SimKey, uint64_t> blocks;  // And when they were used.
  uint64_t uses = 0;
  uint64_t loads = 0;
  uint64_t offers = 0;
  uint64_t missed_copies = 0;  // As it was told.
  TimeUs answer_us = 200;

  void Store(const SimKey& key) {
    blocks[key] = ++uses;
    if (blocks.size() <= max_blocks) return;
    blocks.erase(std::min_element(blocks.begin(), blocks.end(), [](const auto& a, const auto& b) {
      return a.second < b.second;
    }));
  }
};

struct SimWorld {
  explicit SimWorld(uint64_t seed) : rng(seed) {}
  bool Fails(uint64_t one_in) { return faults && rng.Below(one_in) == 0; }

  SimClock clock;
  Rng rng;
  bool faults = false;
  std::map<std::string, SimNode> nodes;
  std::atomic<int> connections = 0;
  uint64_t lost_loads = 0;  // That their store never returned.
};

// One engine's connection to a node.
class SimStore final : public BlockStore {
 public:
  SimStore(SimWorld& world, SimNode& node) : world_(world), node_(node) { ++world.connections; }
  ~SimStore() override { --world_.connections; }

  Kind kind() const override { return Kind::kRemote; }

  void Find(StoreFind find) override {
    if (world_.Fails(30)) return;
    StoreReplies::Found found;
    found.ticket = find.ticket;
    found.failed = node_.dead || world_.Fails(30);
    for (size_t i = 0; i < find.names.size() && !found.failed; ++i) {
      for (uint32_t group = 0; group < find.group_count; ++group) {
        const auto block = node_.blocks.find({find.names[i], group});
        if (block == node_.blocks.end()) continue;
        block->second = ++node_.uses;
        found.groups.resize(i + 1);
        found.groups[i] |= static_cast<uint8_t>(1 << group);
      }
    }
    if (find.ticket != 0) found_.emplace(world_.clock.now + Delay(), std::move(found));
  }

  void Load(StoreLoad load) override {
    ++node_.loads;
    node_.served_until = std::max(node_.served_until, world_.clock.now) + node_.run_us;
    TimeUs done = node_.served_until + Delay();
    for (StoreLoad::Block& block : load.blocks) {
      const SimKey key(block.name, block.group);
      if (node_.dead || done > load.deadline || !node_.blocks.contains(key) || world_.Fails(60)) {
        break;
      }
      const uint64_t content = SimContent(key);
      std::memcpy(block.buffer.bytes().data(), &content, sizeof(content));
      ++load.loaded;
    }
    if (node_.dead || done > load.deadline) done = load.deadline + 100;
    if (world_.Fails(300)) {
      ++world_.lost_loads;
      lost_.push_back(std::move(load));
    } else {
      loaded_.emplace(done, std::move(load));
    }
  }

  void Offer(StoreOffer offer) override {
    const SimKey key(offer.name, offer.group);
    uint64_t content;
    std::memcpy(&content, offer.buffer.bytes().data(), sizeof(content));
    EXPECT_EQ(content, SimContent(key)) << "a wrong block is saved";
    ++node_.offers;
    if (!node_.dead && !world_.Fails(20)) node_.Store(key);
  }

  void Poll(StoreReplies* replies) override {
    if (world_.Fails(5)) return;
    const auto found_end = found_.upper_bound(world_.clock.now);
    for (auto i = found_.begin(); i != found_end; ++i) replies->found.push_back(i->second);
    found_.erase(found_.begin(), found_end);
    const auto loaded_end = loaded_.upper_bound(world_.clock.now);
    for (auto i = loaded_.begin(); i != loaded_end; ++i) {
      replies->loaded.push_back(std::move(i->second));
    }
    loaded_.erase(loaded_.begin(), loaded_end);
  }

  void NoteMissedCopies(uint64_t count) override { node_.missed_copies += count; }
  void DropRoot(const BlockHash&) override {}
  StoreNumbers numbers() const override { return {}; }
  std::string problem() const override { return {}; }

 private:
  TimeUs Delay() { return world_.Fails(10) ? world_.rng.Between(1'000, 200'000) : node_.answer_us; }

  SimWorld& world_;
  SimNode& node_;
  std::multimap<TimeUs, StoreReplies::Found> found_;  // By the time of the answer.
  std::multimap<TimeUs, StoreLoad> loaded_;
  std::vector<StoreLoad> lost_;
};

BlockHash SimName(uint32_t prefix, uint32_t index) {
  const TokenId tokens[] = {TokenId{static_cast<int32_t>(prefix)},
                            TokenId{static_cast<int32_t>(index)}};
  return ChildHash(BlockHash(), tokens);
}

// What an engine does with its stores, and a check of all that comes back.
class SimEngine {
 public:
  SimEngine(SimWorld& world, const StoreMap& map, bool any_owner_first) : world_(world) {
    buffers_ = *BlockBuffers::Create(BlockBuffers::kPageBytes, 160 * BlockBuffers::kPageBytes);
    store_ = std::make_unique<SpreadStore>(SpreadStore::Options{any_owner_first}, map,
                                           NewMembers(map), world.clock);
  }

  void Adopt(const StoreMap& map) {
    for (const SpreadStore::Member& member : store_->Adopt(map, NewMembers(map))) {
      EXPECT_EQ(known_.erase(member.address), 1u) << member.address << " was returned twice";
    }
  }

  void Save(uint32_t prefix, uint32_t first, uint32_t end) {
    for (uint32_t i = first; i < end; ++i) {
      for (uint32_t group = 0; group < kSimGroups; ++group) Offer(prefix, i, group, std::nullopt);
    }
  }

  // `holders`: from an answer that lists the block as having too few copies.
  void Offer(uint32_t prefix, uint32_t index, uint32_t group, std::optional<uint32_t> holders) {
    std::optional<BlockBuffer> buffer = buffers_->Take();
    if (!buffer.has_value()) return;
    const uint64_t content = SimContent({SimName(prefix, index), group});
    std::memcpy(buffer->bytes().data(), &content, sizeof(content));
    StoreOffer offer = {BlockHash(),
                        SimName(prefix, index / kRunBlocks * kRunBlocks),
                        SimName(prefix, index),
                        index,
                        group,
                        world_.clock.now,
                        *std::move(buffer)};
    offer.repair = holders.has_value();
    offer.holders = holders.value_or(0);
    store_->Offer(std::move(offer));
  }

  // As the loader asks, or else as the saver does, whose answer makes Poll offer what is lacking.
  uint64_t Find(uint32_t prefix, uint32_t count, bool for_loading = true) {
    StoreFind find{++ticket_, BlockHash(), {}, kSimGroups, 0, for_loading ? count : 0, 140'000};
    for (uint32_t i = 0; i < count; ++i) find.names.push_back(SimName(prefix, i));
    asked_[ticket_] = {prefix, count};
    if (!for_loading) saving_.insert(ticket_);
    store_->Find(std::move(find));
    return ticket_;
  }

  // A request uses the first `count` blocks of a prefix.
  void Use(uint32_t prefix, uint32_t count) {
    const uint64_t ticket = Find(prefix, count, /*for_loading=*/false);
    for (int i = 0; i < 300 && !answers.contains(ticket); ++i) Step();
  }

  void OfferLacking(const StoreReplies::Found& found) {
    const auto [prefix, count] = asked_[found.ticket];
    for (const StoreReplies::TooFewCopies& each : found.too_few_copies) {
      Offer(prefix, each.block, each.group, each.holders);
    }
    for (uint32_t i = 0; i < count * kSimGroups; ++i) {
      const uint32_t block = i / kSimGroups, group = i % kSimGroups;
      const bool held = block < found.groups.size() && (found.groups[block] >> group & 1) != 0;
      if (!held) Offer(prefix, block, group, 0);
    }
  }

  void Load(uint64_t ticket, uint32_t first, uint32_t end) {
    const uint32_t prefix = asked_.at(ticket).first;
    StoreLoad load;
    for (uint32_t i = first; i < end; ++i) {
      for (uint32_t group = 0; group < kSimGroups; ++group) {
        std::optional<BlockBuffer> buffer = buffers_->Take();
        if (!buffer.has_value()) return;
        load.blocks.push_back({SimName(prefix, i), group, *std::move(buffer)});
      }
    }
    load.ticket = ticket;
    load.run = SimName(prefix, first / kRunBlocks * kRunBlocks);
    load.first = first;
    load.deadline = world_.clock.now + 300'000;
    EXPECT_TRUE(loads_.emplace(std::pair(ticket, first), load.blocks.size()).second);
    store_->Load(std::move(load));
  }

  void Poll() {
    StoreReplies replies;
    store_->Poll(&replies);
    for (const StoreReplies::Found& found : replies.found) {
      ASSERT_TRUE(asked_.contains(found.ticket));
      ASSERT_LE(found.groups.size(), asked_[found.ticket].second);
      ASSERT_TRUE(answers.emplace(found.ticket, found.groups).second) << "a second answer";
      if (saving_.contains(found.ticket)) OfferLacking(found);
    }
    for (const StoreLoad& load : replies.loaded) {
      const auto asked = loads_.extract(std::pair(load.ticket, load.first));
      ASSERT_FALSE(asked.empty()) << "a load came back twice";
      ASSERT_EQ(load.blocks.size(), asked.mapped());
      ++returned_loads;
      loaded_blocks += load.loaded;
      for (uint32_t i = 0; i < load.blocks.size(); ++i) {
        const SimKey key(SimName(asked_[load.ticket].first, load.first + i / kSimGroups),
                         i % kSimGroups);
        ASSERT_EQ(SimKey(load.blocks[i].name, load.blocks[i].group), key);
        uint64_t content;
        std::memcpy(&content, load.blocks[i].buffer.bytes().data(), sizeof(content));
        ASSERT_TRUE(i >= load.loaded || content == SimContent(key)) << "a wrong block";
      }
    }
  }

  // Asks for a prefix and loads all that was found. Returns how many blocks came.
  uint64_t Read(uint32_t prefix, uint32_t count) {
    const uint64_t before = loaded_blocks;
    const uint64_t ticket = Find(prefix, count);
    for (int i = 0; i < 300 && !answers.contains(ticket); ++i) Step();
    const auto held = static_cast<uint32_t>(answers[ticket].size());
    for (uint32_t first = 0; first < held; first += kRunBlocks) {
      Load(ticket, first, std::min(first + kRunBlocks, held));
      for (int i = 0; i < 2000 && loads_.contains({ticket, first}); ++i) Step();
    }
    if (loaded_blocks - before == uint64_t{count} * kSimGroups) Use(prefix, count);
    return loaded_blocks - before;
  }

  uint32_t PrefixOf(uint64_t ticket) const { return asked_.at(ticket).first; }
  uint64_t questions() const { return ticket_; }
  size_t loads_under_way() const { return loads_.size(); }
  uint32_t buffers_in_use() const { return buffers_->count() - buffers_->free_count(); }
  const SpreadStore& store() const { return *store_; }
  size_t known_stores() const { return known_.size(); }

  std::map<uint64_t, std::vector<uint8_t>> answers;  // By ticket.
  uint64_t returned_loads = 0, loaded_blocks = 0;

 private:
  void Step() {
    world_.clock.now += 500;
    Poll();
  }

  // Connections to the nodes that this engine does not know yet.
  std::vector<SpreadStore::Member> NewMembers(const StoreMap& map) {
    std::vector<SpreadStore::Member> members;
    for (const auto* nodes : {&map.nodes, &map.previous, &map.leaving}) {
      for (const StoreMap::Node& node : *nodes) {
        if (!known_.insert(node.address).second) continue;
        members.push_back(
            {node.address, std::make_unique<SimStore>(world_, world_.nodes.at(node.address))});
      }
    }
    return members;
  }

  SimWorld& world_;
  std::shared_ptr<BlockBuffers> buffers_;
  std::set<std::string> known_;
  std::unique_ptr<SpreadStore> store_;
  uint64_t ticket_ = 0;
  std::set<uint64_t> saving_;
  std::map<uint64_t, std::pair<uint32_t, uint32_t>> asked_;  // By ticket: prefix, blocks.
  std::map<std::pair<uint64_t, uint32_t>, size_t> loads_;    // By ticket and first block: blocks.
};

// The cluster map, and random changes of it.
class SimCluster {
 public:
  SimCluster(SimWorld& world, uint32_t nodes) : world_(world) {
    map.epoch = 1;
    for (uint32_t i = 0; i < nodes; ++i) map.nodes.push_back(NewNode());
  }

  StoreMap::Node NewNode() {
    const std::string address = "node://" + std::to_string(100 + world_.nodes.size());
    world_.nodes[address].address = address;
    return {address, static_cast<uint32_t>(world_.rng.Between(1, 3))};
  }

  // A node joins, leaves or gets another weight, or the placement changes.
  void Change() {
    const std::vector<StoreMap::Node> before = map.nodes;
    const Partitioner partitioner_before = map.partitioner;
    const size_t at = world_.rng.Below(map.nodes.size());
    switch (world_.rng.Below(5)) {
      case 4:
        map.partitioner = kAllPartitioners[world_.rng.Below(3)];
        break;
      case 0:
        map.nodes[at].weight = static_cast<uint32_t>(world_.rng.Between(1, 3));
        break;
      case 1:
        if (map.nodes.size() == 1) return;
        map.nodes.erase(map.nodes.begin() + static_cast<ptrdiff_t>(at));
        break;
      case 2: {  // One that has left comes back.
        auto node = world_.nodes.begin();
        std::advance(node, world_.rng.Below(world_.nodes.size()));
        for (const StoreMap::Node& other : before) {
          if (other.address == node->first) return;
        }
        map.nodes.push_back({node->first});
        break;
      }
      default:
        map.nodes.push_back(NewNode());
    }
    std::sort(map.nodes.begin(), map.nodes.end());
    map.previous = before;
    map.previous_partitioner = partitioner_before;
    ++map.epoch;
  }

  StoreMap map;

 private:
  SimWorld& world_;
};

class SpreadSimulation {
 public:
  explicit SpreadSimulation(uint64_t seed)
      : world_(seed), cluster_(world_, static_cast<uint32_t>(world_.rng.Between(1, 6))) {
    Rng& rng = world_.rng;
    cluster_.map.partitioner = kAllPartitioners[rng.Below(3)];
    cluster_.map.copies = static_cast<uint32_t>(rng.Between(1, 3));
    const bool any_owner_first = rng.Below(2) == 0;
    for (int64_t i = rng.Between(1, 3); i > 0; --i) {
      engines_.push_back(std::make_unique<SimEngine>(world_, cluster_.map, any_owner_first));
    }
  }

  void Run() {
    world_.faults = true;
    for (int i = 0; i < 200 && !::testing::Test::HasFatalFailure(); ++i) Disturb();
    Settle();
    CheckThatAllIsFound();
  }

  uint64_t loaded_blocks() const {
    uint64_t sum = 0;
    for (const auto& engine : engines_) sum += engine->loaded_blocks;
    return sum;
  }

 private:
  SimEngine& AnyEngine() { return *engines_[world_.rng.Below(engines_.size())]; }

  void Disturb() {
    Rng& rng = world_.rng;
    SimEngine& engine = AnyEngine();
    const auto prefix = static_cast<uint32_t>(rng.Below(6));
    switch (rng.Below(12)) {
      case 0: {
        auto node = world_.nodes.begin();
        std::advance(node, rng.Below(world_.nodes.size()));
        node->second.dead = rng.Below(2) == 0;
        if (rng.Below(3) == 0) node->second.blocks.clear();
        break;
      }
      case 1:
        if (rng.Below(3) == 0) cluster_.Change();
        break;
      case 2:
        engine.Adopt(cluster_.map);
        break;
      case 3:
        engine.Save(prefix, 0, static_cast<uint32_t>(rng.Between(1, 40)));
        break;
      case 4:
      case 5: {
        const uint64_t ticket = engine.Find(prefix, 40);
        if (rng.Below(4) == 0) break;
        const auto first = static_cast<uint32_t>(rng.Below(40));
        const uint32_t run_end = std::min(40u, (first / kRunBlocks + 1) * kRunBlocks);
        for (int64_t i = rng.Between(0, 60); i > 0; --i) PollAll(2'000);
        engine.Load(ticket, first, static_cast<uint32_t>(rng.Between(first + 1, run_end)));
        break;
      }
      default:
        PollAll(rng.Between(100, 20'000));
    }
  }

  void PollAll(TimeUs time) {
    world_.clock.now += time;
    for (const auto& engine : engines_) engine->Poll();
  }

  // The faults end. Now everything must have been answered, and nothing may be left over.
  void Settle() {
    world_.faults = false;
    for (auto& [address, node] : world_.nodes) node.dead = false;
    for (int i = 0; i < 100; ++i) PollAll(10'000);
    uint64_t under_way = 0;
    for (const auto& engine : engines_) {
      ASSERT_EQ(engine->answers.size(), engine->questions());
      under_way += engine->loads_under_way();
      if (engine->loads_under_way() == 0) {
        ASSERT_EQ(engine->buffers_in_use(), 0u);
      }
    }
    ASSERT_EQ(under_way, world_.lost_loads);
    // A node that was passed over counts again when it has answered.
    for (int round = 0; round < 2; ++round) {
      PollAll(2'000'000);
      for (const auto& engine : engines_) engine->Adopt(cluster_.map);
      PollAll(1'000);
      for (const auto& engine : engines_) engine->Find(0, 40);
      PollAll(1'000);
    }
  }

  void CheckThatAllIsFound() {
    for (const auto& engine : engines_) engine->Adopt(cluster_.map);
    PollAll(1'000);
    for (uint32_t prefix = 10; prefix < 13; ++prefix) AnyEngine().Save(prefix, 0, 40);
    ReadAll("after saving");
    for (int change = 0; change < 3; ++change) {
      const std::vector<StoreMap::Node> before = cluster_.map.nodes;
      const uint32_t half_saved = 20 + change;
      AnyEngine().Save(half_saved, 0, 20);
      cluster_.Change();
      if (cluster_.map.nodes == before &&
          cluster_.map.partitioner == cluster_.map.previous_partitioner) {
        continue;
      }
      for (const auto& engine : engines_) {
        engine->Adopt(cluster_.map);
        ReadAll("while the engines have different maps");
      }
      PollAll(1'000);
      AnyEngine().Save(half_saved, 20, 40);
      ASSERT_EQ(AnyEngine().Read(half_saved, 40), 40 * kSimGroups) << "saved with two maps";
      for (const auto& engine : engines_) {
        for (uint32_t prefix = 10; prefix < 13; ++prefix) {
          ASSERT_EQ(engine->Read(prefix, 40), 40 * kSimGroups) << "after a change";
        }
      }
      // Lost loads keep buffers, which repairs may need, and their stores are kept as well.
      if (world_.lost_loads > 0) return;
      // What was read has moved, so that nodes that are in no map any more are not needed.
      for (auto& each : world_.nodes) {
        SimNode& node = each.second;
        const bool used =
            std::any_of(cluster_.map.nodes.begin(), cluster_.map.nodes.end(),
                        [&](const auto& other) { return other.address == node.address; });
        if (!used) node.blocks.clear();
      }
    }
    if (world_.lost_loads > 0) return;
    size_t known = 0;
    for (const auto& engine : engines_) {
      engine->Adopt(cluster_.map);
      engine->Poll();
      engine->Adopt(cluster_.map);  // Returns what the one before has removed.
      known += engine->known_stores();
      std::set<std::string> wanted;
      for (const StoreMap::Node& node : cluster_.map.nodes) wanted.insert(node.address);
      for (const StoreMap::Node& node : cluster_.map.previous) wanted.insert(node.address);
      ASSERT_EQ(engine->known_stores(), wanted.size()) << "stores that are not needed are kept";
    }
    ASSERT_EQ(static_cast<size_t>(world_.connections), known);
  }

  void ReadAll(const char* when) {
    for (uint32_t prefix = 10; prefix < 13; ++prefix) {
      ASSERT_EQ(AnyEngine().Read(prefix, 40), 40 * kSimGroups) << when;
    }
  }

  SimWorld world_;
  SimCluster cluster_;
  std::vector<std::unique_ptr<SimEngine>> engines_;
};

TEST(SpreadStore, AnswersOnceAndFindsWhatIsThereWhateverFails) {
  uint64_t loaded = 0;
  for (const uint64_t seed : TestSeeds(kSimSeeds)) {
    SCOPED_TRACE("KVASIR_TEST_SEED=" + std::to_string(seed));
    SpreadSimulation simulation(seed);
    simulation.Run();
    loaded += simulation.loaded_blocks();
    if (::testing::Test::HasFailure()) return;
  }
  EXPECT_GT(loaded, 200u);
}

// Several engines read whole runs as fast as they can.
class BusyEngines {
 public:
  BusyEngines(SimWorld& world, const StoreMap& map, int count) : world_(world) {
    for (int i = 0; i < count; ++i)
      engines_.push_back(std::make_unique<SimEngine>(world, map, false));
    asking_.resize(engines_.size());
    loaded_.resize(engines_.size());
  }

  // Of `hot_percent` of the loads, the run is always the same. Returns how many loads ended.
  uint64_t Run(TimeUs time, uint32_t prefixes, uint64_t hot_percent) {
    const uint64_t before = ended();
    for (const TimeUs end = world_.clock.now + time; world_.clock.now < end;) {
      world_.clock.now += 500;
      for (size_t i = 0; i < engines_.size(); ++i) {
        SimEngine& engine = *engines_[i];
        engine.Poll();
        if (engine.loads_under_way() > 0) continue;
        if (const std::optional<uint32_t> prefix = std::exchange(loaded_[i], std::nullopt)) {
          engine.Find(*prefix, kRunBlocks, /*for_loading=*/false);  // The request starts.
        }
        if (asking_[i] == 0) {
          const bool hot = world_.rng.Below(100) < hot_percent;
          asking_[i] = engine.Find(
              hot ? 0 : static_cast<uint32_t>(world_.rng.Between(1, prefixes - 1)), kRunBlocks);
        } else if (engine.answers.contains(asking_[i])) {
          if (!engine.answers[asking_[i]].empty()) {
            engine.Load(asking_[i], 0, kRunBlocks);
            loaded_[i] = engine.PrefixOf(asking_[i]);
          }
          asking_[i] = 0;
        }
      }
    }
    return ended() - before;
  }

  SimEngine& engine(size_t i) { return *engines_[i]; }

 private:
  uint64_t ended() const {
    uint64_t sum = 0;
    for (const auto& engine : engines_) sum += engine->returned_loads;
    return sum;
  }

  SimWorld& world_;
  std::vector<std::unique_ptr<SimEngine>> engines_;
  std::vector<uint64_t> asking_;  // The question that each engine waits for; 0: none.
  std::vector<std::optional<uint32_t>> loaded_;  // The prefix of its last load.
};

int HoldersOf(const SimWorld& world, uint32_t prefix) {
  return static_cast<int>(
      std::count_if(world.nodes.begin(), world.nodes.end(), [&](const auto& each) {
        return each.second.blocks.contains({SimName(prefix, 0), 0});
      }));
}

TEST(SpreadStore, ARunThatAllReadIsServedBySeveralNodesAsLongAsTheyDo) {
  constexpr uint32_t kPrefixes = 100;
  SimWorld world(1);
  SimCluster cluster(world, 4);
  for (StoreMap::Node& node : cluster.map.nodes) node.weight = 1;
  for (auto& [address, node] : world.nodes) {
    node.run_us = 10'000;
    node.max_blocks = 60 * kRunBlocks * kSimGroups;
  }
  BusyEngines engines(world, cluster.map, 16);
  for (uint32_t prefix = 0; prefix < kPrefixes; ++prefix) {
    engines.engine(0).Save(prefix, 0, kRunBlocks);
  }
  const auto total_copies = [&] {
    int copies = 0;
    for (uint32_t prefix = 0; prefix < kPrefixes; ++prefix) copies += HoldersOf(world, prefix);
    return copies;
  };
  // One reader after another: no store is busy, and none gets a copy.
  for (uint32_t prefix = 0; prefix < kPrefixes; ++prefix) {
    engines.engine(prefix % 16).Read(prefix, kRunBlocks);
  }
  EXPECT_EQ(total_copies(), static_cast<int>(kPrefixes));
  // One node serves 500 loads in this time.
  EXPECT_GT(engines.Run(5'000'000, kPrefixes, 90), 1200u);
  EXPECT_GT(HoldersOf(world, 0), 2);
  // The run cools down, and its copies make room for others.
  for (uint32_t prefix = kPrefixes; prefix < 4 * kPrefixes; ++prefix) {
    engines.engine(0).Save(prefix, 0, kRunBlocks);
  }
  EXPECT_EQ(HoldersOf(world, 0), 0);
}

TEST(SpreadStore, AServerThatIsAddedToAListCostsNoBlocks) {
  SimWorld world(1);
  SimCluster cluster(world, 4);
  {
    SimEngine engine(world, cluster.map, false);
    for (uint32_t prefix = 0; prefix < 200; ++prefix) engine.Save(prefix, 0, kRunBlocks);
  }
  // The engine starts again with the longer list, which has no predecessor.
  cluster.map.nodes.push_back(cluster.NewNode());
  SimEngine engine(world, cluster.map, false);
  for (uint32_t prefix = 0; prefix < 200; ++prefix) {
    ASSERT_EQ(engine.Read(prefix, kRunBlocks), kRunBlocks * kSimGroups);
  }
  const std::vector<StoreMember> members = engine.store().members();
  EXPECT_GT(members.back().numbers.repaired_blocks, 0u);
  EXPECT_EQ(members.back().numbers.repaired_blocks,
            world.nodes.at(members.back().address).blocks.size());
}

uint64_t OffersOf(const SimWorld& world) {
  uint64_t offers = 0;
  for (const auto& [address, node] : world.nodes) offers += node.offers;
  return offers;
}

TEST(SpreadStore, OneUseGivesABlockToExactlyTheOwnersThatLackIt) {
  constexpr uint32_t kBlocks = 200;
  SimWorld world(1);
  SimCluster cluster(world, 3);
  cluster.map.copies = 2;
  SimEngine engine(world, cluster.map, false);
  engine.Save(1, 0, kBlocks);
  engine.Use(1, kBlocks);
  EXPECT_EQ(OffersOf(world), 2 * kBlocks * kSimGroups);
  for (auto& [address, node] : world.nodes) {
    node.dead = true;
    EXPECT_EQ(SimEngine(world, cluster.map, false).Read(1, kBlocks), kBlocks * kSimGroups);
    node.dead = false;
    const size_t had = std::exchange(node.blocks, {}).size();
    const uint64_t before = OffersOf(world);
    engine.Use(1, kBlocks);
    EXPECT_EQ(OffersOf(world) - before, node.blocks.size());
    EXPECT_GT(node.blocks.size(), 0u);
    EXPECT_LE(node.blocks.size(), had);
  }
  EXPECT_EQ(engine.store().numbers().missed_copies, 0u);
}

TEST(SpreadStore, CopiesThatHaveNoOwnerAreCountedAndReported) {
  SimWorld world(1);
  SimCluster cluster(world, 2);
  cluster.map.copies = 2;
  SimEngine engine(world, cluster.map, false);
  world.nodes.begin()->second.dead = true;
  engine.Use(1, 20);
  world.clock.now += 1'000'000;
  engine.Poll();
  EXPECT_EQ(engine.store().numbers().missed_copies, 20 * kSimGroups);
  EXPECT_EQ(world.nodes.rbegin()->second.missed_copies, 20 * kSimGroups);
}

TEST(SpreadStore, NodesThatAnswerSoonerThanComputingEndsAreUsed) {
  SimWorld world(1);
  SimCluster cluster(world, 2);
  for (auto& [address, node] : world.nodes) node.answer_us = 60'000;
  SimEngine engine(world, cluster.map, false);
  for (uint32_t prefix = 0; prefix < 4; ++prefix) {
    engine.Use(prefix, 40);
    EXPECT_EQ(engine.Read(prefix, 40), 40 * kSimGroups);
  }
}

TEST(SpreadStore, ASlowNodeIsAskedForTheOnlyCopy) {
  for (const uint32_t copies : {1, 2}) {
    SCOPED_TRACE(copies);
    SimWorld world(1);
    SimCluster cluster(world, 2);
    cluster.map.copies = copies;
    SimNode& slow = world.nodes.begin()->second;
    SimNode& fast = world.nodes.rbegin()->second;
    SimEngine engine(world, cluster.map, false);
    uint32_t prefix = 0;
    for (uint32_t each = 0; each < 20; ++each) {
      engine.Use(each, kRunBlocks);
      ASSERT_EQ(engine.Read(each, kRunBlocks), kRunBlocks * kSimGroups);
      if (slow.blocks.contains({SimName(each, 0), 0})) prefix = each;
    }
    fast.blocks.clear();
    slow.answer_us = 5'000;
    slow.run_us = 310'000;  // The load is cut at its deadline.
    ASSERT_EQ(engine.Read(prefix, kRunBlocks), 0u);
    ASSERT_TRUE(engine.store().members().front().is_slow);
    slow.run_us = 0;
    // Where replicas are expected, it is passed over for a while.
    if (copies > 1) world.clock.now += 3'600'000'000;
    EXPECT_EQ(engine.Read(prefix, kRunBlocks), kRunBlocks * kSimGroups);
  }
}

TEST(SpreadStore, AFailedLoadWaitsForAReplicaThatHasNotAnsweredYet) {
  SimWorld world(1);
  SimCluster cluster(world, 2);
  cluster.map.copies = 2;
  SimEngine engine(world, cluster.map, false);
  engine.Use(0, kRunBlocks);
  world.nodes.rbegin()->second.answer_us = 20'000;
  const uint64_t ticket = engine.Find(0, kRunBlocks);
  for (; !engine.answers.contains(ticket); world.clock.now += 500) engine.Poll();
  world.nodes.begin()->second.blocks.clear();
  engine.Load(ticket, 0, kRunBlocks);
  for (; engine.loads_under_way() > 0; world.clock.now += 500) engine.Poll();
  EXPECT_EQ(engine.loaded_blocks, kRunBlocks * kSimGroups);
}

TEST(SpreadStore, NodesThatJoinOneAfterAnotherHideNothing) {
  for (const Partitioner partitioner : kAllPartitioners) {
    SimWorld world(1);
    SimCluster cluster(world, 2);
    StoreMap& map = cluster.map;
    map.partitioner = map.previous_partitioner = partitioner;
    SimEngine engine(world, map, false);
    for (uint32_t prefix = 0; prefix < 30; ++prefix) engine.Save(prefix, 0, 40);
    while (map.nodes.size() < 16) {
      map.previous = map.nodes;
      map.nodes.push_back(cluster.NewNode());
      engine.Adopt(map);
      engine.Poll();
    }
    for (uint32_t prefix = 0; prefix < 30; ++prefix) {
      ASSERT_EQ(engine.Read(prefix, 40), 40 * kSimGroups) << prefix;
    }
  }
}

TEST(SpreadStore, DrainedNodesAreAskedAsLongAsTheyAnswer) {
  SimWorld world(1);
  SimCluster cluster(world, 4);
  StoreMap& map = cluster.map;
  SimEngine engine(world, map, false);
  constexpr uint32_t kPrefixes = 30;
  for (uint32_t prefix = 0; prefix < kPrefixes; ++prefix) engine.Save(prefix, 0, kRunBlocks);
  for (int drained = 0; drained < 3; ++drained) {  // Nothing is read, so nothing moves.
    map.previous = map.nodes;
    map.leaving.push_back(map.nodes.front());
    map.nodes.erase(map.nodes.begin());
    ++map.epoch;
    engine.Adopt(map);
    engine.Poll();
  }
  for (uint32_t prefix = 0; prefix < kPrefixes; ++prefix) {
    ASSERT_EQ(engine.Read(prefix, kRunBlocks), kRunBlocks * kSimGroups) << prefix;
  }
}

TEST(SpreadStore, OtherThreadsMayChangeTheMapAndAskForNumbers) {
  SimWorld world(1);
  SimCluster cluster(world, 4);
  const StoreMap all = cluster.map;
  StoreMap half = all;
  half.nodes.resize(2);
  SimEngine engine(world, all, false);
  std::atomic<bool> done = false;
  std::thread coordinator([&] {
    for (int i = 0; i < 300; ++i) {
      engine.Adopt(i % 2 == 0 ? half : all);
      EXPECT_LE(engine.store().members().size(), 4u);
    }
    done = true;
  });
  while (!done) {
    engine.Save(1, 0, 20);
    engine.Read(1, 20);
  }
  coordinator.join();
  engine.Poll();
  engine.Save(1, 0, 20);
  EXPECT_EQ(engine.Read(1, 20), 20 * kSimGroups);
}

}  // namespace
}  // namespace kvasir
