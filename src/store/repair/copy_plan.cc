#include "store/repair/copy_plan.h"

#include <algorithm>

#include "store/placement.h"

namespace kvasir {
namespace {

bool IsHolder(CopyState state) { return state <= CopyState::kWriting; }

std::vector<uint32_t> KeepersOf(const CopyFacts& facts) {
  std::vector<uint32_t> keepers = facts.order;
  std::erase_if(keepers, [&](uint32_t node) { return facts.states[node] == CopyState::kFull; });
  std::ranges::stable_sort(keepers, {}, [&](uint32_t node) {
    if (facts.states[node] == CopyState::kMustEvict) return 2;
    return facts.is_place_unknown && !IsHolder(facts.states[node]) ? 1 : 0;
  });
  SpreadOverZones(facts.zones, &keepers);
  keepers.resize(std::min<size_t>(keepers.size(), facts.copies));
  return keepers;
}

// A draining node comes first, because it has nothing else to do.
uint32_t SenderOf(const CopyFacts& facts) {
  const auto holds = [&](uint32_t node) { return IsHolder(facts.states[node]); };
  for (auto node = static_cast<uint32_t>(facts.order.size()); node < facts.states.size(); ++node) {
    if (holds(node)) return node;
  }
  // The last one, since a node that has just got a copy is early in the order and has not listed it.
  const auto last = std::find_if(facts.order.rbegin(), facts.order.rend(), holds);
  return last == facts.order.rend() ? facts.self : *last;
}

}  // namespace

CopyPlan PlanCopies(const CopyFacts& facts) {
  CopyPlan plan;
  const std::vector<uint32_t> keepers = KeepersOf(facts);
  for (const uint32_t node : keepers) {
    const CopyState state = facts.states[node];
    if (state == CopyState::kHasRoom || state == CopyState::kMustEvict)
      plan.targets.push_back(node);
    plan.settled &= state == CopyState::kHeld;
  }
  for (const uint32_t node : facts.order)
    plan.holder_count += IsHolder(facts.states[node]) ? 1U : 0U;
  plan.is_sender = SenderOf(facts) == facts.self;
  // For the sake of its zone, a keeper may come after this node. Then both keep their copies.
  const std::span from_self(std::ranges::find(facts.order, facts.self), facts.order.end());
  plan.surplus = plan.settled && !facts.is_place_unknown && !from_self.empty() &&
                 std::ranges::find_first_of(from_self, keepers) == from_self.end();
  plan.lacks_copy = plan.holder_count < keepers.size() || facts.order.size() < facts.copies;
  return plan;
}

}  // namespace kvasir
