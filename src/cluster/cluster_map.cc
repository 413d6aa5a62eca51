#include "cluster/cluster_map.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "base/json.h"

namespace kvasir {
namespace {

constexpr size_t kMaxNodes = 1024;
constexpr size_t kMaxAddressBytes = 255;
constexpr uint64_t kMaxWeight = 1'000'000;
constexpr uint64_t kMaxCopies = 16;
constexpr uint64_t kMaxEpoch = uint64_t{1} << 53;  // What every reader of JSON can represent.

// Addresses and zones appear in messages and metrics, so they are plain text.
bool IsPlainName(std::string_view text) {
  const auto is_plain = [](char c) { return c > ' ' && c < 127 && c != '"' && c != '\\'; };
  return text.size() <= kMaxAddressBytes && std::all_of(text.begin(), text.end(), is_plain);
}

bool IsStoreAddress(std::string_view text) {
  return IsPlainName(text) && text.find("://") != std::string_view::npos;
}

std::optional<uint64_t> NumberField(const Json& object, const char* name, uint64_t max) {
  const auto field = object.find(name);
  if (field == object.end() || !field->is_number_unsigned()) return std::nullopt;
  const auto number = field->get<uint64_t>();
  return number <= max ? std::optional(number) : std::nullopt;
}

// A node's traits are its derived weight and its zone. `Node` is ClusterNode or StoreMap::Node.
template <typename Node>
Json WithTraits(Json object, const Node& node) {
  if (node.derived_weight != 0) object["derived_weight"] = node.derived_weight;
  if (!node.zone.empty()) object["zone"] = node.zone;
  return object;
}

template <typename Node>
void ReadTraits(const Json& object, Node* node) {
  node->derived_weight =
      static_cast<uint32_t>(NumberField(object, "derived_weight", UINT32_MAX).value_or(0));
  if (std::string zone = TextMember(object, "zone"); IsZoneName(zone)) node->zone = std::move(zone);
}

// Derived weights cannot be compared with a given one. Traits without an effect go too, which spares
// changes of the map.
void RemoveUnusedTraits(const std::vector<ClusterNode>& live, std::vector<StoreMap::Node>* nodes) {
  std::set<uint32_t> weights;
  std::set<std::string> zones;
  for (const StoreMap::Node& node : *nodes) {
    weights.insert(node.derived_weight);
    zones.insert(node.zone);
  }
  bool uses_weights = weights.size() > 1;
  const bool uses_zones = zones.size() > 1 && zones.size() < nodes->size();
  for (const ClusterNode& node : live) uses_weights &= node.derived_weight != 0;
  for (StoreMap::Node& node : *nodes) {
    if (!uses_weights) node.derived_weight = 0;
    if (!uses_zones) node.zone.clear();
  }
}

Json NodesToJson(const std::vector<StoreMap::Node>& nodes) {
  Json list = Json::array();
  for (const StoreMap::Node& node : nodes) {
    list.push_back(WithTraits({{"address", node.address}, {"weight", node.weight}}, node));
  }
  return list;
}

bool ReadNodes(const Json& object, const char* name, std::vector<StoreMap::Node>* nodes) {
  const auto list = object.find(name);
  if (list == object.end() || !list->is_array() || list->size() > kMaxNodes) return false;
  for (const Json& item : *list) {
    if (!item.is_object()) return false;
    const std::optional<uint64_t> weight = NumberField(item, "weight", kMaxWeight);
    StoreMap::Node node = {TextMember(item, "address"), static_cast<uint32_t>(weight.value_or(0))};
    if (!weight.has_value() || !IsStoreAddress(node.address)) return false;
    ReadTraits(item, &node);
    nodes->push_back(std::move(node));
  }
  const auto by_address = [](const auto& a, const auto& b) { return a.address < b.address; };
  std::sort(nodes->begin(), nodes->end(), by_address);
  const auto is_same = [](const auto& a, const auto& b) { return a.address == b.address; };
  return std::adjacent_find(nodes->begin(), nodes->end(), is_same) == nodes->end();
}

}  // namespace

bool IsZoneName(std::string_view text) { return !text.empty() && IsPlainName(text); }

std::string MapToJson(const StoreMap& map) {
  Json json({{"epoch", map.epoch},
             {"partitioner", PartitionerName(map.partitioner)},
             {"copies", map.copies},
             {"nodes", NodesToJson(map.nodes)},
             {"previous", NodesToJson(map.previous)},
             {"previous_partitioner", PartitionerName(map.previous_partitioner)},
             {"leaving", NodesToJson(map.leaving)}});
  for (const auto& [address, term] : map.terms) {
    json["terms"][address] = {
        {"first", term.first_epoch}, {"last", term.last_epoch}, {"gone_at", term.gone_at}};
  }
  return DumpJson(json);
}

std::optional<StoreMap> MapFromJson(std::string_view text) {
  const Json json = ReadJson(text);
  if (!json.is_object()) return std::nullopt;
  const std::optional<uint64_t> epoch = NumberField(json, "epoch", kMaxEpoch);
  const std::optional<uint64_t> copies = NumberField(json, "copies", kMaxCopies);
  const auto partitioner = PartitionerFromName(TextMember(json, "partitioner"));
  if (epoch.value_or(0) == 0 || copies.value_or(0) == 0 || !partitioner.has_value()) {
    return std::nullopt;
  }
  StoreMap map = {*epoch, *partitioner, static_cast<uint32_t>(*copies), {}, {}};
  if (!ReadNodes(json, "nodes", &map.nodes) || !ReadNodes(json, "previous", &map.previous) ||
      map.nodes.empty()) {
    return std::nullopt;
  }
  // The other fields are optional.
  map.previous_partitioner =
      PartitionerFromName(TextMember(json, "previous_partitioner")).value_or(map.partitioner);
  if (!ReadNodes(json, "leaving", &map.leaving)) map.leaving.clear();
  const Json terms = json.value("terms", Json());
  for (const auto& [address, term] : terms.items()) {
    if (!IsStoreAddress(address) || map.terms.size() == 2 * kMaxNodes) continue;
    map.terms[address] = {NumberField(term, "first", *epoch).value_or(0),
                          NumberField(term, "last", *epoch - 1).value_or(0),
                          static_cast<TimeUs>(NumberField(term, "gone_at", kMaxEpoch).value_or(0))};
  }
  return map;
}

std::string NodeToJson(const ClusterNode& node) {
  return DumpJson(WithTraits(
      {{"weight", node.weight}, {"control", node.control}, {"draining", node.draining}}, node));
}

std::optional<ClusterNode> NodeFromJson(std::string_view address, std::string_view text) {
  const Json json = ReadJson(text);
  if (!json.is_object() || !IsStoreAddress(address)) return std::nullopt;
  const std::optional<uint64_t> weight = NumberField(json, "weight", kMaxWeight);
  if (!weight.has_value()) return std::nullopt;
  const auto draining = json.find("draining");
  ClusterNode node = {std::string(address), static_cast<uint32_t>(*weight),
                      TextMember(json, "control"), draining != json.end() && *draining == true};
  ReadTraits(json, &node);
  return node;
}

ClusterState ReadClusterState(const EtcdEntries& entries) {
  ClusterState state;
  if (const auto map = entries.find(std::string(kClusterMapKey)); map != entries.end()) {
    state.map = MapFromJson(map->second.value);
  }
  for (auto it = entries.lower_bound(std::string(kClusterNodePrefix)); it != entries.end(); ++it) {
    if (!it->first.starts_with(kClusterNodePrefix) || state.nodes.size() == kMaxNodes) break;
    const std::string_view address = std::string_view(it->first).substr(kClusterNodePrefix.size());
    std::optional<ClusterNode> node = NodeFromJson(address, it->second.value);
    if (node.has_value()) state.nodes.push_back(*std::move(node));
  }
  return state;
}

StoreMap NextMap(const StoreMap& current, const std::vector<ClusterNode>& live,
                 const MapWishes& wishes) {
  StoreMap next = current;
  next.partitioner = wishes.partitioner.value_or(current.partitioner);
  next.copies = wishes.copies.value_or(current.copies);
  next.nodes.clear();
  next.leaving.clear();
  for (const ClusterNode& node : live) {
    if (node.draining) {
      next.leaving.push_back({node.address, node.weight});
    } else {
      next.nodes.push_back({node.address, node.weight, node.derived_weight, node.zone});
    }
  }
  RemoveUnusedTraits(live, &next.nodes);
  for (std::vector<StoreMap::Node>* const nodes : {&next.nodes, &next.leaving}) {
    std::sort(nodes->begin(), nodes->end(),
              [](const auto& a, const auto& b) { return a.address < b.address; });
  }
  if (next.nodes.empty()) {
    next.nodes = current.nodes;
    next.leaving = current.leaving;
  }
  if (next == current) return current;
  // Other changes leave the blocks where they are, or among the same nodes. A map that only restores
  // the traits must still name the nodes that have just left.
  const auto is_same = [](const StoreMap::Node& a, const StoreMap::Node& b) {
    return a.address == b.address && a.weight == b.weight;
  };
  if (!std::ranges::equal(next.nodes, current.nodes, is_same) ||
      next.partitioner != current.partitioner) {
    next.previous = current.nodes;
    next.previous_partitioner = current.partitioner;
  }
  ++next.epoch;
  return next;
}

void NoteTerms(const StoreMap& current, TimeUs now, StoreMap* next) {
  const auto is_in = [](const std::vector<StoreMap::Node>& nodes, const std::string& address) {
    return std::ranges::count(nodes, address, &StoreMap::Node::address) > 0;
  };
  for (const StoreMap::Node& node : current.nodes)
    next->terms[node.address].last_epoch = current.epoch;
  for (const StoreMap::Node& node : next->nodes) {
    StoreMap::Term& term = next->terms[node.address];
    term = {is_in(current.nodes, node.address) ? term.first_epoch : next->epoch};
  }
  for (auto& [address, term] : next->terms) {
    const bool is_there = is_in(next->nodes, address) || is_in(next->leaving, address);
    if (is_there || term.gone_at == 0) term.gone_at = is_there ? 0 : now;
  }
  std::erase_if(next->terms, [now](const auto& each) {
    return each.second.gone_at != 0 && !each.second.IsAwaited(now);
  });
}

}  // namespace kvasir
