#include "kernels/attention/sparse.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cstring>

#include "base/check.h"
#include "kernels/attention/table.h"
#include "kernels/rows/table.h"

namespace kvasir {
namespace {

constexpr size_t kUnitGroups = kUnitTokens / kGroupTokens;
constexpr uint32_t kChunkGroups = kChunkTokens / kGroupTokens;

struct StoredGroup {
  const std::byte* k;  // Its units,
  const std::byte* v;
  size_t quarter;  // and its place in them.
  bool staged;     // Its keys are still f16.
};

using UnitGroups = std::array<StoredGroup, kUnitGroups>;

// Fills `lines` arrays that have a T for each of 16 tokens, from `offset` on. Reading the four units
// side by side keeps more loads under way.
template <typename T>
void JoinQuarters(const UnitGroups& groups, const std::byte* StoredGroup::*unit, size_t offset,
                  size_t lines, std::byte* to) {
  constexpr size_t kBytes = kGroupTokens * sizeof(T);
  constexpr size_t kLineBytes = kUnitGroups * kBytes;
  std::array<const std::byte*, kUnitGroups> from{};
  for (size_t i = 0; i < kUnitGroups; ++i) from[i] = groups[i].*unit + groups[i].quarter * kBytes;
#pragma GCC unroll 4
  for (size_t at = offset; at < offset + lines * kLineBytes; at += kLineBytes) {
    T line[kUnitTokens];
    for (size_t i = 0; i < kUnitGroups; ++i)
      std::memcpy(line + i * kGroupTokens, from[i] + at, kBytes);
    std::memcpy(to + at, line, kLineBytes);
  }
}

// Writes a group's int4 keys as f16, [dim][4].
void WidenKeys(const StoredGroup& from, size_t dim, uint16_t* halves) {
  using Codes = int32_t __attribute__((vector_size(16)));  // Eight channels of each token.
  using Channel = float __attribute__((vector_size(16)));
  float numbers[2 * kMaxHeadDim];  // Scales, then minimums.
  ActiveRowOps().float_from_half(
      reinterpret_cast<const uint16_t*>(from.k +
                                        ValueBytes(KvType::kInt4, static_cast<uint32_t>(dim))),
      numbers, 2 * dim);
  Channel keys[kMaxHeadDim];
  for (size_t c = 0; c < dim; c += 8) {
    Codes codes;
    std::memcpy(&codes, from.k + (c / 8 * kUnitGroups + from.quarter) * sizeof(codes),
                sizeof(codes));
#pragma GCC unroll 8
    for (size_t i = 0; i < 8; ++i) {
      const Channel code = __builtin_convertvector(codes >> (i % 4 * 8 + (i & 4)) & 15, Channel);
      keys[c + i] = code * numbers[c + i] + numbers[dim + c + i];
    }
  }
  ActiveRowOps().half_from_float(reinterpret_cast<const float*>(keys), halves, dim * kGroupTokens);
}

void GatherKeys(const UnitGroups& groups, KvType type, uint32_t dim, std::byte* unit) {
  if (type == KvType::kF16) return JoinQuarters<uint16_t>(groups, &StoredGroup::k, 0, dim, unit);
  if (type == KvType::kInt8) {
    JoinQuarters<uint32_t>(groups, &StoredGroup::k, 0, dim / 4, unit);
    return JoinQuarters<uint16_t>(groups, &StoredGroup::k, ValueBytes(type, dim), ScaleGroups(dim),
                                  unit);
  }
  constexpr size_t kBytes = kGroupTokens * sizeof(uint16_t);
  for (size_t i = 0; i < kUnitGroups; ++i) {
    const StoredGroup& group = groups[i];
    uint16_t widened[kMaxHeadDim * kGroupTokens];
    if (!group.staged) WidenKeys(group, dim, widened);
    const std::byte* const from =
        group.staged ? group.k + group.quarter * kBytes : reinterpret_cast<std::byte*>(widened);
    const size_t stride = group.staged ? kUnitGroups * kBytes : kBytes;
#pragma GCC unroll 8
    for (size_t c = 0; c < dim; ++c)
      std::memcpy(unit + (c * kUnitGroups + i) * kBytes, from + c * stride, kBytes);
  }
}

// Two groups of int4 values share their bytes.
void JoinNibbles(const StoredGroup& low, const StoredGroup& high, size_t bytes,
                 std::byte* __restrict to) {
  for (size_t at = 0; at < bytes; at += sizeof(uint64_t)) {
    const auto nibbles = [&](const StoredGroup& group) {
      uint64_t codes = 0;
      std::memcpy(&codes, group.v + group.quarter / 2 * bytes + at, sizeof(codes));
      return codes >> (group.quarter % 2 * 4) & 0x0F0F0F0F0F0F0F0F;
    };
    const uint64_t both = nibbles(low) | nibbles(high) << 4;
    std::memcpy(to + at, &both, sizeof(both));
  }
}

void GatherValues(const UnitGroups& groups, KvType type, uint32_t dim, std::byte* unit) {
  const size_t values = ValueBytes(type, dim);
  const size_t scale_lines = (VUnitBytes(type, dim) - values) / (kUnitTokens * sizeof(uint16_t));
  JoinQuarters<uint16_t>(groups, &StoredGroup::v, values, scale_lines, unit);
  if (type == KvType::kInt4) {
    JoinNibbles(groups[0], groups[1], values / 2, unit);
    return JoinNibbles(groups[2], groups[3], values / 2, unit + values / 2);
  }
  const size_t bytes = values / kUnitGroups;
  for (size_t i = 0; i < kUnitGroups; ++i) {
    std::memcpy(unit + i * bytes, groups[i].v + groups[i].quarter * bytes, bytes);
  }
}

StoredGroup FindGroup(const AttentionTile& tile, uint32_t group) {
  const uint32_t position = group * kGroupTokens;
  const std::byte* const block = tile.rows[0].blocks[position / tile.block_tokens];
  const size_t unit = position % tile.block_tokens / kUnitTokens;
  const bool staged = IsStaged(tile.k_type) && position / kUnitTokens == tile.chosen.own_unit;
  return {staged ? tile.own_k[0]
                 : block + tile.k_offset + unit * KUnitBytes(tile.k_type, tile.head_dim),
          block + tile.v_offset + unit * VUnitBytes(tile.v_type, tile.head_dim),
          group % kUnitGroups, staged};
}

}  // namespace

void WriteIndexKey(std::span<const float> key, std::byte* to) {
  ActiveRowOps().half_from_float(key.data(), reinterpret_cast<uint16_t*>(to), key.size());
}

void ScoreGroups(std::span<const float> queries, uint32_t dim,
                 std::span<const std::byte* const> keys, float* scores) {
  KV_CHECK_EQ(dim % 16, 0u);
  ActiveAttention().index_scores(queries.data(), static_cast<int>(queries.size() / dim),
                                 static_cast<int>(dim), keys.data(), static_cast<int>(keys.size()),
                                 scores);
}

// Floats that are not negative sort like their bits. Histograms find those of the lowest chosen score,
// from the highest bits down.
void ChooseGroups(std::span<const float> scores, std::span<uint32_t> chosen) {
  KV_CHECK(!chosen.empty() && chosen.size() <= scores.size());
  constexpr uint32_t kDigitBits = 11;
  uint32_t lowest = 0;
  size_t ties = chosen.size();  // How many of the chosen scores begin with the digits of `lowest`.
  for (const uint32_t shift : {2 * kDigitBits, kDigitBits, 0u}) {
    std::array<uint32_t, 1 << kDigitBits> counts{};
    for (const float score : scores) {
      const uint32_t digit = (std::bit_cast<uint32_t>(score) ^ lowest) >> shift;
      if (digit < counts.size()) ++counts[digit];
    }
    uint32_t digit = counts.size() - 1;
    while (counts[digit] < ties) ties -= counts[digit--];
    lowest |= digit << shift;
  }
  for (uint32_t group = 0, count = 0; count < chosen.size(); ++group) {
    const auto bits = std::bit_cast<uint32_t>(scores[group]);
    if (bits == lowest) {
      if (ties == 0) continue;
      --ties;
    }
    chosen[count] = group;
    count += bits >= lowest ? 1 : 0;
  }
}

size_t GatherScratchBytes(uint32_t head_dim) {
  return size_t{2} * kChunkTokens * head_dim * sizeof(uint16_t);
}

uint32_t AttendChosenChunk(const AttentionTile& tile, uint32_t chunk, const AttentionState& state) {
  KV_CHECK(tile.row_count == 1 && tile.window == 0 && tile.latent_dim == 0);
  const uint32_t dim = tile.head_dim;
  std::byte* const block = tile.chosen.scratch;
  AttentionRow row;
  row.position = std::min(tile.rows[0].position - chunk * kChunkTokens, kChunkTokens - 1);
  row.blocks = &block;
  AttentionTile dense = tile;
  dense.chosen = {};
  dense.rows = &row;
  dense.block_tokens = kChunkTokens;
  dense.k_offset = 0;
  dense.v_offset = GatherScratchBytes(dim) / 2;
  if (IsStaged(tile.k_type)) dense.k_type = KvType::kF16;
  const size_t k_bytes = KUnitBytes(dense.k_type, dim);
  const size_t v_bytes = VUnitBytes(dense.v_type, dim);
  const uint32_t* const chosen = tile.chosen.groups + size_t{chunk} * kChunkGroups;
  const size_t last = row.position / kGroupTokens;
  for (size_t unit = 0; unit <= last / kUnitGroups; ++unit) {
    UnitGroups groups{};
    for (size_t i = 0; i < kUnitGroups; ++i) {
      groups[i] = FindGroup(tile, chosen[std::min(unit * kUnitGroups + i, last)]);
    }
    GatherKeys(groups, tile.k_type, dim, block + unit * k_bytes);
    GatherValues(groups, tile.v_type, dim, block + dense.v_offset + unit * v_bytes);
  }
  return AttendChunk(dense, 0, state);
}

}  // namespace kvasir
