#include "gateway/node_values.h"

#include <algorithm>
#include <sstream>

#include "base/byte_size.h"
#include "store/cipher.h"

namespace kvasir {
namespace {

// A zero byte follows the value, because nodes keep no empty block.
constexpr size_t kOverheadBytes = BlockCodec::kHeaderBytes + 1;
constexpr size_t kMaxConnectionsToNode = 32;

CipherKey Derive(const NodeValues::Options& options, const std::string& purpose) {
  return Hmac(options.key.value_or(CipherKey()),
              "kvasir gateway " + purpose + " " + options.name_space);
}

}  // namespace

NodeValues::NodeValues(Options options)
    : options_(std::move(options)),
      root_(Derive(options_, "root")),
      name_key_(Derive(options_, "names")),
      idle_peers_(kMaxConnectionsToNode) {
  if (options_.key.has_value()) value_key_ = Derive(options_, "values");
}

NodeKey NodeValues::KeyOf(std::string_view key) const { return {{root_}, {Hmac(name_key_, key)}}; }

std::span<std::byte> NodeValues::ValueIn(const Sealed& sealed) {
  return sealed->bytes().subspan(BlockCodec::kHeaderBytes, sealed->bytes().size() - kOverheadBytes);
}

StatusOr<NodeValues::Sealed> NodeValues::Allocate(size_t value_bytes, const Pause& pause) const {
  if (value_bytes > options_.max_value_bytes)
    return InvalidArgument("the limit is {} for a value", ShownBytes(options_.max_value_bytes));
  do {
    if (const auto pages = options_.allocate(value_bytes + kOverheadBytes))
      return ExactBuffer(*pages, value_bytes + kOverheadBytes);
  } while (pause());
  return ResourceExhausted("other values in transit fill the memory; try again");
}

Status NodeValues::Set(const NodeKey& key, const Sealed& sealed, TimeUs expires_at,
                       const Pause& pause) {
  KV_ASSIGN_OR_RETURN(Survey survey, Ask(key));
  BlockLabel label = {0, std::max(UnixTimeUs(), survey.stamp + 1), expires_at, options_.copies};
  std::memcpy(&label.run, key.name.bytes.data(), sizeof(label.run));
  survey.holders.clear();
  const size_t copies = Spread(key, sealed, label, survey, pause);
  if (copies == 0) return ResourceExhausted("no node took the value; see their --memory and logs");
  missed_copies_ += survey.copies - copies;
  // If there may be an earlier value, every node becomes a witness against it.
  if (survey.stamp > 0 || !survey.problem.empty())
    Bury(key, label.written_at - 1, survey.answering);
  return OkStatus();
}

StatusOr<std::optional<size_t>> NodeValues::SizeOf(const NodeKey& key) {
  KV_ASSIGN_OR_RETURN(const Survey survey, Find(key));
  return survey.holders.empty() ? std::nullopt : std::optional(survey.bytes - kOverheadBytes);
}

// A load fails if the value has just been replaced, or the node lacks memory, or its disk is slow.
StatusOr<NodeValues::Sealed> NodeValues::Get(const NodeKey& key, const Pause& pause) {
  do {
    KV_ASSIGN_OR_RETURN(const Survey survey, Find(key));
    if (survey.holders.empty()) return nullptr;
    KV_ASSIGN_OR_RETURN(Sealed sealed, Load(key, survey, pause));
    if (sealed != nullptr) return sealed;
  } while (pause());
  return Internal("the storage nodes have not sent the value in time");
}

StatusOr<std::optional<size_t>> NodeValues::Delete(const NodeKey& key) {
  KV_ASSIGN_OR_RETURN(const Survey survey, Find(key));
  if (!Bury(key, std::max(UnixTimeUs(), survey.stamp), survey.answering))
    return Internal("no storage node has confirmed the deletion");
  return survey.holders.empty() ? std::nullopt : std::optional(survey.bytes - kOverheadBytes);
}

void NodeValues::Probe(bool all) {
  is_probed_ = true;
  StoreMap map;
  Addresses nodes = NodesOf({}, &map).value_or(Addresses());
  if (!all) std::erase_if(nodes, [this](const std::string& node) { return !HasFailed(node); });
  const std::vector<RespPeer::Call> calls = Send({nullptr, {"KV.HAS", NodeKey().Text()}}, nodes);
  for (size_t i = 0; i < nodes.size(); ++i) NoteHealth(nodes[i], calls[i]);
}

// The key's owners in their order, and then the draining nodes.
StatusOr<NodeValues::Addresses> NodeValues::NodesOf(const NodeKey& key, StoreMap* map) {
  MutexLock lock(mutex_);
  *map = options_.nodes.map();
  Addresses nodes;
  for (const uint32_t owner : Placement(map->partitioner, map->nodes).Owners(key.name, UINT32_MAX))
    nodes.push_back(map->nodes[owner].address);
  for (const StoreMap::Node& node : map->leaving) nodes.push_back(node.address);
  // Entries that were written by hand may name other stores.
  std::erase_if(nodes, [](const std::string& node) {
    return !node.starts_with("node://") || !ParseStoreUrl(node).ok();
  });
  std::erase_if(is_up_, [&](const auto& up) { return std::ranges::count(nodes, up.first) == 0; });
  if (!nodes.empty()) return nodes;
  if (const std::string why = options_.nodes.map_problem(); !why.empty())
    return Internal("{}", why);
  return Internal("{} lists no storage node", options_.nodes.name);
}

StatusOr<NodeValues::Survey> NodeValues::Ask(const NodeKey& key, bool asks_failed) {
  StoreMap map;
  KV_ASSIGN_OR_RETURN(Addresses nodes, NodesOf(key, &map));
  const size_t left_out = std::erase_if(nodes, [&](const std::string& node) {
    return is_probed_ && !asks_failed && HasFailed(node);
  });
  Survey survey;
  if (left_out > 0) survey.problem = "a storage node has failed";
  survey.copies = options_.copies != 0 ? options_.copies : map.copies;
  const std::vector<RespPeer::Call> calls = Send({nullptr, {"KV.HAS", key.Text()}}, nodes);
  for (size_t i = 0; i < nodes.size(); ++i) {
    if (std::string problem = NoteHealth(nodes[i], calls[i]); !problem.empty()) {
      survey.problem = std::move(problem);
      continue;
    }
    size_t bytes = 0, max_bytes = 0;
    TimeUs stamp = 0, erased_at = 0;
    std::istringstream(calls[i].reply.text) >> bytes >> stamp >> erased_at >> max_bytes;
    survey.answering.push_back(nodes[i]);
    if (std::ranges::count(map.nodes, nodes[i], &StoreMap::Node::address) > 0)
      survey.max_bytes[nodes[i]] = max_bytes;
    // No checksum covers a label, and an absurd stamp would block all later writes.
    if (std::max(stamp, erased_at) > kNever / 4) continue;
    const TimeUs latest = std::max(stamp, erased_at + 1);  // A tombstone precedes each write.
    if (latest > survey.stamp) survey.holders.clear();
    survey.stamp = std::max(survey.stamp, latest);
    if (bytes < kOverheadBytes || bytes > std::min(max_bytes, kMaxNodeBlockBytes)) continue;
    survey.has_copy = true;
    if (survey.holders.empty()) survey.bytes = bytes;
    if (stamp == survey.stamp && bytes == survey.bytes) survey.holders.push_back(nodes[i]);
  }
  if (!survey.answering.empty()) return survey;
  // The operation would fail, and a node may have returned since the last probe.
  if (left_out > 0) return Ask(key, /*asks_failed=*/true);
  return Internal("{}", survey.problem);
}

// Nodes answer at different moments: one may show the tombstone of a value that another has yet to show.
StatusOr<NodeValues::Survey> NodeValues::Find(const NodeKey& key) {
  constexpr int kMaxSurveys = 8;
  for (int count = 1;; ++count) {
    KV_ASSIGN_OR_RETURN(Survey survey, Ask(key));
    if (!survey.holders.empty() || !survey.has_copy || count == kMaxSurveys) return survey;
    Bury(key, survey.stamp - 1, survey.answering);
  }
}

// Seals the value and adds copies to those of the holders. Returns how many there are then.
size_t NodeValues::Spread(const NodeKey& key, const Sealed& sealed, const BlockLabel& label,
                          const Survey& survey, const Pause& pause) {
  sealed->bytes().back() = std::byte{0};
  BlockCodec::ForValue(sealed->bytes().size(), value_key_).Seal(key.name, 0, sealed->bytes());
  label.Write(sealed->bytes());
  Addresses queue = survey.answering;
  std::erase_if(queue, [&](const std::string& node) {
    return !survey.max_bytes.contains(node) || survey.max_bytes.at(node) < sealed->bytes().size() ||
           std::ranges::count(survey.holders, node) > 0;
  });
  size_t copies = survey.holders.size();
  while (copies < survey.copies && !queue.empty()) {
    Addresses nodes = queue;
    nodes.resize(std::min(queue.size(), survey.copies - copies));
    const auto calls = Send({.words = {"KV.PUT", key.Text()}, .block = sealed}, nodes);
    for (size_t i = 0; i < nodes.size(); ++i) {
      std::erase(queue, nodes[i]);
      copies += calls[i].reply.type == RespReply::Type::kText ? 1U : 0U;
      // A node whose memory is busy gets another try, after the other nodes.
      if (calls[i].reply.type == RespReply::Type::kNothing && pause()) queue.push_back(nodes[i]);
    }
  }
  return copies;
}

// Also restores missing and damaged copies, since nodes without etcd do not repair each other.
StatusOr<NodeValues::Sealed> NodeValues::Load(const NodeKey& key, Survey survey,
                                              const Pause& pause) {
  const std::string bytes = std::to_string(survey.bytes), stamp = std::to_string(survey.stamp);
  RespPeer::Call get = {nullptr, {"KV.GET", key.Text(), bytes, /*ms*/ "4000", stamp}};
  if (options_.is_inside_node) return Send(get, survey.holders)[0].place;
  KV_ASSIGN_OR_RETURN(get.place, Allocate(survey.bytes - kOverheadBytes, pause));
  const BlockCodec codec = BlockCodec::ForValue(survey.bytes, value_key_);
  for (const std::string& node : Addresses(survey.holders)) {
    if (Send(get, {node})[0].reply.type != RespReply::Type::kPlaced) continue;
    if (!codec.Open(key.name, 0, get.place->bytes())) {
      ++damaged_copies_;
      std::erase(survey.holders, node);
      continue;
    }
    const BlockLabel label = BlockLabel::Read(get.place->bytes());
    if (label.copies != 0) survey.copies = label.copies;
    if (survey.holders.size() >= std::min(survey.copies, survey.max_bytes.size())) return get.place;
    Spread(key, get.place, label, survey, [] { return false; });
    if (codec.Open(key.name, 0, get.place->bytes())) return get.place;
  }
  if (survey.holders.empty()) Bury(key, survey.stamp, survey.answering);
  return nullptr;
}

// True if a node has confirmed it.
bool NodeValues::Bury(const NodeKey& key, TimeUs at, const Addresses& nodes) {
  const auto calls = Send({nullptr, {"KV.BURY", Tombstone{key, at}.Text()}}, nodes);
  return !std::ranges::all_of(calls, &RespPeer::Call::failed);
}

std::vector<RespPeer::Call> NodeValues::Send(const RespPeer::Call& call, const Addresses& nodes) {
  std::vector<RespPeer::Call> calls(nodes.size(), call);
  Peers peers;
  {
    MutexLock lock(mutex_);
    while (idle_peers_.empty()) peers_returned_.Wait(mutex_);
    peers = std::move(idle_peers_.back());
    idle_peers_.pop_back();
    for (size_t i = 0; i < nodes.size(); ++i) {
      std::unique_ptr<RespPeer>& peer = peers[nodes[i]];
      if (peer == nullptr)
        peer = options_.nodes.open_peer(*ParseStoreUrl(options_.nodes.url_of(nodes[i])),
                                        options_.nodes.access);
      calls[i].peer = peer.get();
      is_up_.try_emplace(nodes[i], true);
    }
    for (auto each = peers.begin(); each != peers.end();)
      each = is_up_.contains(each->first) ? std::next(each) : peers.erase(each);
  }
  RespPeer::Run(calls);
  MutexLock lock(mutex_);
  idle_peers_.push_back(std::move(peers));
  peers_returned_.NotifyOne();
  return calls;
}

bool NodeValues::HasFailed(const std::string& node) {
  MutexLock lock(mutex_);
  const auto found = is_up_.find(node);
  return found != is_up_.end() && !found->second;
}

// Returns the node's problem, if it has one, and logs each change.
std::string NodeValues::NoteHealth(const std::string& node, const RespPeer::Call& call) {
  std::string problem = call.failed() ? call.reply.text : "";
  MutexLock lock(mutex_);
  if (std::exchange(is_up_[node], problem.empty()) != problem.empty())
    options_.log(problem.empty() ? node + " works again" : problem);
  return problem;
}

void NodeValues::AppendMetrics(PrometheusText* text) {
  text->Counter("kvasir_gateway_missed_copies_total", "Copies that SET did not make",
                missed_copies_.load());
  text->Counter("kvasir_gateway_damaged_copies_total", "Corrupt copies that GET met",
                damaged_copies_.load());
  text->Begin("kvasir_gateway_node_up", MetricType::kGauge, "1 if the storage node can be used");
  MutexLock lock(mutex_);
  for (const auto& [node, is_up] : is_up_) text->Sample(is_up ? 1 : 0, {{"node", node}});
}

}  // namespace kvasir
