// CUDA's built-ins and the functions of gpu/kernels/instructions.h, for kernels that run on the CPU
// (fibers.h). All 32 lanes must take part in each instruction of a warp.
#ifndef KVASIR_GPU_EMULATOR_BUILTINS_H_
#define KVASIR_GPU_EMULATOR_BUILTINS_H_

#include <cstdint>
#include <cstring>

#include "gpu/emulator/fibers.h"

// NOLINTBEGIN(clang-diagnostic-reserved-identifier, clang-diagnostic-reserved-macro-identifier)
#define __device__
#define threadIdx (::kvasir::gpu::emulator::place.thread)
#define blockIdx (::kvasir::gpu::emulator::place.block)
#define blockDim (::kvasir::gpu::emulator::place.block_size)
#define gridDim (::kvasir::gpu::emulator::place.grid_size)

#include "gpu/emulator/vector_types.h"

namespace kvasir::gpu {
namespace emulator {

#include "kernels/simd/half.inl"

// Gives `operands` to an instruction of the warp, and returns this lane's four words of its result.
template <typename... Words>
inline uint4 Execute(void (*instruction)(WarpWords&), Words... operands) {
  const uint32_t lane = place.thread.x % 32;
  WarpWords& words = *place.words;
  [[maybe_unused]] uint32_t* in = words.in[lane];
  ((*in++ = static_cast<uint32_t>(operands)), ...);
  MeetWarp(instruction);
  return {words.out[lane][0], words.out[lane][1], words.out[lane][2], words.out[lane][3]};
}

inline void Nothing(WarpWords&) {}

inline void Shuffle(WarpWords& words) {
  for (int lane = 0; lane < 32; ++lane) words.out[lane][0] = words.in[words.in[lane][1] % 32][0];
}

// Lane 8 m + r names row r of matrix m, by its offset in shared memory.
inline void ReadMatrices(WarpWords& words) {
  for (int lane = 0; lane < 32; ++lane) {
    for (int m = 0; m < 4; ++m) {
      const uint32_t row = words.in[8 * m + lane / 4][0];
      if (row % 16 != 0) __builtin_trap();
      std::memcpy(&words.out[lane][m], place.shared + row + lane % 4 * 4, 4);
    }
  }
}

// Each lane gives four words of A and two of B.
template <typename A, typename B = int8_t>
void MultiplyBytes(WarpWords& words) {
  A a[16][32];
  B b[8][32];
  for (int lane = 0; lane < 32; ++lane) {
    for (int i = 0; i < 4; ++i) {
      std::memcpy(&a[lane / 4 + i % 2 * 8][i / 2 * 16 + lane % 4 * 4], &words.in[lane][i], 4);
    }
    for (int i = 0; i < 2; ++i) {
      std::memcpy(&b[lane / 4][i * 16 + lane % 4 * 4], &words.in[lane][4 + i], 4);
    }
  }
  // In this form, the compiler uses vector instructions along the eight columns.
  int32_t columns[32][8];
  for (int n = 0; n < 8; ++n) {
    for (int k = 0; k < 32; ++k) columns[k][n] = b[n][k];
  }
  for (int m = 0; m < 16; ++m) {
    int32_t sums[8] = {};
    for (int k = 0; k < 32; ++k) {
      for (int n = 0; n < 8; ++n) sums[n] += a[m][k] * columns[k][n];
    }
    for (int n = 0; n < 8; ++n) {
      words.out[m % 8 * 4 + n / 2][m / 8 * 2 + n % 2] = static_cast<uint32_t>(sums[n]);
    }
  }
}

inline void AddWords(int32_t (&sums)[4], uint4 words) {
  const uint32_t terms[] = {words.x, words.y, words.z, words.w};
  for (int i = 0; i < 4; ++i) {
    sums[i] = static_cast<int32_t>(static_cast<uint32_t>(sums[i]) + terms[i]);
  }
}

}  // namespace emulator

// --- CUDA's built-ins ---

inline void __syncthreads() { emulator::MeetBlock(); }
inline void __syncwarp() { emulator::Execute(emulator::Nothing); }

template <typename T>
inline T __shfl_sync(uint32_t /*mask*/, T value, uint32_t lane) {
  const uint4 got = emulator::Execute(emulator::Shuffle, __builtin_bit_cast(uint32_t, value), lane);
  return __builtin_bit_cast(T, got.x);
}
template <typename T>
inline T __shfl_xor_sync(uint32_t mask, T value, uint32_t lanes) {
  return __shfl_sync(mask, value, threadIdx.x ^ lanes);
}

inline uint32_t __byte_perm(uint32_t low, uint32_t high, uint32_t selector) {
  const uint64_t bytes = uint64_t{high} << 32 | low;
  uint32_t result = 0;
  for (int i = 0; i < 4; ++i) {
    result |= static_cast<uint32_t>(bytes >> (selector >> 4 * i & 7) * 8 & 255) << 8 * i;
  }
  return result;
}

// Only one fiber runs at a time.
inline uint32_t atomicAdd(uint32_t* word, uint32_t value) { return (*word += value) - value; }
inline void atomicMax(int32_t* word, int32_t value) { *word = value > *word ? value : *word; }
inline void atomicAnd(uint32_t* word, uint32_t value) { *word &= value; }
inline void atomicOr(uint32_t* word, uint32_t value) { *word |= value; }

inline float fmaf(float a, float b, float c) { return __builtin_fmaf(a, b, c); }
inline float sqrtf(float x) { return __builtin_sqrtf(x); }
inline float fabsf(float x) { return __builtin_fabsf(x); }
inline float fmaxf(float a, float b) { return a > b || b != b ? a : b; }
inline float fminf(float a, float b) { return a < b || b != b ? a : b; }
// NOLINTEND(clang-diagnostic-reserved-identifier, clang-diagnostic-reserved-macro-identifier)

// --- gpu/kernels/instructions.h, which describes them ---

inline uint8_t* SharedMemory() { return reinterpret_cast<uint8_t*>(emulator::place.shared); }
inline void PrefetchToL2(const void* /*line*/) {}

inline void CopyAsync(void* to, const void* from) { emulator::StartCopy(to, from); }
inline void CommitCopies() { emulator::EndGroupOfCopies(); }
template <int kPending>
inline void WaitForCopies() {
  emulator::FinishCopies(kPending);
}

inline uint4 LoadMatrices(const uint8_t* row) {
  return emulator::Execute(emulator::ReadMatrices, row - SharedMemory());
}

inline void Mma(int32_t (&sums)[4], uint4 a, uint32_t b0, uint32_t b1) {
  emulator::AddWords(
      sums, emulator::Execute(emulator::MultiplyBytes<int8_t>, a.x, a.y, a.z, a.w, b0, b1));
}
inline void MmaUnsignedA(int32_t (&sums)[4], uint4 a, uint32_t b0, uint32_t b1) {
  emulator::AddWords(
      sums, emulator::Execute(emulator::MultiplyBytes<uint8_t>, a.x, a.y, a.z, a.w, b0, b1));
}
inline void MmaUnsignedB(int32_t (&sums)[4], uint4 a, uint32_t b0, uint32_t b1) {
  emulator::AddWords(sums, emulator::Execute(emulator::MultiplyBytes<int8_t, uint8_t>, a.x, a.y,
                                             a.z, a.w, b0, b1));
}
inline void HalfMma(int32_t (&sums)[4], uint32_t a0, uint32_t a1, uint32_t b) {
  Mma(sums, {a0, a1, 0, 0}, b, 0);
}

inline int32_t DotBytes(uint32_t unsigned_bytes, uint32_t signed_bytes, int32_t sum) {
  for (int i = 0; i < 32; i += 8) {
    sum += static_cast<uint8_t>(unsigned_bytes >> i) * static_cast<int8_t>(signed_bytes >> i);
  }
  return sum;
}
inline int32_t DotShorts(uint2 shorts, uint32_t signed_bytes, int32_t sum) {
  for (int i = 0; i < 4; ++i) {
    const auto factor = static_cast<int16_t>((i < 2 ? shorts.x : shorts.y) >> i % 2 * 16);
    sum += factor * static_cast<int8_t>(signed_bytes >> 8 * i);
  }
  return sum;
}

inline float MaxOrNan(float a, float b) { return a > b || a != a ? a : b; }
inline float FloatOfHalf(uint32_t bits) {
  return emulator::FloatOfHalf(static_cast<uint16_t>(bits));
}
inline float FloatOfHighHalf(uint32_t bits) { return FloatOfHalf(bits >> 16); }
inline uint32_t HalfOfFloat(float value) { return emulator::HalfOfFloat(value); }

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_EMULATOR_BUILTINS_H_
