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
  KvType k_type;
};

// Copies one group's share of `lines` arrays that have a T for each of 16 tokens.
template <typename T>
void CopyQuarters(const std::byte* from, size_t from_quarter, size_t lines, std::byte* to,
                  size_t to_quarter) {
  constexpr size_t kBytes = kGroupTokens * sizeof(T);
#pragma GCC unroll 8
  for (size_t line = 0; line < lines; ++line) {
    std::memcpy(to + (line * kUnitGroups + to_quarter) * kBytes,
                from + (line * kUnitGroups + from_quarter) * kBytes, kBytes);
  }
}

void WidenKeys(const StoredGroup& from, uint32_t dim, std::byte* unit, size_t quarter) {
  float numbers[2 * kMaxHeadDim];  // Scales, then minimums.
  ActiveRowOps().float_from_half(
      reinterpret_cast<const uint16_t*>(from.k + ValueBytes(KvType::kInt4, dim)), numbers,
      size_t{2} * dim);
  for (size_t token = 0; token < kGroupTokens; ++token) {
    const std::byte* const codes = from.k + (from.quarter * kGroupTokens + token) * 4;
    float key[kMaxHeadDim];
    for (uint32_t c = 0; c < dim; ++c) {
      const int code = std::to_integer<int>(codes[c / 8 * 64 + c % 4] >> (c & 4)) & 15;
      key[c] = static_cast<float>(code) * numbers[c] + numbers[dim + c];
    }
    WriteK(KvType::kF16, {key, dim}, unit, static_cast<uint32_t>(quarter * kGroupTokens + token));
  }
}

void GatherKeys(const StoredGroup& from, uint32_t dim, std::byte* unit, size_t quarter) {
  if (from.k_type == KvType::kInt4) return WidenKeys(from, dim, unit, quarter);
  if (from.k_type == KvType::kF16)
    return CopyQuarters<uint16_t>(from.k, from.quarter, dim, unit, quarter);
  const size_t scales = ValueBytes(KvType::kInt8, dim);
  CopyQuarters<uint32_t>(from.k, from.quarter, dim / 4, unit, quarter);
  CopyQuarters<uint16_t>(from.k + scales, from.quarter, ScaleGroups(dim), unit + scales, quarter);
}

// REQUIRES: the quarters of a unit are filled in order.
void GatherValues(const StoredGroup& from, KvType type, uint32_t dim, std::byte* unit,
                  size_t quarter) {
  const size_t values = ValueBytes(type, dim);
  const size_t scale_lines = (VUnitBytes(type, dim) - values) / (kUnitTokens * sizeof(uint16_t));
  CopyQuarters<uint16_t>(from.v + values, from.quarter, scale_lines, unit + values, quarter);
  if (type != KvType::kInt4) {
    const size_t bytes = values / kUnitGroups;
    std::memcpy(unit + quarter * bytes, from.v + from.quarter * bytes, bytes);
    return;
  }
  // Two groups share their bytes.
  const size_t bytes = values / 2;
  for (size_t at = 0; at < bytes; at += sizeof(uint64_t)) {
    std::byte* const to = unit + quarter / 2 * bytes + at;
    uint64_t codes = 0;
    uint64_t both = 0;
    std::memcpy(&codes, from.v + from.quarter / 2 * bytes + at, sizeof(codes));
    if (quarter % 2 != 0) std::memcpy(&both, to, sizeof(both));
    both |= (codes >> (from.quarter % 2 * 4) & 0x0F0F0F0F0F0F0F0F) << (quarter % 2 * 4);
    std::memcpy(to, &both, sizeof(both));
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
          group % kUnitGroups, staged ? KvType::kF16 : tile.k_type};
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
  for (uint32_t i = 0; i <= row.position / kGroupTokens; ++i) {
    const StoredGroup from = FindGroup(tile, tile.chosen.groups[chunk * kChunkGroups + i]);
    const size_t unit = i / kUnitGroups;
    GatherKeys(from, dim, block + unit * k_bytes, i % kUnitGroups);
    GatherValues(from, tile.v_type, dim, block + dense.v_offset + unit * v_bytes, i % kUnitGroups);
  }
  return AttendChunk(dense, 0, state);
}

}  // namespace kvasir
