// Random faults and requests, and then calm (docs/dev/SIMULATION.md).
#include <fmt/ranges.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>

#include "base/repeats_for_test.h"
#include "base/rng.h"
#include "tests/simulation/clients.h"
#include "tests/simulation/gateways.h"

namespace kvasir {
namespace {

constexpr TimeUs kRepairLimit = 3 * kMinute;
constexpr size_t kMaxNodeCount = 6;

class Scenario {
 public:
  Scenario(uint64_t seed, bool prints) : world_(seed, prints) {
    // Each seed has only some kinds of faults, so that those combine often (swarm testing).
    for (size_t count = 2 + world_.Below(5); count > 0; --count)
      faults_.push_back(static_cast<Fault>(world_.Below(kFaultCount)));
    world_.Pass(8 * kSecond);
    for (int rounds = world_.OneIn(10) ? 3 : 1; rounds > 0 && broken().empty(); --rounds) {
      Storm();
      Calm();
      if (rounds > 1) Skip(20 * kDay);
    }
  }

  const std::set<std::string>& broken() const { return clients_.broken; }
  uint64_t digest() const { return world_.digest; }

 private:
  enum Fault : uint8_t {
    kStopNode,
    kStopServer,
    kCutNodeFromEtcd,
    kCutServerFromEtcd,
    kCutNodes,
    kCutServer,
    kLoseMessages,
    kJoin,
    kDrain,
    kCrashLoop,
    kBreakBlockDisk,
    kDestroy,
    kFaultCount,
  };

  void Storm() {
    may_destroy_ = true;
    first_epoch_ = world_.map().epoch;
    world_.between_messages = [this, is_nested = false]() mutable {
      if (is_nested || !world_.OneIn(40)) return;
      is_nested = true;
      NodeProcess& node = AnyNode();
      if (Has(kStopNode) && world_.OneIn(8)) {
        Toggle(node.runs = true, "runs: " + node.address);
      } else {
        world_.OneIn(2) ? world_.Turn(node) : clients_.SendAny();
        gateways_.SendAny();
      }
      is_nested = false;
    };
    for (size_t steps = 15 + world_.Below(40); steps > 0; --steps) {
      const size_t kind = world_.Below(10);
      if (kind < 3) {
        Inject(world_.OneIn(5) ? kStopNode : faults_[world_.Below(faults_.size())]);
        if (world_.OneIn(3)) world_.Pass(7 * kSecond);  // The map follows.
        if (world_.OneIn(6)) clients_.ReadAll();
      } else if (kind < 4) {
        world_.Pass(static_cast<TimeUs>(1 + world_.Below(world_.OneIn(8) ? 25 : 7)) * kSecond);
        if (world_.OneIn(2)) StopDrainedNodes();
      } else {
        clients_.SendAny();
      }
      if (world_.OneIn(2)) gateways_.SendAny();
    }
    world_.between_messages = [] {};
  }

  void Inject(Fault fault) {
    ServerProcess& server = world_.servers[world_.Below(world_.servers.size())];
    if (fault == kStopServer)
      return server.runs && world_.OneIn(2) ? Toggle(server.runs, "runs: " + server.address)
                                            : world_.Start(server);
    NodeProcess& node = AnyNode();
    const bool may_add = world_.nodes.size() < kMaxNodeCount;
    switch (fault) {
      case kStopNode:
        if (world_.OneIn(2)) node.lease_ends_at = 0;  // As after SIGTERM.
        return node.runs ? Toggle(node.runs, "runs: " + node.address) : world_.Start(node);
      case kCutNodeFromEtcd:
        return Toggle(node.has_etcd, "has etcd: " + node.address);
      case kCutServerFromEtcd:
        return Toggle(server.has_etcd, "has etcd: " + server.address);
      case kCutNodes:
        return Cut(AnyNode(), node);
      case kCutServer:
        return Cut(server, node);
      case kLoseMessages:
        return Toggle(world_.loses_messages, "messages are lost");
      case kJoin:
      case kCrashLoop:
        if (may_add) world_.AddNode().crashes = fault == kCrashLoop;
        return;
      case kDrain:
        if (may_add && !HasSuccessor(node)) world_.AddNode();
        if (!node.drains && HasSuccessor(node)) Toggle(node.drains, "drains: " + node.address);
        if (world_.OneIn(3)) Inject(kCutServerFromEtcd);
        return;
      case kBreakBlockDisk:
        return BreakBlockDisk(node);
      default:
        return Destroy(node);
    }
  }

