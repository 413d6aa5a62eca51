// How K and V lie in memory: in units of 16 tokens of one KV head, at absolute positions. Here are the
// writers of those units; attention.h reads them as they are.
//
//   f16   K [head_dim][16] (transposed: 16 tokens of a channel are one vector), V [16][head_dim].
//   int8  A symmetric scale per token and group of 64 channels: value = scale * (byte - 128).
//         K bytes [head_dim/4][16][4]: four channels of a token stand together, as the dot products
//         of four bytes want them. V bytes [4][head_dim][4]: four tokens of a channel. Then, both,
//         f16 scales [groups][16].
//   int4  value = scale * nibble + minimum. K: a scale and a minimum per channel over the whole
//         unit; bytes [head_dim/8][16][4], channels 8j..8j+3 in the low nibbles, 8j+4..8j+7 in the
//         high ones; f16 scales [head_dim], minimums [head_dim]. V: per token and group of 64;
//         bytes [2][head_dim][4], tokens likewise; f16 scales [groups][16], minimums [groups][16].
//   r8    One scale per token (kernels/attention/r8_rounding.h). K bytes as for int8. V bytes are
//         signed, [head_dim/16][4][16][4]: four tokens of a channel, in strips of 16 channels.
//         Then, both, f32 scales [16].
//
// A K unit of int4 is made from 16 tokens at once, so it is staged: its tokens are kept as an f16
// unit until all are there (docs/KV.md). Everything else is written token by token.
// Units are a multiple of 32 bytes; groups = head_dim / 64 rounded up, the last one may be
// narrower. Numerics: portable code; a unit's bytes depend on its values only. A NaN or an infinity
// makes the scale (and minimum) NaN, so that readers notice it. Thread: pure functions, but tokens
// of one int4 V unit share bytes, so only one thread at a time may write to it.
#ifndef KVASIR_KERNELS_ATTENTION_STORED_KV_H_
#define KVASIR_KERNELS_ATTENTION_STORED_KV_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "kernels/attention/kv_type.h"

namespace kvasir {

std::string_view KvTypeName(KvType type);  // "f16", "int8", "int4", "r8".

// ValueBytes is the size of a unit without scales and minimums; the others measure whole units.
// REQUIRES: head_dim a multiple of 16.
size_t ValueBytes(KvType type, uint32_t head_dim);
size_t KUnitBytes(KvType type, uint32_t head_dim);
size_t VUnitBytes(KvType type, uint32_t head_dim);

// Tokens per index key in sparse attention (sparse.h).
inline constexpr uint32_t kGroupTokens = 4;
constexpr size_t IndexKeyBytes(uint32_t dim) { return dim * sizeof(uint16_t); }

// Writes a token's K [head_dim] to place 0..15 of a unit; f16 rounds to nearest even and, beyond
// its range, to infinity. REQUIRES: !IsStaged(type); head_dim a multiple of 16, at most
// kMaxHeadDim.
void WriteK(KvType type, std::span<const float> k, std::byte* unit, uint32_t place);
void WriteV(KvType type, std::span<const float> v, std::byte* unit, uint32_t place);

// A whole K unit of a staged type from an f16 unit, all 16 tokens of which are there.
void QuantizeKUnit(KvType type, uint32_t head_dim, const std::byte* f16_unit, std::byte* unit);

// Decodes one stored value of K or V, as attention interprets it. Slow.
float StoredK(KvType type, uint32_t head_dim, const std::byte* unit, uint32_t place,
              uint32_t channel);
float StoredV(KvType type, uint32_t head_dim, const std::byte* unit, uint32_t place,
              uint32_t channel);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ATTENTION_STORED_KV_H_
