#include "kernels/attention/sparse.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <numeric>
#include <vector>

#include "base/rng.h"
#include "kernels/rows/row_ops.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

std::vector<float> NormalFloats(size_t count, Rng& rng) {
  std::vector<float> values(count);
  for (float& value : values) value = rng.Normal();
  return values;
}

TEST(SparseAttention, TheBestGroupsAreChosenAndTheEarlierOnesAmongEquals) {
  Rng rng(1);
  for (int round = 0; round < 200; ++round) {
    std::vector<float> scores = NormalFloats(1 + rng.Below(300), rng);
    // Half are 0. In every second round the others differ only in their last bits.
    for (float& score : scores) score = score < 0 ? 0 : round % 2 == 0 ? score : 1 + score * 1e-6f;
    std::vector<uint32_t> expected(scores.size());
    std::iota(expected.begin(), expected.end(), 0u);
    std::stable_sort(expected.begin(), expected.end(),
                     [&](uint32_t a, uint32_t b) { return scores[a] > scores[b]; });
    expected.resize(1 + rng.Below(scores.size()));
    std::sort(expected.begin(), expected.end());
    std::vector<uint32_t> chosen(expected.size());
    ChooseGroups(scores, chosen);
    ASSERT_EQ(chosen, expected) << round;
  }
}

TEST(SparseAttention, ScoresFollowTheirDefinitionWithTheSameBitsOnEveryInstructionSet) {
  constexpr size_t kDim = 48;
  constexpr size_t kKeys = 37;
  Rng rng(2);
  const std::vector<float> queries = NormalFloats(3 * kDim, rng);
  std::vector<uint16_t> halves(kKeys * kDim);
  WriteIndexKey(NormalFloats(halves.size(), rng), reinterpret_cast<std::byte*>(halves.data()));
  std::vector<const std::byte*> keys;
  for (size_t i = 0; i < kKeys; ++i)
    keys.push_back(reinterpret_cast<std::byte*>(&halves[i * kDim]));
  std::vector<float> scores(kKeys);
  ScoreGroups(queries, kDim, keys, scores.data());
  const Isa before = ActiveIsa();
  for (size_t i = 0; i < kKeys; ++i) {
    double expected = 0;
    for (size_t at = 0; at < queries.size(); at += kDim) {
      double sum = 0;
      for (size_t c = 0; c < kDim; ++c)
        sum += queries[at + c] * FloatFromHalf(halves[i * kDim + c]);
      expected += std::max(sum, 0.0);
    }
    EXPECT_NEAR(scores[i], expected, 1e-4);
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      float alone = 0;
      ScoreGroups(queries, kDim, {&keys[i], 1}, &alone);
      EXPECT_EQ(alone, scores[i]) << IsaName(isa);
    }
  }
  SetActiveIsa(before);
}

// Random KV of one head, whose last token is the query's.
struct SparseSequence {
  static constexpr uint32_t kDim = 80;
  static constexpr uint32_t kTokens = 618;
  static constexpr uint32_t kOwnUnit = kTokens / kUnitTokens;
  struct alignas(64) Block {
    std::byte k[kDim * 32], v[kDim * 32], staged[kDim * 32];
  };

  SparseSequence(KvType k, KvType v, Rng& rng) : k_type(k), v_type(v) {
    for (Block& block : blocks) {
      for (uint32_t place = 0; place < kUnitTokens; ++place) {
        WriteK(IsStaged(k) ? KvType::kF16 : k, NormalFloats(kDim, rng),
               IsStaged(k) ? block.staged : block.k, place);
        WriteV(v, NormalFloats(kDim, rng), block.v, place);
      }
      if (IsStaged(k)) QuantizeKUnit(k, kDim, block.staged, block.k);
      addresses.push_back(reinterpret_cast<const std::byte*>(&block));
    }
  }

  std::vector<double> Expected(const float* q, const std::vector<uint32_t>& groups) const {
    std::vector<double> out(kDim);
    double total = 0;
    for (uint32_t t = 0; t < kTokens; ++t) {
      if (!std::binary_search(groups.begin(), groups.end(), t / kGroupTokens)) continue;
      const Block& block = blocks[t / kUnitTokens];
      const bool staged = IsStaged(k_type) && t / kUnitTokens == kOwnUnit;
      double score = 0;
      for (uint32_t c = 0; c < kDim; ++c) {
        score += q[c] * StoredK(staged ? KvType::kF16 : k_type, kDim,
                                staged ? block.staged : block.k, t % 16, c);
      }
      const double weight = std::exp(score / 8);
      total += weight;
      for (uint32_t c = 0; c < kDim; ++c)
        out[c] += weight * StoredV(v_type, kDim, block.v, t % 16, c);
    }
    for (double& value : out) value /= total;
    return out;
  }

  std::vector<float> Found(const float* q, const std::vector<uint32_t>& groups) const {
    const auto complete = static_cast<uint32_t>(groups.size() - 1);
    const AttentionRow row = {.position = complete * kGroupTokens + (kTokens - 1) % kGroupTokens,
                              .blocks = addresses.data()};
    const std::byte* const own_k = blocks.back().staged;
    std::vector<Block> gathered(GatherScratchBytes(kDim) / sizeof(Block) + 1);
    const AttentionTile tile = {
        .rows = &row,
        .q = &q,
        .row_count = 1,
        .group = 1,
        .head_dim = kDim,
        .scale = 0.125f,
        .block_tokens = kUnitTokens,
        .v_offset = sizeof(Block::k),
        .k_type = k_type,
        .v_type = v_type,
        .own_k = &own_k,
        .chosen = {groups.data(), kOwnUnit, reinterpret_cast<std::byte*>(gathered.data())}};
    alignas(64) float scratch[4 * kDim];
    std::vector<float> out(kDim);
    float* const to = out.data();
    Attend(tile, scratch, &to);
    return out;
  }

  KvType k_type, v_type;
  std::vector<Block> blocks = std::vector<Block>(kOwnUnit + 1);
  std::vector<const std::byte*> addresses;
};

TEST(SparseAttention, ARowSeesExactlyItsGroupsWithEveryTypeOfKv) {
  Rng rng(3);
  std::vector<uint32_t> groups;
  for (uint32_t group = 0; group * kGroupTokens < SparseSequence::kTokens; ++group) {
    if (group > 152 || rng.Below(3) != 0) groups.push_back(group);
  }
  const std::vector<float> q = NormalFloats(SparseSequence::kDim, rng);
  for (const KvType k : kMixableKvTypes) {
    for (const KvType v : kMixableKvTypes) {
      const SparseSequence sequence(k, v, rng);
      const std::vector<double> expected = sequence.Expected(q.data(), groups);
      const std::vector<float> found = sequence.Found(q.data(), groups);
      for (size_t c = 0; c < found.size(); ++c) {
        ASSERT_NEAR(found[c], expected[c], 3e-4) << KvTypeName(k) << " " << KvTypeName(v);
      }
    }
  }
}

}  // namespace

}  // namespace kvasir
