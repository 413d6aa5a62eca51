#include "kv/tails.h"

#include <gtest/gtest.h>

#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/rng.h"
#include "kernels/attention/stored_kv.h"

namespace kvasir {
namespace {

// Writes the same first rows into every block that it is given.
void WriteRows(const KvLayout& layout, uint32_t rows, std::vector<std::byte>& block) {
  const KvGroup& group = layout.groups[0];
  Rng rng(1);
  const auto values = [&](uint32_t count) {
    std::vector<float> row(count);
    for (float& value : row) value = static_cast<float>(rng.Below(200)) - 100.0f;
    return row;
  };
  for (uint32_t slot = 0; slot < group.layers.size(); ++slot) {
    for (uint32_t head = 0; head < group.kv_heads; ++head) {
      for (uint32_t row = 0; row < rows; ++row) {
        WriteK(layout.types.k, values(group.head_dim), &block[layout.k_offset(0, slot, head)], row);
        if (group.latent) continue;
        WriteV(layout.types.v, values(group.value_channels()),
               &block[layout.v_offset(0, slot, head)], row);
      }
    }
  }
}

void ExpectTailsOfFreshBlocks(const KvLayout& layout) {
  ASSERT_TRUE(layout.Validate().ok());
  Rng rng(2);
  for (uint32_t rows = 1; rows < kUnitTokens; ++rows) {
    std::vector<std::byte> fresh(layout.block_bytes(0));
    std::vector<std::byte> used(fresh.size());
    for (std::byte& byte : used) byte = static_cast<std::byte>(rng.Below(256));
    WriteRows(layout, rows, fresh);
    WriteRows(layout, rows, used);
    ZeroUnusedRows(layout, 0, rows, used);
    EXPECT_TRUE(used == fresh) << KvTypesName(layout.types) << ", rows: " << rows;
  }
}

TEST(Tails, ARecycledBlockGivesTheBytesOfAFreshOne) {
  for (const char* types : {"f16", "int8", "r8", "k=int8,v=int4", "k=f16,v=int8"}) {
    ExpectTailsOfFreshBlocks({16, ParseKvTypes(types).value(), {{{0, 1, 2}, 1, 80, 0, 32}}});
    ExpectTailsOfFreshBlocks({16, ParseKvTypes(types).value(), {{{0}, 3, 16}}});
  }
  ExpectTailsOfFreshBlocks({16, {}, {{{0, 1}, 1, 96, 0, 64, /*latent=*/true}}});
}

TEST(Tails, ATailEndsBeforeAnImageAndIsNeverFull) {
  const std::vector<TokenId> tokens(40);
  const std::vector<KvMark> marks = {{.offset = 21, .name = {}}};
  const KvPrompt prompt = {.root = {}, .tokens = tokens, .names = {}, .marks = marks};
  EXPECT_EQ(TailTokens(prompt, 0, 40).size(), 15u);
  EXPECT_EQ(TailTokens(prompt, 1, 40).size(), 5u);
  EXPECT_EQ(TailTokens(prompt, 2, 40).size(), 8u);
  EXPECT_EQ(TailTokens(prompt, 2, 32).size(), 0u);
}

}  // namespace
}  // namespace kvasir