  void BreakBlockDisk(NodeProcess& node) {
    constexpr std::array kNames = {"works", "is full", "is full without a reserve",
                                   "has read-only folders", "is read-only"};
    const size_t fault = world_.Below(kNames.size());
    // Otherwise the tombstones of the other nodes would hide most of what this one forgets.
    const bool hits_all = world_.OneIn(3);
    std::vector<NodeProcess*> hit;
    for (NodeProcess& each : world_.nodes) {
      if (&each != &node && !hits_all) continue;
      hit.push_back(&each);
      each.block_disk.fault = static_cast<BlockDisk::Fault>(fault);
      world_.Log(fmt::format("the disk of blocks {}: {}", kNames[fault], each.address));
    }
    if (world_.OneIn(2)) return;
    // Only a restart shows what a disk has failed to record.
    for (int count = 0; count < 4; ++count) gateways_.SendAny();
    for (NodeProcess* each : hit) {
      if (each->runs) world_.Start(*each);
    }
    world_.Pass(7 * kSecond);
    gateways_.ReadAll(/*is_calm=*/false);
  }

  // The assumption that each tombstone survives on some disk: no other node has left the map.
  void Destroy(NodeProcess& node) {
    if (world_.map().epoch != first_epoch_ || world_.map().nodes.size() < 2 ||
        !HasSuccessor(node) || !std::exchange(may_destroy_, false))
      return;
    node.runs = node.crashes = false;
    has_lost_a_node_ |= node.is_gone = world_.OneIn(2);
    world_.Log((node.is_gone ? "destroy " : "wipe ") + node.address);
    node.blocks.reset();
    node.block_disk.Wipe();
    node.saved_map = {};
    gateways_.NoteWipe(node);
  }

  // As an operator does after `kvasir cluster drain --wait`.
  void StopDrainedNodes() {
    for (NodeProcess& node : world_.nodes) {
      const MoverNumbers moves = node.mover->numbers();
      if (!node.runs || !node.drains || moves.settled_epoch != node.map.epoch ||
          std::ranges::count(node.map.leaving, node.address, &StoreMap::Node::address) == 0)
        continue;
      world_.Log("drained " + node.address);
      node.runs = node.crashes = false;
      node.is_gone = true;
    }
  }

  void Calm() {
    world_.Log("the faults end");
    world_.loses_messages = false;
    const auto mend = [this](auto& process) {
      process.has_etcd = true;
      process.cut_from.clear();
      if (!process.runs) world_.Start(process);
    };
    StopDrainedNodes();
    for (NodeProcess& node : world_.nodes) {
      node.runs &= !node.drains;
      node.block_disk.fault = BlockDisk::Fault::kNone;
      if (!node.is_gone) mend(node);
    }
    std::ranges::for_each(world_.servers, mend);
    if (world_.OneIn(3)) clients_.ReadAll();
    if (world_.OneIn(2)) gateways_.ReadAll(/*is_calm=*/false);
    for (NodeProcess& node : world_.nodes) {
      if (std::exchange(node.crashes, false) && !node.is_gone) mend(node);
    }
    world_.Pass(6 * kSecond);
    if (!Await([this] { return IsSettled(); })) clients_.Report("repair does not end");
    if (has_lost_a_node_ || clients_.LacksCopies() || gateways_.LacksCopies()) {
      Skip(60 * kMinute);
      if (!Await([this] { return !clients_.LacksCopies(); }))
        clients_.Report("the audit does not restore copies");
      if (!Await([this] { return !gateways_.LacksCopies(); }))
        clients_.Report("a value lacks copies");
    }
    clients_.ReadAll();
    gateways_.ReadAll(/*is_calm=*/true);
  }

  bool IsSettled() const {
    const uint64_t epoch = world_.map().epoch;
    return std::ranges::all_of(world_.nodes,
                               [&](const NodeProcess& node) {
                                 return node.is_gone ? !World::IsIn(world_.map(), node)
                                                     : node.mover->numbers().settled_epoch == epoch;
                               }) &&
           std::ranges::all_of(world_.servers, [&](const ServerProcess& server) {
             return server.map.epoch == epoch;
           });
  }

