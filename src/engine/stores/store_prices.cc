#include "engine/stores/store_prices.h"

#include <algorithm>

#include "engine/stores/store_commands.h"

namespace kvasir {

uint32_t FirstBlockFor(const KvLayout& layout, uint32_t group, uint32_t end) {
  return layout.FirstNeeded(group, std::max(end * layout.block_tokens, 1u) - 1);
}

StorePrices::StorePrices(std::span<const BlockStore::Kind> kinds, TimeUs extra_wait_us,
                         const KvLayout& layout, const StepCost& cost)
    : kinds_(kinds.begin(), kinds.end()),
      extra_wait_us_(static_cast<double>(extra_wait_us)),
      layout_(layout),
      cost_(cost),
      speeds_(kinds.size()),
      answers_(kinds.size()),
      loads_(kinds.size()) {
  for (const BlockStore::Kind kind : kinds) has_grace_.push_back(kind != BlockStore::Kind::kRemote);
}

double StorePrices::ComputeUs(uint32_t begin, uint32_t end) const {
  const uint32_t block_tokens = layout_.block_tokens;
  return cost_.MicrosecondsFor(cost_.Work((end - begin) * block_tokens, begin * block_tokens));
}

double StorePrices::LoadUs(size_t store, uint32_t begin, uint32_t end) const {
  uint64_t bytes = layout_.state_slot_bytes();
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    const uint32_t first = std::max(begin, FirstBlockFor(layout_, group, end));
    bytes += (end - first) * uint64_t{layout_.block_bytes(group)};
  }
  return speeds_[store].latency_us + speeds_[store].us_per_byte * static_cast<double>(bytes);
}

double StorePrices::PatienceUs(uint32_t begin, uint32_t end) const {
  return ComputeUs(begin, end) + extra_wait_us_;
}

double StorePrices::PatienceUs(size_t store, uint32_t begin, uint32_t end) const {
  return PatienceUs(begin, end) + static_cast<double>(GraceUs(store));
}

bool StorePrices::IsWorthAsking(uint32_t begin, uint32_t end) const {
  for (size_t store = 0; store < store_count(); ++store) {
    if (PatienceUs(store, begin, end) >= kWorthAskingUs) return true;
  }
  return false;
}

// One stall must not rule out a store that was fast before. All transfers that were in flight
// during it are slow, so they count as the same stall.
bool StorePrices::Measurements::ExcuseStall(TimeUs elapsed_us, TimeUs now) {
  if (last_at == kNever) return false;
  stalled_at = std::min(stalled_at, now);
  return now - elapsed_us < stalled_at;
}

void StorePrices::Measurements::Add(double value, TimeUs elapsed_us, TimeUs now, double* average) {
  constexpr double kStallFactor = 10;
  if (value > kStallFactor * *average) {
    const bool is_excused = ExcuseStall(elapsed_us, now);
    if (is_excused) return;
  }
  // After a long time without measurements, a better value replaces the average. That would
  // otherwise take many loads to forget a slow spell.
  if (IsOld(now)) *average = std::min(*average, value);
  Average(average, value);
  last_at = now;
  stalled_at = kNever;
}

void StorePrices::HalveSpeed(size_t store, TimeUs elapsed_us) {
  const bool is_excused = loads_[store].ExcuseStall(elapsed_us, now_);
  if (is_excused) return;
  speeds_[store].us_per_byte *= 2;
  loads_[store].last_at = now_;
}

void StorePrices::MeasureAnswer(size_t store, TimeUs elapsed_us) {
  answers_[store].Add(static_cast<double>(elapsed_us), elapsed_us, now_,
                      &speeds_[store].latency_us);
}

void StorePrices::MeasureLoad(size_t store, uint64_t bytes, TimeUs elapsed_us) {
  StoreSpeed& speed = speeds_[store];
  const double moving_us = static_cast<double>(elapsed_us) - speed.latency_us;
  loads_[store].Add(std::max(1e-5, moving_us / static_cast<double>(bytes)), elapsed_us, now_,
                    &speed.us_per_byte);
}

}  // namespace kvasir
