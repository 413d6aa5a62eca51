// Tails: the partial blocks that stores keep. A tail has the size of a full block, and the name of
// its tokens after the block before it (ChildHash). Thread: pure functions.
#ifndef KVASIR_KV_TAILS_H_
#define KVASIR_KV_TAILS_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/ids.h"
#include "kv/layout.h"
#include "kv/prefix_search.h"

namespace kvasir {

// The longest tail at the prompt's block `block` that ends within its first `end` tokens. It ends
// before a mark in the block, as partial blocks do in memory.
// REQUIRES: the block begins at `end` or earlier.
std::span<const TokenId> TailTokens(const KvPrompt& prompt, uint32_t block, size_t end);

// Zeroes all but the KV of the block's first `rows` tokens. The rest may be left from another tenant.
// REQUIRES: blocks of one unit, with neither staged keys nor index keys.
void ZeroUnusedRows(const KvLayout& layout, uint32_t group, uint32_t rows,
                    std::span<std::byte> block);

}  // namespace kvasir

#endif  // KVASIR_KV_TAILS_H_
