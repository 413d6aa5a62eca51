#include "tests/simulation/clients.h"

#include <algorithm>
#include <cstring>

namespace kvasir {

namespace {

constexpr size_t kClientCount = 2, kMaxBlocks = 12;
constexpr size_t kSealedBytes = BlockCodec::kHeaderBytes + 32;

BlockHash HashOfNumber(size_t number) { return DigestOf(std::as_bytes(std::span(&number, 1))); }

}  // namespace

void Clients::Report(const std::string& promise) {
  if (promise.empty()) return;
  world_.Log("BROKEN: " + promise);
  broken.insert(promise);
}

bool Clients::CanServe(const ServerProcess& server) {
  return server.runs && server.clock.use_count == 0;
}

void Clients::SendAny() {
  const size_t kind = world_.Below(5);
  if (kind < 2) return Write();
  if (kind < 3) return Clear();
  ReadAll();
}

void Clients::ReadAll() {
  for (const Block& block : blocks_) Read(block);
}

// As POST /v1/kv/clear, it succeeds if every node of the server's map has confirmed it. A server
// without etcd confirms none. The assumption about etcd: one that has it knows the current map.
void Clients::Clear() {
  ServerProcess& server = world_.servers[world_.Below(world_.servers.size())];
  if (!CanServe(server)) return;
  const size_t client = world_.Below(kClientCount);
  world_.Log(
      fmt::format("clear client {} at {} with map {}", client, server.address, server.map.epoch));
  // The assumption about clocks: what is stored within their difference may fall on either side.
  const TimeUs margin = world_.has_skew ? World::kMaxSkew : 0, began = World::now();
  const TimeUs reached_until = std::exchange(clear_reaches_until_[client], kNever);
  std::vector<Block*> covered;
  for (Block& block : blocks_) {
    if (block.client != client) continue;
    block.state = std::max(block.state, Block::State::kUncertain);
    if (block.stored_at + margin <= began) covered.push_back(&block);
  }
  bool has_succeeded = server.has_etcd && server.map.epoch == world_.map().epoch;
  for (const auto* nodes : {&server.map.nodes, &server.map.leaving}) {
    for (const StoreMap::Node& node : *nodes)
      has_succeeded &=
          world_
              .Send(server, node.address, {nullptr, {"KV.DROP", ToHex(HashOfNumber(client)), "0"}})
              .text == "OK";
  }
  clear_reaches_until_[client] = std::max(reached_until, World::now() + margin);
  if (!has_succeeded) return;
  for (Block* block : covered) block->state = Block::State::kErased;
  for (NodeProcess& node : world_.nodes) node.is_unaware |= !World::IsIn(world_.map(), node);
}

void Clients::Write() {
  ServerProcess& server = world_.servers[world_.Below(world_.servers.size())];
  if (!CanServe(server) || blocks_.size() == kMaxBlocks) return;
  Block& block = blocks_.emplace_back();
  block.client = world_.Below(kClientCount);
  block.key = {HashOfNumber(block.client), HashOfNumber(kClientCount + blocks_.size())};
  // The header of store/block_codec.h. A node cannot check a block that claims to be encrypted.
  const auto bytes = std::make_shared<std::string>("KVBLOCK\n\1");
  bytes->resize(kSealedBytes);
  (*bytes)[24] = kSealedBytes - BlockCodec::kHeaderBytes;
  std::ranges::copy(block.key.name.bytes, bytes->begin() + 32);
  (*bytes)[64] = 1;
  uint64_t run = 0;
  std::memcpy(&run, block.key.name.bytes.data(), sizeof(run));
  for (const uint32_t owner :
       Placement(server.map.partitioner, server.map.nodes).Owners(block.key.name, world_.copies)) {
    const std::string& to = server.map.nodes[owner].address;
    const RespReply reply = world_.Send(
        server, to,
        {nullptr, {"KV.SET", block.key.Text(), "0", fmt::format("NEW:{}", run)}, bytes});
    world_.Log(fmt::format("block {:.6} of client {} to {}: {}", ToHex(block.key.name),
                           block.client, to, reply.text));
  }
  block.stored_at = World::now();
  if (World::now() < clear_reaches_until_[block.client]) block.state = Block::State::kUncertain;
}

void Clients::Read(const Block& block) {
  if (block.state != Block::State::kErased) return;
  for (NodeProcess& node : world_.nodes) {
    const RespPeer::Call get = {nullptr,
                                {"KV.GET", block.key.Text(), std::to_string(kSealedBytes), "1000"}};
    if (node.is_unaware || world_.Send(node, node.address, get).text != "OK") continue;
    world_.Log(fmt::format("block {:.6} from {}", ToHex(block.key.name), node.address));
    Report("a cleared block has returned");
  }
}

bool Clients::LacksCopies() const {
  return std::ranges::any_of(blocks_, [&](const Block& block) {
    const auto count = std::ranges::count_if(world_.nodes, [&](const NodeProcess& node) {
      return !node.is_gone && node.Holds(block.key.name);
    });
    return block.state == Block::State::kStored && count > 0 &&
           std::cmp_less(count, std::min<size_t>(world_.copies, world_.map().nodes.size()));
  });
}

}  // namespace kvasir
