// The part of CUDA's headers that Kvasir's kernels use, so that clang needs no toolkit.
#ifndef KVASIR_GPU_KERNELS_PRELUDE_H_
#define KVASIR_GPU_KERNELS_PRELUDE_H_
#ifdef __CUDA__

// Each kernel becomes a module of its own (gpu/ptx.h), so it must not call any function.
#define __device__ __attribute__((device, always_inline))
#define __global__ __attribute__((global))
#define __shared__ __attribute__((shared))
#define __launch_bounds__(...) __attribute__((launch_bounds(__VA_ARGS__)))

#include <__clang_cuda_builtin_vars.h>

#include <cstddef>
#include <cstdint>

#include "gpu/emulator/vector_types.h"

// Clang's wrapper of <new> refers to these. No kernel calls them.
extern "C" __device__ void* malloc(size_t size);
extern "C" __device__ void free(void* memory);

namespace kvasir::gpu {

__device__ inline void __syncwarp() { __nvvm_bar_warp_sync(~0u); }

template <typename T>
__device__ inline T __shfl_sync(uint32_t mask, T value, uint32_t lane) {
  const int got = __nvvm_shfl_sync_idx_i32(mask, __builtin_bit_cast(int, value), lane, 31);
  return __builtin_bit_cast(T, got);
}
template <typename T>
__device__ inline T __shfl_xor_sync(uint32_t mask, T value, uint32_t lanes) {
  const int got = __nvvm_shfl_sync_bfly_i32(mask, __builtin_bit_cast(int, value), lanes, 31);
  return __builtin_bit_cast(T, got);
}

// REQUIRES: the selector's four nibbles are below 8.
__device__ inline uint32_t __byte_perm(uint32_t low, uint32_t high, uint32_t selector) {
  return __nvvm_prmt(low, high, selector);
}

__device__ inline uint32_t atomicAdd(uint32_t* word, uint32_t value) {
  return __nvvm_atom_add_gen_i(reinterpret_cast<int*>(word), value);
}
__device__ inline void atomicMax(int32_t* word, int32_t value) {
  __nvvm_atom_max_gen_i(word, value);
}
__device__ inline void atomicAnd(uint32_t* word, uint32_t value) {
  __nvvm_atom_and_gen_i(reinterpret_cast<int*>(word), value);
}
__device__ inline void atomicOr(uint32_t* word, uint32_t value) {
  __nvvm_atom_or_gen_i(reinterpret_cast<int*>(word), value);
}

__device__ inline float fmaf(float a, float b, float c) { return __builtin_fmaf(a, b, c); }
__device__ inline float sqrtf(float x) { return __nvvm_sqrt_rn_f(x); }
__device__ inline float fabsf(float x) { return __builtin_fabsf(x); }
__device__ inline float fmaxf(float a, float b) { return __builtin_fmaxf(a, b); }
__device__ inline float fminf(float a, float b) { return __builtin_fminf(a, b); }

}  // namespace kvasir::gpu

#endif  // __CUDA__
#endif  // KVASIR_GPU_KERNELS_PRELUDE_H_
