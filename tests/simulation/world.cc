#include "tests/simulation/world.h"

#include <algorithm>
#include <cstring>

#include "base/check.h"
#include "store/node/node_commands.h"
#include "tests/simulation/threads.h"

namespace kvasir {
namespace {

constexpr TimeUs kFirstTime = 20'000 * kDay;

RespReply ErrorReply(std::string text) { return {RespReply::Type::kError, std::move(text), 0, {}}; }

// Lets the node's disk finish its work.
void AwaitDisk(NodeProcess& node) {
  do {
    RunThreads();
    node.blocks->Turn(SteadyClock().Now());
  } while (node.blocks->is_writing());
}

}  // namespace

class World::Peer final : public RespPeer {
 public:
  Peer(World& world, Process& from, const Url& url, const StoreAccess& access)
      : RespPeer(url, access), world_(world), from_(from), to_("node://" + url.server().Text()) {}

 private:
  void Exchange(std::span<Call> calls) override {
    world_.between_messages();
    // A connection that breaks loses one request or reply, and all later ones.
    const size_t breaks_at =
        world_.loses_messages && world_.OneIn(8) ? world_.Below(calls.size()) : calls.size();
    for (size_t i = 0; i < calls.size(); ++i) {
      Call& call = calls[i];
      const bool is_lost = i >= breaks_at && call.peer == calls[breaks_at].peer;
      if (!is_lost || (i == breaks_at && world_.OneIn(2)))
        call.reply = world_.Send(from_, static_cast<Peer*>(call.peer)->to_, call);
      if (is_lost) call.reply = ErrorReply("it closed the connection");
    }
  }

