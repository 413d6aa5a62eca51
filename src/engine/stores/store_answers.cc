#include "engine/stores/store_answers.h"

#include <algorithm>

#include "request/reported_skip.h"

namespace kvasir {

uint32_t StoredPrefixEnd(const KvLayout& layout, std::span<const uint8_t> held, uint32_t cached,
                         uint32_t most, uint32_t kv_blocks) {
  const auto holds = [&](uint32_t block, uint32_t group) {
    return block < held.size() && (held[block] >> group & 1) != 0;
  };
  // Group 0 is needed for every block, so its first gap limits the prefix.
  const uint32_t begin = std::max(cached, std::min(kv_blocks, most));
  uint32_t end = begin;
  while (end < most && holds(end, 0)) ++end;
  // A hit also needs the state and the sliding windows at its end. Stores have those only at some
  // places, so go back to the last end that has them all.
  for (; end > cached; --end) {
    bool complete = !layout.has_states() || holds(end - 1, layout.state_group());
    for (uint32_t group = 1; complete && group < layout.group_count(); ++group) {
      const uint32_t first = std::max(begin, FirstBlockFor(layout, group, end));
      for (uint32_t block = end; complete && block > first; --block) {
        complete = holds(block - 1, group);
      }
    }
    if (complete) break;
  }
  return end;
}

StoreAnswers::Candidate StoreAnswers::CandidateOf(size_t store, uint32_t cached) const {
  const std::optional<std::vector<uint8_t>>& held = held_[store];
  if (!held.has_value()) return {store, cached};
  const uint32_t end = StoredPrefixEnd(prices_.layout(), *held, cached, max_blocks_, kv_blocks_);
  if (end <= cached) return {store, cached};
  const double patience_us = prices_.PatienceUs(store, cached, end) + extra_wait_us_;
  const double load_us = prices_.LoadUs(store, std::clamp(kv_blocks_, cached, end), end);
  // Some loads are worth a try even if they look slower than computing: for a choice that returns
  // from a turn, with a speed that was measured long ago, and within a grace period. They get a
  // nominal gain of 1 us, which cannot outbid a store that really saves time.
  const bool tries = extra_wait_us_ > 0 || prices_.IsSpeedOld(store);
  const double least_gain_us = tries ? 1.0 : std::min(1.0, patience_us - load_us);
  return {store, end, patience_us,
          std::max(least_gain_us, prices_.PatienceUs(cached, end) + extra_wait_us_ - load_us)};
}

StoreAnswers::Candidate StoreAnswers::Best(uint32_t cached) const {
  Candidate best;
  for (size_t store = 0; store < held_.size(); ++store) {
    const Candidate candidate = CandidateOf(store, cached);
    if (candidate.gain_us > best.gain_us) best = candidate;
  }
  return best;
}

uint32_t StoreAnswers::EndOfHole(uint32_t cached) const {
  const KvLayout& layout = prices_.layout();
  const uint32_t all_groups = (1u << layout.group_count()) - 1;
  uint32_t first = 0;
  for (size_t store = 0; store < held_.size(); ++store) {
    const std::optional<std::vector<uint8_t>>& answer = held_[store];
    if (!answer.has_value()) continue;
    const std::vector<uint8_t>& held = *answer;
    // The choice must ask again after the hole, so loading has to gain more than that lookup costs.
    const double asking_us = prices_.GraceUs(store) > 0
                                 ? 0
                                 : prices_.speed(store).latency_us + StorePrices::kWorthAskingUs;
    for (uint32_t at = cached + 1; at < held.size() && (first == 0 || at < first); ++at) {
      // Only two kinds of block are worth pricing: the first of a stretch that the store has in
      // group 0, and one that it has with all its sliding windows.
      const bool begins = (held[at] & 1) != 0 && ((held[at - 1] & 1) == 0 || at == cached + 1);
      const bool has_windows = all_groups > 1 && (held[at] & all_groups) == all_groups;
      if (!begins && !has_windows) continue;
      const Candidate candidate = CandidateOf(store, at);
      if (candidate.gain_us > asking_us) first = at;
      // Skip the blocks that this candidate has covered.
      at = std::max(at + 1, candidate.end) - 1;
    }
  }
  return first;
}

uint32_t StoreAnswers::EndOfKv(uint32_t cached) const {
  const uint32_t begin = std::max(cached, kv_blocks_);
  uint32_t longest = begin;
  for (const std::optional<std::vector<uint8_t>>& held : held_) {
    if (!held.has_value()) continue;
    uint32_t end = begin;
    while (end < held->size() && ((*held)[end] & 1) != 0) ++end;
    longest = std::max(longest, end);
  }
  return longest;
}

void StoreAnswers::Strike(size_t store, uint32_t begin, uint32_t end, uint8_t groups) {
  std::optional<std::vector<uint8_t>>& held = held_[store];
  if (!held.has_value()) return;
  for (size_t block = begin; block < std::min<size_t>(end, held->size()); ++block) {
    (*held)[block] &= static_cast<uint8_t>(~groups);
  }
}

void StoreAnswers::Skip(size_t store, StoreSkip why) {
  StoreSkip& skip = skips_[static_cast<size_t>(prices_.kind(store))];
  skip = ReportedSkip(skip, why);
}

}  // namespace kvasir
