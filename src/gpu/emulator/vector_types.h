// CUDA's vector types, for both forms of the kernels. Each is loaded and stored by one instruction.
#ifndef KVASIR_GPU_EMULATOR_VECTOR_TYPES_H_
#define KVASIR_GPU_EMULATOR_VECTOR_TYPES_H_

#include <cstdint>

namespace kvasir::gpu {

struct alignas(8) float2 {
  float x, y;
};
struct alignas(16) float4 {
  float x, y, z, w;
};
struct alignas(8) uint2 {
  uint32_t x, y;
};
struct alignas(16) uint4 {
  uint32_t x, y, z, w;
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_EMULATOR_VECTOR_TYPES_H_
