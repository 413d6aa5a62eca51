#include "tests/simulation/gateways.h"

#include <algorithm>

namespace kvasir {
namespace {

NodeValues::Pause FewTries() {
  return [left = 3]() mutable { return left-- > 0; };
}

}  // namespace

NodeValues::Options OptionsOfGateway(World& world, ServerProcess& server) {
  NodeValues::Options options;
  options.nodes.map = [&server] { return server.map; };
  options.nodes.url_of = std::identity();
  options.nodes.open_peer = world.NetworkOf(server);
  options.allocate = [](size_t bytes) {
    const auto memory = std::make_shared<std::vector<std::byte>>(bytes);
    return BlockBuffer(*memory, memory);
  };
  options.log = [](const std::string&) {};
  options.key = world.key;
  return options;
}

Gateways::Gateways(World& world, Clients& reports) : world_(world), reports_(reports) {
  for (ServerProcess& server : world.servers) {
    NodeValues::Options options = OptionsOfGateway(world, server);
    options.copies = copies_[gateways_.size()];
    gateways_.emplace_back(options);
  }
  world.after_ok = [this](const Process& from, const NodeProcess& node,
                          const RespPeer::Call& call) {
    Write* const write = in_flight_[&from];
    if (write == nullptr) return;
    if (call.words[0] == "KV.HAS") write->confirmers.clear();
    if (call.words[0] == (write->value.empty() ? "KV.BURY" : "KV.PUT"))
      write->confirmers.insert(&node);
  };
}

void Gateways::SendAny() {
  const size_t gateway = world_.Below(gateways_.size()), key = world_.Below(kKeyCount);
  if (!world_.servers[gateway].runs || world_.servers[gateway].clock.use_count > 0) return;
  world_.OneIn(2) ? Read(gateway, key, /*is_calm=*/false)
                  : Change(gateway, key, /*deletes=*/world_.OneIn(4));
}

bool Gateways::HasWitness(const Write& write, const ServerProcess& server) const {
  return !world_.loses_messages &&
         std::ranges::any_of(write.confirmers, [&](const NodeProcess* node) {
           return World::Reaches(server, *node) && World::IsIn(server.map, *node);
         });
}

void Gateways::Change(size_t gateway, size_t key, bool deletes) {
  ServerProcess& server = world_.servers[gateway];
  NodeValues& values = gateways_[gateway];
  const MachineClock::Use use(server.clock);
  const TimeUs began_at = MachineClock::true_time += 1000;
  const NodeKey name = values.KeyOf(std::to_string(key));
  Write& write = *(in_flight_[&server] = &writes_[key].emplace_back());
  if (deletes) {
    write.is_acknowledged = values.Delete(name).ok();
  } else {
    write.value = std::to_string(writes_[key].size()) + std::string(world_.Below(2), '.');
    write.copies = copies_[gateway] != 0 ? copies_[gateway] : world_.copies;
    if (world_.OneIn(6)) write.expires_at = UnixTimeUs() + 10 * kSecond;
    const NodeValues::Sealed sealed = *values.Allocate(write.value.size(), FewTries());
    std::ranges::copy(std::as_bytes(std::span(write.value)), NodeValues::ValueIn(sealed).begin());
    write.is_acknowledged = values.Set(name, sealed, write.expires_at, FewTries()).ok();
  }
  in_flight_[&server] = nullptr;
  if (write.is_acknowledged && write.confirmers.empty())
    reports_.Report("a change was acknowledged that no node has confirmed");
  // The assumption that a gateway knows of drains.
  write.may_be_lost = server.map.epoch != world_.map().epoch;
  for (const Write& earlier : writes_[key]) {
    // The assumption about clocks: they decide only if no node tells the gateway the earlier stamp.
    const TimeUs margin = world_.has_skew && !HasWitness(earlier, server) ? World::kMaxSkew : 0;
    if (earlier.ended_at < began_at - margin) write.replaced.insert(&earlier);
  }
  write.ended_at = World::now();
  world_.Log(fmt::format("key {} = '{}' at {}: {}", key, write.value, server.address,
                         write.is_acknowledged));
  for (const NodeProcess& node : world_.nodes) {
    if (write.confirmers.contains(&node)) world_.Log("  confirmed by " + node.address);
  }
}

void Gateways::Read(size_t gateway, size_t key, bool is_calm) {
  ServerProcess& server = world_.servers[gateway];
  const MachineClock::Use use(server.clock);
  const TimeUs began_at = ++MachineClock::true_time;
  const NodeKey name = gateways_[gateway].KeyOf(std::to_string(key));
  const NodeValues::Sealed sealed = gateways_[gateway].Get(name, FewTries()).value_or(nullptr);
  const auto bytes = sealed == nullptr ? std::span<std::byte>() : NodeValues::ValueIn(sealed);
  const std::string_view value(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  world_.Log(fmt::format("key {} is '{}' at {}", key, value, server.address));
  if (sealed == nullptr)
    return reports_.Report(is_calm && KeptValue(key) != nullptr ? "a value was lost" : "");
  const auto source = std::ranges::find(writes_[key], value, &Write::value);
  if (source == writes_[key].end() || value.empty()) return reports_.Report("a value is wrong");
  if (source->expires_at < began_at) reports_.Report("an expired value is served");
  for (const Write& later : writes_[key]) {
    if (later.is_acknowledged && later.ended_at < began_at && later.replaced.contains(&*source) &&
        HasWitness(later, server))
      reports_.Report("an earlier value has returned");
  }
}

void Gateways::ReadAll(bool is_calm) {
  for (size_t key = 0; key < kKeyCount; ++key) Read(world_.Below(gateways_.size()), key, is_calm);
}

// The write whose value the nodes must have; nullptr if there is none.
const Gateways::Write* Gateways::KeptValue(size_t key) const {
  // The assumption that a value which is only in memory meets no restart.
  if (writes_[key].empty() || world_.has_lost_unwritten) return nullptr;
  const Write& last = writes_[key].back();
  const bool is_kept = last.is_acknowledged && !last.value.empty() && last.expires_at == kNever &&
                       !last.may_be_lost && last.replaced.size() + 1 == writes_[key].size();
  return is_kept ? &last : nullptr;
}

// The assumption that a destroyed disk does not have the last copy.
void Gateways::NoteWipe(const NodeProcess& node) {
  for (std::deque<Write>& writes : writes_) {
    for (Write& write : writes) {
      write.may_be_lost |= write.confirmers.size() < 2 || write.copies < 2;
      write.confirmers.erase(&node);
    }
  }
}

bool Gateways::LacksCopies() const {
  for (size_t key = 0; key < kKeyCount; ++key) {
    const Write* const kept = KeptValue(key);
    if (kept == nullptr) continue;
    const BlockHash name = gateways_[0].KeyOf(std::to_string(key)).name;
    const auto count = std::ranges::count_if(
        world_.nodes, [&](const NodeProcess& node) { return !node.is_gone && node.Holds(name); });
    if (std::cmp_less(count, std::min(kept->copies, world_.map().nodes.size()))) return true;
  }
  return false;
}

}  // namespace kvasir
