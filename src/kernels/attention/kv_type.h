// KvType: how precisely keys and values are stored, and the sizes that attention works with.
//
// The kernels of the CPU and of the GPU both include this file. stored_kv.h describes the bytes.
#ifndef KVASIR_KERNELS_ATTENTION_KV_TYPE_H_
#define KVASIR_KERNELS_ATTENTION_KV_TYPE_H_

#include <cstdint>

namespace kvasir {

enum class KvType : uint8_t { kF16, kInt8, kInt4, kR8 };
inline constexpr KvType kAllKvTypes[] = {KvType::kF16, KvType::kInt8, KvType::kInt4, KvType::kR8};
// K and V may have any two of these. r8 has its own arithmetic for both.
inline constexpr KvType kMixableKvTypes[] = {KvType::kF16, KvType::kInt8, KvType::kInt4};

inline constexpr uint32_t kUnitTokens = 16;
inline constexpr uint32_t kChunkTokens = 256;  // Attention works on chunks at absolute positions.
inline constexpr uint32_t kMaxHeadDim = 576;
inline constexpr uint32_t kMaxGpuHeadDim = 512;
inline constexpr uint32_t kScaleGroup = 64;  // Channels that share a token's scale.

inline constexpr uint32_t ScaleGroups(uint32_t head_dim) {
  return (head_dim + kScaleGroup - 1) / kScaleGroup;
}
// A K unit of this type is quantized when its 16 tokens are there.
inline constexpr bool IsStaged(KvType k_type) { return k_type == KvType::kInt4; }

// Whether callers must spread K of this type and its queries, or V of this type (head_spread.h).
// The writers in stored_kv.h do not spread. Large channels of int4 K have scales of their own, and
// spreading would only take that away.
inline constexpr bool SpreadsK(KvType k_type) {
  return k_type == KvType::kInt8 || k_type == KvType::kR8;
}
inline constexpr bool SpreadsV(KvType v_type) { return v_type != KvType::kF16; }

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ATTENTION_KV_TYPE_H_
