#include "store/repair/catch_up.h"

#include <algorithm>

namespace kvasir {

void CatchUp::NoteMap(const StoreMap& map, TimeUs now) {
  const auto has_self = [this](const std::vector<StoreMap::Node>& nodes) {
    return std::ranges::count(nodes, address_, &StoreMap::Node::address) > 0;
  };
  is_in_force_ = has_self(map.nodes);
  is_listed_ = is_in_force_ || has_self(map.leaving);
  standing_.epoch = map.epoch;
  // A new term shows an absence even if this node has seen none of the maps without it.
  const uint64_t first_epoch =
      map.terms.contains(address_) ? map.terms.at(address_).first_epoch : 0;
  if (first_epoch_.has_value() && (!is_listed_ || first_epoch > *first_epoch_))
    standing_.withholds_before = now;
  if (is_listed_) first_epoch_ = first_epoch;
  if (is_in_force_ && !is_behind()) standing_.last_current_epoch = map.epoch;
}

void CatchUp::NoteRound(const StoreMap& map, const Round& round, TimeUs now) {
  // This node now has all tombstones up to that map. Nodes that left later may have others.
  const uint64_t known_epoch = std::max(standing_.last_current_epoch, round.last_current_epoch);
  const bool misses_a_witness = std::ranges::any_of(map.terms, [&](const auto& each) {
    return each.second.IsAwaited(now) && each.second.last_epoch > known_epoch &&
           !round.drained.contains(each.first);
  });
  const bool knows_all = known_epoch >= (is_in_force_ ? first_epoch_ : map.epoch) ||
                         (round.has_all_peers && !misses_a_witness);
  const bool gives_up = now >= standing_.withholds_before + kAwaitNodeUs;
  if (!(is_listed_ && knows_all) && !gives_up) return;
  standing_.withholds_before = 0;
  if (is_in_force_) standing_.last_current_epoch = map.epoch;
}

}  // namespace kvasir
