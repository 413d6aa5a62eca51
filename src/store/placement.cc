#include "store/placement.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cstring>
#include <numeric>
#include <span>
#include <utility>

#include "base/rng.h"

namespace kvasir {
namespace {

constexpr uint64_t kSlots = 16384;
// Larger weights are scaled down, so that their sum and their inverses fit 32 bits.
constexpr int kWeightBits = 20;

uint64_t FirstWord(const BlockHash& hash) {
  uint64_t word;  // Any eight bytes of a SHA-256 are a hash.
  std::memcpy(&word, hash.bytes.data(), sizeof(word));
  return word;
}

// Logarithms in whole numbers, because all processors and compilers must find the same owners.
constexpr int kLogBits = 24;   // One is 2^24.
constexpr int kStepBits = 10;  // The table has 2^10 steps from 1 to 2; between them it is linear.

// [i] log2(1 + i / 2^10). Squaring a number doubles its logarithm, which gives one more bit.
constexpr std::array<uint32_t, (1 << kStepBits) + 1> kLogs = [] {
  std::array<uint32_t, (1 << kStepBits) + 1> logs{};
  for (uint64_t i = 0; i < logs.size() - 1; ++i) {
    uint64_t x = ((uint64_t{1} << kStepBits) + i) << (31 - kStepBits);  // One is 2^31.
    for (int bit = 0; bit < kLogBits; ++bit) {
      x = x * x >> 31;
      logs[i] = 2 * logs[i] + static_cast<uint32_t>(x >> 32);
      x >>= x >> 32;
    }
  }
  logs.back() = 1 << kLogBits;
  return logs;
}();

// -log2(x / 2^64). If x is a random number, this is one of an exponential distribution.
uint64_t NegativeLog(uint64_t x) {
  x |= 1;
  const int zeros = std::countl_zero(x);
  const uint64_t fraction = x << zeros << 1;  // Here x = 2^k * (1 + fraction / 2^64).
  const uint64_t step = fraction >> (64 - kStepBits);
  const uint64_t rest = fraction << kStepBits >> 32;
  const uint64_t log = kLogs[step] + ((kLogs[step + 1] - kLogs[step]) * rest >> 32);
  return (static_cast<uint64_t>(zeros + 1) << kLogBits) - log;
}

}  // namespace

std::string_view PartitionerName(Partitioner partitioner) {
  constexpr std::string_view kNames[] = {"consistent", "hash", "range"};
  return kNames[static_cast<size_t>(partitioner)];
}

std::optional<Partitioner> PartitionerFromName(std::string_view name) {
  for (const Partitioner partitioner : kAllPartitioners) {
    if (name == PartitionerName(partitioner)) return partitioner;
  }
  return std::nullopt;
}

Placement::Placement(Partitioner partitioner, const std::vector<StoreMap::Node>& nodes)
    : partitioner_(partitioner) {
  std::vector<uint32_t> order(nodes.size());
  std::iota(order.begin(), order.end(), 0u);
  std::sort(order.begin(), order.end(),
            [&](uint32_t a, uint32_t b) { return nodes[a].address < nodes[b].address; });
  uint32_t divisor = 1;
  std::map<std::string_view, uint32_t> zone_numbers;
  for (const StoreMap::Node& node : nodes) {
    divisor = std::max(divisor, (node.weight_in_force() >> kWeightBits) + 1);
    const auto next_number = static_cast<uint32_t>(zone_numbers.size());
    zones_.push_back(zone_numbers.try_emplace(node.zone, next_number).first->second);
  }
  if (zone_numbers.size() == 1) zones_.clear();
  uint64_t end = 0;
  for (const uint32_t index : order) {
    const StoreMap::Node& node = nodes[index];
    if (node.weight == 0) continue;
    const uint32_t weight = std::max(1U, node.weight_in_force() / divisor);
    end += weight;
    const std::span<const char> address(node.address);
    nodes_.push_back(
        {FirstWord(DigestOf(std::as_bytes(address))), (uint64_t{1} << 32) / weight, end, index});
  }
}

// The position in `nodes_` of the first owner under `hash` and `range`.
size_t Placement::PositionInRanges(uint64_t word) const {
  // The place of the run among the names or slots, as a fraction in units of 2^-32.
  const uint64_t place = partitioner_ == Partitioner::kHash
                             ? word % kSlots * ((uint64_t{1} << 32) / kSlots)
                             : word >> 32;
  const uint64_t weight = place * nodes_.back().end >> 32;
  const auto first = std::partition_point(
      nodes_.begin(), nodes_.end(), [weight](const Node& node) { return node.end <= weight; });
  return static_cast<size_t>(first - nodes_.begin());
}

std::vector<uint32_t> Placement::Owners(const BlockHash& run, uint32_t count) const {
  const uint64_t word = FirstWord(run);
  const size_t wanted = std::min<size_t>(count, nodes_.size());
  std::vector<uint32_t> owners;
  if (wanted == 0) return owners;
  const bool has_ranges = partitioner_ != Partitioner::kConsistent;
  if (has_ranges && zones_.empty()) {
    const size_t first = PositionInRanges(word);
    for (size_t i = 0; i < wanted; ++i) owners.push_back(nodes_[(first + i) % nodes_.size()].index);
    return owners;
  }
  // Each node gets an exponential random number, divided by its weight. The smallest one belongs
  // to a node with the probability weight / sum of the weights.
  std::vector<std::pair<uint64_t, uint32_t>> scores;
  for (uint32_t i = 0; i < nodes_.size(); ++i) {
    scores.push_back({NegativeLog(Mix64(nodes_[i].hash ^ word)) * nodes_[i].inverse_weight, i});
  }
  // Scores place the copies here too. By addresses, one node would get all copies of another zone.
  if (has_ranges) scores[PositionInRanges(word)].first = 0;
  const size_t ranked = zones_.empty() ? wanted : scores.size();
  std::partial_sort(scores.begin(), scores.begin() + static_cast<ptrdiff_t>(ranked), scores.end());
  for (size_t i = 0; i < ranked; ++i) owners.push_back(nodes_[scores[i].second].index);
  SpreadOverZones(zones_, &owners);
  owners.resize(wanted);
  return owners;
}

void SpreadOverZones(std::span<const uint32_t> zones, std::vector<uint32_t>* order) {
  if (zones.empty()) return;
  std::vector<uint32_t> count_in_zone(zones.size()), rank_in_zone(zones.size());
  for (const uint32_t node : *order) rank_in_zone[node] = count_in_zone[zones[node]]++;
  std::ranges::stable_sort(*order, {}, [&](uint32_t node) { return rank_in_zone[node]; });
}

}  // namespace kvasir
