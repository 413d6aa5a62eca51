#include "cluster/map_agreement.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

// Nodes that join or leave together should change the map only once: `previous` has the nodes of
// only one map before, and blocks are found there.
constexpr TimeUs kCollectChanges = 200'000;
// When etcd has lost its contents, all nodes need this long to announce themselves again.
constexpr TimeUs kAnnounceAgain = (kNodeLeaseSeconds + 1) * 1'000'000;

}  // namespace

std::optional<MapAgreement::Swap> MapAgreement::Plan(const EtcdEntries& entries, TimeUs now,
                                                     TimeUs unix_now) {
  ClusterState state = ReadClusterState(entries);
  const auto entry = entries.find(std::string(kClusterMapKey));
  const int64_t revision = entry == entries.end() ? 0 : entry->second.revision;
  const int64_t created = entry == entries.end() ? 0 : entry->second.created_revision;
  if (created == 0 || created != created_revision_) {
    created_at_ = now;
    seen_.clear();
  }
  created_revision_ = created;

  const std::optional<StoreMap>& found = state.map;
  if (found.has_value() && found->epoch > map_.epoch) map_ = *found;
  // etcd has lost its data while this node was stopped. With the default of one copy, the nodes would
  // delete the others.
  if (const StoreMap saved = std::exchange(saved_, {}); saved.epoch > map_.epoch) {
    if (!found.has_value()) map_ = saved;
    map_.epoch = saved.epoch;
    map_.copies = std::max(map_.copies, saved.copies);
  }
  const bool is_newest = found.has_value() && found->epoch == map_.epoch;
  const StoreMap& current = is_newest ? *found : map_;

  wake_at_ = kNever;
  for (const ClusterNode& node : state.nodes) seen_.insert(node.address);
  for (const StoreMap::Node& node : current.nodes) {
    if (now >= created_at_ + kAnnounceAgain || seen_.contains(node.address)) continue;
    state.nodes.push_back({node.address, node.weight, "", false, node.derived_weight, node.zone});
    wake_at_ = created_at_ + kAnnounceAgain;
  }
  StoreMap next = NextMap(current, state.nodes, wishes_);
  if (is_newest && next == map_) {
    wrong_since_ = kNever;
    wishes_ = {};  // Other processes may change it from now on.
    return std::nullopt;
  }
  if (next.nodes.empty()) return std::nullopt;
  // Two processes have made different maps of the same epoch, in an etcd that was lost since.
  if (is_newest && next == *found) ++next.epoch;

  if (wrong_since_ == kNever) wrong_since_ = now;
  if (now < wrong_since_ + kCollectChanges) {
    wake_at_ = std::min(wake_at_, wrong_since_ + kCollectChanges);
    return std::nullopt;
  }
  // If the swap fails, tries again after the same time.
  wrong_since_ = now;
  wake_at_ = now + kCollectChanges;
  if (next.nodes != current.nodes || next.leaving != current.leaving)
    NoteTerms(current, unix_now, &next);
  return Swap{revision, std::move(next)};
}

}  // namespace kvasir
