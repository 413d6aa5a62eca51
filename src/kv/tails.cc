#include "kv/tails.h"

#include <algorithm>
#include <functional>
#include <vector>

#include "base/check.h"
#include "kernels/attention/stored_kv.h"
#include "kv/block_hash.h"

namespace kvasir {
namespace {

// The K and V units of one head, filled with `fill`, after `rows` tokens were written to them.
std::vector<std::byte> HeadWithRows(const KvLayout& layout, uint32_t group, uint32_t rows,
                                    std::byte fill) {
  const KvGroup& shape = layout.groups[group];
  const size_t k_bytes = layout.k_unit_bytes(group);
  std::vector<std::byte> head(k_bytes + layout.v_unit_bytes(group), fill);
  const std::vector<float> k(shape.head_dim);
  const std::vector<float> v(shape.value_channels());
  for (uint32_t row = 0; row < rows; ++row) {
    WriteK(layout.types.k, k, head.data(), row);
    if (!shape.latent) WriteV(layout.types.v, v, head.data() + k_bytes, row);
  }
  return head;
}

}  // namespace

std::span<const TokenId> TailTokens(const KvPrompt& prompt, uint32_t block, size_t end) {
  const size_t begin = size_t{block} * kUnitTokens;
  const size_t count = std::min<size_t>(end - begin, kUnitTokens - 1);
  return prompt.tokens.subspan(begin, TokensBeforeMark(prompt.marks, begin, count));
}

void ZeroUnusedRows(const KvLayout& layout, uint32_t group, uint32_t rows,
                    std::span<std::byte> block) {
  KV_CHECK(layout.block_tokens == kUnitTokens && layout.groups[group].index_dim == 0);
  // Only the writers know where each type keeps a row: in the bits that do not depend on the fill.
  std::vector<std::byte> used = HeadWithRows(layout, group, rows, std::byte{0});
  const std::vector<std::byte> other = HeadWithRows(layout, group, rows, std::byte{0xFF});
  for (size_t i = 0; i < used.size(); ++i) used[i] = ~(used[i] ^ other[i]);
  const size_t heads = layout.groups[group].layers.size() * layout.groups[group].kv_heads;
  std::byte* head = block.data();
  for (size_t i = 0; i < heads; ++i) {
    head = std::transform(used.begin(), used.end(), head, head, std::bit_and<>());
  }
  std::fill(head, block.data() + block.size(), std::byte{0});
}

}  // namespace kvasir