  World& world_;
  Process& from_;
  const std::string to_;
};

World::World(uint64_t seed, bool prints, std::optional<Layout> layout)
    : random_(seed), layout_(layout), prints_(prints) {
  MachineClock::true_time = kFirstTime;
  Log(fmt::format("copies {}, skew {}, store key {}", copies, has_skew, key.has_value()));
  const size_t node_count = layout.has_value() ? layout->node_count : 1 + Below(3);
  while (nodes.size() < node_count) AddNode();
  for (const char* name : {"server0", "server1"}) {
    ServerProcess& server = servers.emplace_back();
    server.address = name;
    Start(server);
  }
}

void World::Log(const std::string& line) {
  digest = 31 * digest + std::hash<std::string>()(line) + static_cast<uint64_t>(now());
  if (prints_) fmt::print("{:12.3f} {}\n", static_cast<double>(now() - kFirstTime) / kSecond, line);
}

RespPeer::Open World::NetworkOf(Process& from) {
  return [this, &from](const Url& url, const StoreAccess& access) {
    return std::make_unique<Peer>(*this, from, url, access);
  };
}

NodeProcess& World::AddNode() {
  NodeProcess& node = nodes.emplace_back();
  node.address = fmt::format("node://n{}:1", nodes.size() - 1);
  node.clock.disk = &node.block_disk;
  Start(node);
  return node;
}

void World::Start(NodeProcess& node) {
  Log("start " + node.address);
  ++MachineClock::true_time;
  node.clock.skew = has_skew ? static_cast<TimeUs>(Below(kMaxSkew)) : 0;
  const MachineClock::Use use(node.clock);
  const auto allocate = [](size_t bytes) {
    const std::shared_ptr<std::byte[]> memory(new std::byte[bytes]);
    return BlockBuffer({memory.get(), bytes}, memory);
  };
  has_lost_unwritten |= node.blocks != nullptr && node.disk()->numbers().dropped_blocks > 0;
  node.blocks.reset();
  node.blocks =
      std::make_unique<NodeBlocks>(NodeTable(*BlockMemory::Create(120 << 10, allocate), false),
                                   node.block_disk.Open(), /*in_cluster=*/true);
  AwaitDisk(node);
  const auto wait = [this, &node](TimeUs pause) {
    if (pause > 0) node.clock.waited += std::max(pause, kSecond);
    return node.runs && !(node.has_etcd && node.mover->epoch() < map().epoch && OneIn(2));
  };
  node.mover = std::make_unique<Mover>(
      Mover::Options{
          node.address, {}, [](const std::string&) {}, node.saved_map.epoch, NetworkOf(node)},
      node, wait);
  node.runs = true;
  node.drains = false;
  node.is_unaware &= !node.has_etcd;
  node.map = {};
}

void World::Start(ServerProcess& server) {
  Log("start " + server.address);
  server.clock.skew = has_skew ? static_cast<TimeUs>(Below(kMaxSkew)) : 0;
  server.runs = true;
  server.map = {};
  FollowEtcd(server);
}

bool World::IsIn(const StoreMap& map, const NodeProcess& node) {
  return std::ranges::count(map.nodes, node.address, &StoreMap::Node::address) > 0;
}

// One MapAgreement stands for those of all processes; cluster_map_test.cc lets several compete.
void World::TurnEtcd() {
  bool has_changed = false;
  for (NodeProcess& node : nodes) {
    const auto key_of_node = [&] { return std::string(kClusterNodePrefix) + node.address; };
    if (node.runs && node.has_etcd) {
      node.lease_ends_at = now() + kNodeLeaseSeconds * kSecond;
      if (announced_.contains(node.address) && announced_[node.address] == node.drains) continue;
      announced_[node.address] = node.drains;
      etcd_[key_of_node()].value = NodeToJson({node.address, 1, "", node.drains});
      has_changed = true;
    } else if (now() >= node.lease_ends_at && announced_.erase(node.address) > 0) {
      etcd_.erase(key_of_node());
      has_changed = true;
    }
  }
  if (!has_changed && now() < agreement_.wake_at()) return;
  while (auto swap = agreement_.Plan(etcd_, now(), now())) {
    const std::string json = MapToJson(swap->map);
    etcd_[std::string(kClusterMapKey)] = {"", json, swap->revision + 1, 1};
    agreement_.Commit();
    Log(json);
  }
}

bool World::FollowEtcd(Process& process) {
  if (!process.has_etcd || process.map.epoch == map().epoch) return false;
  process.map = map();
  return true;
}

void World::Turn(NodeProcess& node) {
  if (!node.runs || node.clock.use_count > 0) return;
  const MachineClock::Use use(node.clock);
  if (FollowEtcd(node)) {
    if (IsIn(node.map, node)) node.is_unaware = false;
    node.mover->Adopt(node.map);
  } else if (node.map.epoch < node.saved_map.epoch) {
    node.is_unaware = true;
    node.mover->Adopt(node.map = node.saved_map);
  }
  // Saving the map needs a new file.
  if (node.saved_map.epoch != node.map.epoch && node.block_disk.fault == BlockDisk::Fault::kNone &&
      node.mover->numbers().last_current_epoch == node.map.epoch)
    node.saved_map = node.map;
  if (now() >= node.wake_disk_at) {
    node.wake_disk_at = now() + 10 * kSecond;
    WakeSleepingThreads(node.clock);
  }
  if (SteadyClock().Now() >= node.mover->due_at()) node.mover->DoDueWork();
  AwaitDisk(node);
}

void World::Pass(TimeUs duration) {
  for (const TimeUs end = now() + duration; now() < end;) {
    MachineClock::true_time += kSecond;
    TurnEtcd();
    for (size_t i = 0, count = nodes.size(), first = Below(count + 1); i < count; ++i) {
      NodeProcess& node = nodes[(first + i) % count];
      if (node.crashes && node.runs) {
        node.runs = OneIn(3);
      } else if (node.crashes && now() / kSecond % 10 == 0) {
        Start(node);
      }
      if (!OneIn(5)) Turn(node);
    }
    for (ServerProcess& server : servers) {
      if (server.runs && !OneIn(5)) FollowEtcd(server);
    }
  }
}

RespReply World::Send(Process& from, const std::string& to, const RespPeer::Call& call) {
  ++MachineClock::true_time;
  NodeProcess& node = *std::ranges::find(nodes, to, &NodeProcess::address);
  if (!from.runs || !Reaches(from, node)) return ErrorReply("it does not answer");
  const std::string bytes = Answer(node, call);
  digest = 31 * digest + std::hash<std::string>()(to) + call.words[0].size() +
           static_cast<uint8_t>(bytes[0]);
  if (bytes[0] == '+') after_ok(from, node, call);
  if (call.place != nullptr && bytes == kRespOk) return {RespReply::Type::kPlaced, "", 0, {}};
  for (std::string_view rest = bytes;;) {
    const std::array<iovec, 2> spaces = reader_.Space();
    const iovec& space = spaces[spaces[0].iov_len > 0 ? 0 : 1];
    const size_t count = rest.copy(static_cast<char*>(space.iov_base), space.iov_len);
    KV_CHECK(count > 0);
    reader_.Received(count);
    rest.remove_prefix(count);
    if (std::optional<RespReply> reply = reader_.Next({}).value()) return *std::move(reply);
  }
}

std::string World::Answer(NodeProcess& node, const RespPeer::Call& call) {
  const MachineClock::Use use(node.clock);
  NodeCommands commands(*node.blocks);
  std::span<const std::byte> value;
  if (call.value != nullptr) value = std::as_bytes(std::span(*call.value));
  if (call.block != nullptr) value = call.block->bytes();
  NodeReply reply;
  if (value.empty()) {
    reply = commands.Answer(call.words[0], call.words, SteadyClock().Now());
  } else {
    const NodeCommands::Value arriving =
        commands.BeginValue(call.words[0], {call.words, value.size()});
    std::copy_n(value.begin(), arriving.place.size(), arriving.place.begin());
    reply = arriving.finish(SteadyClock().Now());
  }
  AwaitDisk(node);
  if (reply.deferred != nullptr) reply = reply.deferred(SteadyClock().Now()).value();
  AwaitDisk(node);
  if (call.place != nullptr && reply.block != nullptr && reply.block->buffer.has_value())
    std::ranges::copy(reply.block->buffer->bytes().first(reply.block->bytes),
                      call.place->bytes().begin());
  if (reply.finding != nullptr) return "+" + reply.finding->held + "\r\n";
  if (reply.block != nullptr) return reply.block->buffer.has_value() ? kRespOk : kRespNil;
  return reply.text;
}

}  // namespace kvasir
