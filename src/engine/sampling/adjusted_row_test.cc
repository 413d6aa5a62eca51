#include "engine/sampling/adjusted_row.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <numeric>
#include <vector>

#include "base/rng.h"
#include "engine/sampling/sampler.h"

namespace kvasir {
namespace {

// Changes some values of `row` and of `plain` alike, and perhaps masks both.
void ChangeAlike(Rng& rng, AdjustedRow& row, std::vector<float>& plain) {
  for (uint64_t changes = rng.Below(20); changes > 0; --changes) {
    const size_t id = rng.Below(plain.size());
    const float change = rng.Below(8) == 0 ? -INFINITY : static_cast<float>(rng.Between(-9, 9));
    row.Change(TokenId{static_cast<int32_t>(id)}) += change;
    plain[id] += change;
  }
  if (rng.Below(2) == 0) return;
  // It may end before the row does. Runs of words allow nothing, everything or some tokens.
  std::vector<uint64_t> mask(1 + rng.Below(plain.size() / 64 + 1));
  uint64_t kind = 0;
  for (size_t word = 0; word < mask.size(); ++word) {
    if (word % 12 == 0) kind = rng.Below(3);
    mask[word] = kind == 2 ? rng.Next() : 0 - kind;
  }
  row.Mask(mask);
  for (size_t id = 0; id < plain.size(); ++id) {
    if (id / 64 >= mask.size() || (mask[id / 64] >> (id % 64) & 1) == 0) plain[id] = -INFINITY;
  }
}

TEST(AdjustedRow, SearchesGiveWhatSortingAChangedCopyGives) {
  for (const uint64_t seed : TestSeeds(/*count=*/40)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const auto size = static_cast<uint32_t>(rng.Between(1, 6000));
    AdjustedRow row(size);
    for (int use = 0; use < 3; ++use) {
      std::vector<float> raw(size);
      std::vector<float> maxima(LogitsBlocks(size));
      for (float& logit : raw) logit = std::round(3.0f * rng.Normal());  // With many ties.
      SummarizeBlocks(raw, maxima, {});
      if (rng.Below(2) == 0) maxima.clear();
      std::vector<float> plain = raw;
      row.Reset({raw, maxima, {}});
      ChangeAlike(rng, row, plain);

      std::vector<uint32_t> want(size);
      std::iota(want.begin(), want.end(), 0u);
      std::stable_sort(want.begin(), want.end(),
                       [&](uint32_t a, uint32_t b) { return plain[a] > plain[b]; });
      EXPECT_EQ(row.ArgMax(), want[0]);
      for (const uint32_t count : {1u, 3u, 64u, 7000u}) {
        std::vector<uint32_t> scratch(size);
        std::vector<uint32_t> got(size);
        got.resize(row.TopK(count, scratch, got));
        ASSERT_EQ(got, std::vector(want.begin(), want.begin() + std::min(count, size)));
      }
      for (uint32_t id = 0; id < size; ++id) ASSERT_EQ(row.value(id), plain[id]) << id;
    }
  }
}

TEST(AdjustedRow, PenaltiesCopyOnlyTheBlocksThatTheyTouch) {
  constexpr uint32_t kVocab = 262'144;
  SamplingOptions options;
  options.presence_penalty = 1.0f;
  Sampler sampler(options, kVocab, /*max_tokens=*/64);
  for (const int32_t id : {7, 8, 600, 200'000}) sampler.NoteGenerated(TokenId{id});
  std::vector<float> logits(kVocab);
  logits[600] = 2.0f;
  logits[100'000] = 1.5f;
  SamplerScratch scratch(kVocab);
  EXPECT_EQ(sampler.Sample(logits, /*position=*/4, scratch), TokenId{100'000});
  EXPECT_EQ(scratch.adjusted.copied_blocks(), 3u);
}

}  // namespace
}  // namespace kvasir
