#include "kv/sizing.h"

#include <gtest/gtest.h>

#include <cstdint>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

constexpr uint64_t kKiB = 1024;
constexpr uint64_t kMiB = 1024 * kKiB;

// Blocks of 48 KiB and of 240 KiB.
KvLayout SmallGemma() {
  return {16,
          {},
          {{{5, 11, 17}, 1, 256, 0},
           {{0, 1, 2, 3, 4, 6, 7, 8, 9, 10, 12, 13, 14, 15, 16}, 1, 256, 512}}};
}

TEST(KvSizing, ALongContextTakesItsBlocksAndTheWindowsGetTheRest) {
  EXPECT_EQ(KvSequenceBytes(SmallGemma(), 32768, 512), (2049 * 48 + 65 * 240) * kKiB);
  EXPECT_EQ(KvBlockCounts(SmallGemma(), 128 * kMiB, 32768, 512),
            (std::vector<uint32_t>{2049, 136}));
  EXPECT_EQ(KvBlockCounts(SmallGemma(), 128 * kMiB, 4096, 512), (std::vector<uint32_t>{455, 455}));
}

TEST(KvSizing, GroupsAreEqualIfTheSequenceFitsSoAndNeverExceedTheMemory) {
  Rng rng(1);
  const auto below = [&](uint64_t bound) { return static_cast<uint32_t>(rng.Below(bound)); };
  int unequal = 0;
  for (int round = 0; round < 2000; ++round) {
    KvLayout layout;
    for (uint32_t group = 0, count = 1 + below(5); group < count; ++group) {
      const uint32_t window = group == 0 || below(4) == 0 ? 0 : 1 + below(700);
      layout.groups.push_back({{group}, 1 + below(4), 16 * (1 + below(8)), window});
    }
    const uint32_t tokens = 1 + below(5000);
    const uint32_t step = 1 + below(512);
    const uint64_t least = KvSequenceBytes(layout, tokens, step);
    ASSERT_GE(KvSequenceTokens(layout, least, step), tokens);
    ASSERT_LT(KvSequenceTokens(layout, least - 1, step), tokens);
    const uint64_t bytes = least + below(least);
    const std::vector<uint32_t> counts = KvBlockCounts(layout, bytes, tokens, step);
    uint64_t used = 0;
    for (uint32_t group = 0; group < layout.group_count(); ++group) {
      ASSERT_GE(counts[group], layout.HeldBlocks(group, tokens, step));
      used += counts[group] * layout.block_bytes(group);
    }
    ASSERT_LE(used, bytes);
    ASSERT_GT(used + layout.block_bytes(), bytes) << "memory is left over";
    const auto equal = static_cast<uint32_t>(bytes / layout.block_bytes());
    if (equal > layout.BlocksFor(tokens)) {
      ASSERT_EQ(counts, std::vector<uint32_t>(layout.group_count(), equal));
    } else {
      ++unequal;
    }
  }
  EXPECT_GT(unequal, 300);
  EXPECT_LT(unequal, 1700);
}

}  // namespace
}  // namespace kvasir
