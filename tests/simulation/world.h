// World: storage nodes, servers and etcd on a simulated network (docs/dev/SIMULATION.md).
//
// Calls block, as in the product. Processes interleave because `between_messages` may run others.
// Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_WORLD_H_
#define KVASIR_TESTS_SIMULATION_WORLD_H_

#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "cluster/map_agreement.h"
#include "store/block_codec.h"
#include "store/repair/mover.h"
#include "tests/simulation/block_disk.h"
#include "tests/simulation/machine.h"

namespace kvasir {

struct Process {
  std::string address;
  MachineClock clock;
  StoreMap map;  // As it has last heard from etcd.
  bool runs = false;
  bool has_etcd = true;
  std::set<std::string> cut_from;  // It cannot call these addresses.
};

struct NodeProcess final : Process, NodeStorage {
  void WithBlocks(const std::function<void(NodeBlocks&)>& job) override { job(*blocks); }
  const DiskStore* disk() const override { return blocks->disk(); }
  bool Holds(const BlockHash& name) const {
    return blocks->table().Contains(name) || disk()->index().Contains(name);
  }

  BlockDisk block_disk;
  std::unique_ptr<NodeBlocks> blocks;
  std::unique_ptr<Mover> mover;
  StoreMap saved_map;
  TimeUs lease_ends_at = 0;
  TimeUs wake_disk_at = 0;
  bool drains = false;
  bool is_gone = false;  // For good.
  bool crashes = false;  // In a loop.
  // It was running outside the map when an erasure succeeded, and has not rejoined since.
  bool is_unaware = false;
};

struct ServerProcess : Process {};

class World {
 public:
  static constexpr TimeUs kMaxSkew = 2 * kSecond;

  // A plain set-up for a directed test.
  struct Layout {
    size_t node_count = 0;
    uint32_t copies = 0;
  };

  World(uint64_t seed, bool prints, std::optional<Layout> layout = std::nullopt);
  explicit World(Layout layout) : World(/*seed=*/1, /*prints=*/false, layout) {}
  ~World() { MachineClock::true_time = 0; }  // GoogleTest reads this clock too.

  size_t Below(size_t count) { return random_() % count; }
  bool OneIn(size_t count) { return Below(count) == 0; }
  static TimeUs now() { return MachineClock::true_time; }
  void Log(const std::string& line);

  NodeProcess& AddNode();
  void Start(NodeProcess& node);
  void Start(ServerProcess& server);
  void Pass(TimeUs duration);
  // Lets one process do its background work, unless it is in the middle of a call.
  void Turn(NodeProcess& node);
  RespReply Send(Process& from, const std::string& to, const RespPeer::Call& call);
  RespPeer::Open NetworkOf(Process& from);

  const StoreMap& map() const { return agreement_.map(); }
  static bool IsIn(const StoreMap& map, const NodeProcess& node);
  static bool Reaches(const Process& from, const Process& to) {
    return to.runs && !from.cut_from.contains(to.address);
  }

 private:
  bool Varies(size_t one_in) { return !layout_.has_value() && OneIn(one_in); }

  std::mt19937_64 random_;
  const std::optional<Layout> layout_;

 public:
  // The seed's set-up.
  const uint32_t copies = layout_.has_value() ? layout_->copies : OneIn(4) ? 1 : OneIn(6) ? 3 : 2;
  const bool has_skew = Varies(3);
  const std::optional<BlockCodec::Key> key =
      Varies(2) ? std::optional(BlockCodec::Key{1}) : std::nullopt;

  std::deque<NodeProcess> nodes;
  std::deque<ServerProcess> servers;
  bool loses_messages = false;
  bool has_lost_unwritten = false;  // A node has restarted after its disk had refused a block.
  std::function<void()> between_messages = [] {};
  std::function<void(const Process& from, const NodeProcess& to, const RespPeer::Call&)> after_ok =
      [](auto&&...) {};
  uint64_t digest = 0;  // Covers every logged line and the order of all messages.

 private:
  class Peer;

  void TurnEtcd();
  bool FollowEtcd(Process& process);
  std::string Answer(NodeProcess& node, const RespPeer::Call& call);

  const bool prints_;
  EtcdEntries etcd_;
  std::map<std::string, bool> announced_;  // Whether each node with a lease drains.
  MapAgreement agreement_{{.partitioner = {}, .copies = copies}};
  RespReader reader_;
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_WORLD_H_
