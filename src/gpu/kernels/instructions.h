// All inline PTX: the GPU's instructions that C++ cannot express. gpu/emulator/builtins.h has the
// same functions for the CPU.
//
// In the instructions for matrices, a lane is called (g, t): g = lane / 4, and t = lane % 4.
// Source: NVIDIA, Parallel Thread Execution ISA, version 8.0.
#ifndef KVASIR_GPU_KERNELS_INSTRUCTIONS_H_
#define KVASIR_GPU_KERNELS_INSTRUCTIONS_H_
#ifdef __CUDA__

#include "gpu/kernels/prelude.h"

extern "C" __shared__ __attribute__((aligned(1024))) uint8_t shared_memory[];

namespace kvasir::gpu {

// The launch says how large it is.
__device__ inline uint8_t* SharedMemory() { return shared_memory; }

__device__ inline uint32_t SharedAddress(const void* pointer) {
  using Shared = const __attribute__((address_space(3))) void*;
  return static_cast<uint32_t>(reinterpret_cast<uintptr_t>((Shared)pointer));
}

// Fetches 128 bytes.
__device__ inline void PrefetchToL2(const void* line) {
  asm volatile("prefetch.global.L2 [%0];" ::"l"(line));
}

// Starts to copy 16 aligned bytes from global to shared memory. CommitCopies ends a group of the
// thread's copies, and WaitForCopies waits for all of its groups but the newest kPending.
__device__ inline void CopyAsync(void* to, const void* from) {
  asm volatile("cp.async.cg.shared.global [%0], [%1], 16;" ::"r"(SharedAddress(to)), "l"(from)
               : "memory");
}
__device__ inline void CommitCopies() { asm volatile("cp.async.commit_group;" ::: "memory"); }
template <int kPending>
__device__ inline void WaitForCopies() {
  asm volatile("cp.async.wait_group %0;" ::"n"(kPending) : "memory");
}

// Loads four matrices of 8 rows by 16 bytes from shared memory. Lane 8 m + r names row r of matrix
// m. Lane (g, t) gets word t of row g of each.
__device__ inline uint4 LoadMatrices(const uint8_t* row) {
  uint4 words;
  asm volatile("ldmatrix.sync.aligned.m8n8.x4.shared.b16 {%0, %1, %2, %3}, [%4];"
               : "=r"(words.x), "=r"(words.y), "=r"(words.z), "=r"(words.w)
               : "r"(SharedAddress(row))
               : "memory");
  return words;
}

// sums += A B on the tensor cores, where A has 16 rows and B has 8 columns of 32 signed bytes.
// A lane has bytes 4 t to 4 t + 3 of rows g and g + 8 in a.x and a.y, and of column g in b0. The
// other words lie 16 bytes further. Its sums are columns 2 t and 2 t + 1 of row g, then of g + 8.
#define KVASIR_DEFINE_MMA(name, types)                                                  \
  __device__ inline void name(int32_t(&sums)[4], uint4 a, uint32_t b0, uint32_t b1) {   \
    asm volatile("mma.sync.aligned.m16n8k32.row.col.s32." types                         \
                 ".s32 {%0, %1, %2, %3}, {%4, %5, %6, %7}, {%8, %9}, {%0, %1, %2, %3};" \
                 : "+r"(sums[0]), "+r"(sums[1]), "+r"(sums[2]), "+r"(sums[3])           \
                 : "r"(a.x), "r"(a.y), "r"(a.z), "r"(a.w), "r"(b0), "r"(b1));           \
  }
KVASIR_DEFINE_MMA(Mma, "s8.s8")
KVASIR_DEFINE_MMA(MmaUnsignedA, "u8.s8")
KVASIR_DEFINE_MMA(MmaUnsignedB, "s8.u8")
#undef KVASIR_DEFINE_MMA

// Mma over 16 bytes.
__device__ inline void HalfMma(int32_t (&sums)[4], uint32_t a0, uint32_t a1, uint32_t b) {
  asm volatile(
      "mma.sync.aligned.m16n8k16.row.col.s32.s8.s8.s32 {%0, %1, %2, %3}, {%4, %5}, {%6}, "
      "{%0, %1, %2, %3};"
      : "+r"(sums[0]), "+r"(sums[1]), "+r"(sums[2]), "+r"(sums[3])
      : "r"(a0), "r"(a1), "r"(b));
}

// `sum` plus four products.
__device__ inline int32_t DotBytes(uint32_t unsigned_bytes, uint32_t signed_bytes, int32_t sum) {
  asm("dp4a.u32.s32 %0, %1, %2, %0;" : "+r"(sum) : "r"(unsigned_bytes), "r"(signed_bytes));
  return sum;
}
__device__ inline int32_t DotShorts(uint2 shorts, uint32_t signed_bytes, int32_t sum) {
  asm("dp2a.lo.s32.s32 %0, %1, %2, %0;" : "+r"(sum) : "r"(shorts.x), "r"(signed_bytes));
  asm("dp2a.hi.s32.s32 %0, %1, %2, %0;" : "+r"(sum) : "r"(shorts.y), "r"(signed_bytes));
  return sum;
}

// Unlike fmaxf, this does not ignore a NaN.
__device__ inline float MaxOrNan(float a, float b) {
  asm("max.NaN.f32 %0, %0, %1;" : "+f"(a) : "f"(b));
  return a;
}

// The half-precision number in the low or in the high 16 bits.
__device__ inline float FloatOfHalf(uint32_t bits) {
  float value;
  asm("{.reg .b16 low, high; mov.b32 {low, high}, %1; cvt.f32.f16 %0, low;}"
      : "=f"(value)
      : "r"(bits));
  return value;
}
__device__ inline float FloatOfHighHalf(uint32_t bits) {
  float value;
  asm("{.reg .b16 low, high; mov.b32 {low, high}, %1; cvt.f32.f16 %0, high;}"
      : "=f"(value)
      : "r"(bits));
  return value;
}
__device__ inline uint32_t HalfOfFloat(float value) {
  uint16_t bits;
  asm("cvt.rn.f16.f32 %0, %1;" : "=h"(bits) : "f"(value));
  return bits;
}

}  // namespace kvasir::gpu

#endif  // __CUDA__
#endif  // KVASIR_GPU_KERNELS_INSTRUCTIONS_H_
