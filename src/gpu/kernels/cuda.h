// What every kernel includes. The files of this folder are CUDA C++, and are compiled twice: by
// clang to PTX, and by the host's compiler for the emulator.
//
// On x86, the second form is compiled for AVX2. So kernels must not call inline functions of the
// standard library, whose AVX2 copies the linker could choose for the whole program.
#ifndef KVASIR_GPU_KERNELS_CUDA_H_
#define KVASIR_GPU_KERNELS_CUDA_H_

#include <cstddef>
#include <cstdint>

// A source file ends with the list of its kernels. Each has a name, the type of its parameters, the
// most threads of a block, the blocks whose registers must fit a multiprocessor, and its function.
#ifdef __CUDA__
#include "gpu/kernels/instructions.h"
#define KVASIR_KERNEL(name, Params, threads, blocks, ...)                                   \
  extern "C" __global__ __launch_bounds__(threads, blocks) void name(const Params params) { \
    __VA_ARGS__(params);                                                                    \
  }
#define KVASIR_BEGIN_KERNELS(table)
#define KVASIR_END_KERNELS
#else
#include "gpu/emulator/builtins.h"
#include "gpu/emulator/kernel_tables.h"
#define KVASIR_KERNEL(name, Params, threads, blocks, ...) \
  {#name, sizeof(Params), threads,                        \
   [](const void* params) { __VA_ARGS__(*static_cast<const Params*>(params)); }},
// clang-format off
#define KVASIR_BEGIN_KERNELS(table) constinit const emulator::Kernel emulator::table[] = {
#define KVASIR_END_KERNELS {}};
// clang-format on
#endif

namespace kvasir::gpu {

constexpr uint32_t kAllLanes = 0xFFFFFFFF;

__device__ inline uint32_t Lane() { return threadIdx.x % 32; }
__device__ inline uint32_t Warp() { return threadIdx.x / 32; }
__device__ inline uint32_t WarpCount() { return blockDim.x / 32; }

// The value of lane `lane`, and that of the lane whose number differs in the bits `lanes`.
template <typename T>
__device__ inline T FromLane(T value, uint32_t lane) {
  return __shfl_sync(kAllLanes, value, lane);
}
template <typename T>
__device__ inline T Across(T value, uint32_t lanes) {
  return __shfl_xor_sync(kAllLanes, value, lanes);
}

// The T that begins `offset` bytes behind `base`.
template <typename T>
__device__ inline const T& At(const void* base, size_t offset = 0) {
  return *reinterpret_cast<const T*>(static_cast<const uint8_t*>(base) + offset);
}
template <typename T>
__device__ inline T& At(void* base, size_t offset = 0) {
  return *reinterpret_cast<T*>(static_cast<uint8_t*>(base) + offset);
}

// kCount neighbouring values, which one instruction loads or stores if they have up to 16 bytes.
template <typename T, int kCount>
struct alignas(sizeof(T) * kCount < 16 ? sizeof(T) * kCount : 16) Vector {
  T values[kCount];

  __device__ T& operator[](int i) { return values[i]; }
  __device__ const T& operator[](int i) const { return values[i]; }
  __device__ Vector operator+(Vector other) const {
    for (int i = 0; i < kCount; ++i) other[i] = values[i] + other[i];
    return other;
  }
  __device__ Vector operator*(T factor) const {
    Vector product;
    for (int i = 0; i < kCount; ++i) product[i] = values[i] * factor;
    return product;
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_CUDA_H_