  bool Await(const std::function<bool()>& condition) {
    bool may_extend = true;
    bool awaits_witness = false;
    for (TimeUs end = World::now() + kRepairLimit; !condition(); world_.Pass(3 * kSecond)) {
      const bool has_awaited_witness = std::exchange(awaits_witness, AwaitsWitness());
      if (has_awaited_witness && !awaits_witness) {
        world_.Log("the wait for a witness ends, so repair can begin");
        end = World::now() + kRepairLimit;
      }
      if (World::now() <= end) continue;
      if (!std::exchange(may_extend, false) || !awaits_witness) return false;
      Skip(kAwaitNodeUs);
      end = World::now() + kRepairLimit;
    }
    return true;
  }

  // All steady nodes were away, and one that may know of erasures does not come back.
  bool AwaitsWitness() const {
    return (has_lost_a_node_ || std::ranges::any_of(world_.nodes, &NodeProcess::crashes)) &&
           std::ranges::all_of(world_.nodes, [](const NodeProcess& node) {
             return node.is_gone || node.crashes || node.blocks->standing().withholds_before != 0;
           });
  }

  void Skip(TimeUs duration) {
    MachineClock::true_time += duration;
    for (NodeProcess& node : world_.nodes) world_.Turn(node);
    world_.Pass(3 * kSecond);
  }

  bool Has(Fault fault) const { return std::ranges::count(faults_, fault) > 0; }

  bool HasSuccessor(const NodeProcess& node) const {
    return std::ranges::any_of(world_.nodes, [&](const NodeProcess& other) {
      return &other != &node && !other.is_gone && !other.drains && !other.crashes;
    });
  }

  NodeProcess& AnyNode() {
    while (true) {
      if (NodeProcess& node = world_.nodes[world_.Below(world_.nodes.size())]; !node.is_gone)
        return node;
    }
  }

  void Toggle(bool& state, const std::string& what) {
    state = !state;
    world_.Log(fmt::format("{} {}", what, state));
  }

  void Cut(Process& from, const Process& to) {
    if (&from == &to) return;
    const bool is_cut = from.cut_from.insert(to.address).second;
    if (!is_cut) from.cut_from.erase(to.address);
    world_.Log(fmt::format("{} {} to {}", is_cut ? "cut" : "mend", from.address, to.address));
  }

  World world_;
  Clients clients_{world_};
  Gateways gateways_{world_, clients_};
  std::vector<Fault> faults_;
  uint64_t first_epoch_ = 0;
  bool may_destroy_ = false;
  bool has_lost_a_node_ = false;
};

// The seeds are divided, so that GoogleTest's sharding can spread a long run over several cores.
constexpr uint64_t kPartCount = 10;
using SimulationPart = testing::TestWithParam<uint64_t>;
INSTANTIATE_TEST_SUITE_P(, SimulationPart, testing::Range(uint64_t{0}, kPartCount));

TEST_P(SimulationPart, ThePromisesHoldWhateverFails) {
  const std::vector<uint64_t> seeds = TestSeeds(RunsRepeats() ? 4000 : 1500);
  for (const uint64_t seed : seeds) {
    if (seed % kPartCount != GetParam()) continue;
    const Scenario scenario(seed, /*prints=*/seeds.size() == 1);
    if (!scenario.broken().empty())
      ADD_FAILURE() << fmt::format("KVASIR_TEST_SEED={}: {}", seed,
                                   fmt::join(scenario.broken(), "; "));
  }
}

TEST(Simulation, ASeedReplaysExactlyWhateverRanBefore) {
  std::vector<uint64_t> digests(30);
  for (size_t seed = 0; seed < digests.size(); ++seed)
    digests[seed] = Scenario(seed, false).digest();
  for (size_t seed = digests.size(); seed-- > 0;)
    EXPECT_EQ(Scenario(seed, false).digest(), digests[seed]) << seed;
  EXPECT_EQ(std::set(digests.begin(), digests.end()).size(), digests.size());
}

}  // namespace
}  // namespace kvasir
