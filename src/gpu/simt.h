// The language that GPU kernels are written in: lanes, warps and shared memory.
//
// The same source is compiled twice. clang makes PTX of it, where a lane value (F32, I32, U32) is a
// register of one thread. g++ makes C++ of it, where a lane value is a vector of all 32 lanes and the
// warps of a block run one after the other between two barriers; so the kernels also run without a GPU.
//
// Rules for kernels:
//   - All lanes of a warp take the same way through the program. Lanes that differ use Select, or a
//     condition in Get and Put.
//   - Warps of a block exchange data through shared or global memory, and only between two ForWarps:
//     each ForWarps ends with a barrier. Lanes of one warp exchange data through Shuffle, or through
//     memory with a SyncWarp between writing and reading.
//   - Every rounding is explicit (compiled with -ffp-contract=off), so both forms give the same bits.
// The C++ form cannot notice a missing barrier. The interpreter in tests/gpu/ptx does.
#ifndef KVASIR_GPU_SIMT_H_
#define KVASIR_GPU_SIMT_H_

#include <stddef.h>
#include <stdint.h>

// Before loops over arrays that must end up in the GPU's registers.
#if defined(__CUDA__)
#define GPU_UNROLL _Pragma("unroll")
#else
#define GPU_UNROLL
#endif

#if defined(__CUDA__)  // The GPU's form.
#define GPU_INLINE static inline __attribute__((device, always_inline))
#define GPU_CALLED GPU_INLINE
#define GPU_SHARED(Type, name) static __attribute__((shared)) Type name

using F32 = float;
using I32 = int32_t;
using U32 = uint32_t;
using Mask = bool;

GPU_INLINE I32 Lane() { return static_cast<I32>(__nvvm_read_ptx_sreg_tid_x() & 31); }
GPU_INLINE uint32_t BlockX() { return __nvvm_read_ptx_sreg_ctaid_x(); }
GPU_INLINE uint32_t BlockY() { return __nvvm_read_ptx_sreg_ctaid_y(); }

GPU_INLINE F32 Set1(float value) { return value; }
GPU_INLINE I32 SetInt(int32_t value) { return value; }
GPU_INLINE F32 AsFloat(I32 bits) { return __builtin_bit_cast(float, bits); }
GPU_INLINE I32 AsInt(F32 value) { return __builtin_bit_cast(int32_t, value); }
GPU_INLINE I32 AsSigned(U32 value) { return static_cast<int32_t>(value); }
GPU_INLINE U32 AsUnsigned(I32 value) { return static_cast<uint32_t>(value); }
GPU_INLINE F32 ToFloat(I32 value) { return static_cast<float>(value); }
GPU_INLINE F32 Fma(F32 a, F32 b, F32 c) { return __builtin_fmaf(a, b, c); }
GPU_INLINE F32 Sqrt(F32 x) { return __builtin_sqrtf(x); }

template <typename T, typename P>
GPU_INLINE T Get(const P* p, I32 byte_offset) {
  return *reinterpret_cast<const T*>(reinterpret_cast<const char*>(p) + byte_offset);
}
// Zero in the lanes where the condition does not hold. They do not touch the memory.
template <typename T, typename P>
GPU_INLINE T Get(const P* p, I32 byte_offset, bool where) {
  return where ? Get<T>(p, byte_offset) : T{};
}
template <typename P, typename T>
GPU_INLINE void Put(P* p, I32 index, T value, bool where = true) {
  if (where) p[index] = static_cast<P>(value);
}
// Clears the bits of `clear` in a word and sets those of `set`; other threads may change other bits.
GPU_INLINE void ReplaceBits(uint32_t* p, I32 index, U32 clear, U32 set, bool where) {
  if (!where) return;
  asm volatile("red.global.and.b32 [%0], %1;" : : "l"(p + index), "r"(~clear) : "memory");
  asm volatile("red.global.or.b32 [%0], %1;" : : "l"(p + index), "r"(set) : "memory");
}

// The number of earlier calls with this counter, for each lane where the condition holds.
GPU_INLINE I32 TakeNumber(int32_t* counter, bool where) {
  int32_t number = 0;
  if (where) {
    asm volatile("atom.global.add.u32 %0, [%1], 1;" : "=r"(number) : "l"(counter) : "memory");
  }
  return number;
}
// The half in the low 16 bits.
GPU_INLINE F32 FloatOfHalf(I32 bits) {
  float value;
  asm("cvt.f32.f16 %0, %1;" : "=f"(value) : "h"(static_cast<uint16_t>(bits)));
  return value;
}
GPU_INLINE F32 GetHalf(const void* p, I32 byte_offset) {
  return FloatOfHalf(Get<uint16_t>(p, byte_offset));
}
GPU_INLINE I32 GetByte(const void* p, I32 byte_offset) { return Get<uint8_t>(p, byte_offset); }
GPU_INLINE I32 GetSignedByte(const void* p, I32 byte_offset) { return Get<int8_t>(p, byte_offset); }
// The nearest half, ties to even, infinity beyond the range.
GPU_INLINE I32 HalfOfFloat(F32 value) {
  uint16_t half;
  asm("cvt.rn.f16.f32 %0, %1;" : "=h"(half) : "f"(value));
  return half;
}

// The value of another lane.
GPU_INLINE F32 Shuffle(F32 value, I32 lane) {
  return __nvvm_shfl_sync_idx_f32(0xFFFFFFFFu, value, lane, 31);
}
GPU_INLINE I32 Shuffle(I32 value, I32 lane) {
  return __nvvm_shfl_sync_idx_i32(0xFFFFFFFFu, value, lane, 31);
}
// The value of lane 0, for a condition that is the same for the whole warp.
GPU_INLINE int32_t First(I32 value) { return Shuffle(value, 0); }

// Byte i of the result is byte (selector >> 4 i) & 7 of the eight bytes low, high.
GPU_INLINE U32 Permute(uint32_t low, uint32_t high, U32 selector) {
  U32 bytes;
  asm("prmt.b32 %0, %1, %2, %3;" : "=r"(bytes) : "r"(low), "r"(high), "r"(selector));
  return bytes;
}
// c + the sum of four products of unsigned by signed bytes.
GPU_INLINE I32 Dot4(U32 a, U32 b, I32 c) {
  I32 d;
  asm("dp4a.u32.s32 %0, %1, %2, %3;" : "=r"(d) : "r"(a), "r"(b), "r"(c));
  return d;
}
// The tensor core's product of [16 rows][32] unsigned by [32][8 columns] signed bytes. Lane 4 g + t
// holds rows g and g + 8 of A, in columns 4 t .. 4 t + 3 and 4 t + 16 .. 4 t + 19. It holds column
// g of B, and rows g and g + 8 of C and D, in columns 2 t and 2 t + 1. Both rows start at the same
// c.
GPU_INLINE void Mma32(I32 (&d)[4], const U32 (&a)[4], const U32 (&b)[2], const I32 (&c)[2]) {
  asm("mma.sync.aligned.m16n8k32.row.col.s32.u8.s8.s32 {%0,%1,%2,%3}, {%4,%5,%6,%7}, {%8,%9}, "
      "{%10,%11,%10,%11};"
      : "=r"(d[0]), "=r"(d[1]), "=r"(d[2]), "=r"(d[3])
      : "r"(a[0]), "r"(a[1]), "r"(a[2]), "r"(a[3]), "r"(b[0]), "r"(b[1]), "r"(c[0]), "r"(c[1]));
}
// The same for 16 columns of A: its first or its last two registers, and one of B.
GPU_INLINE void Mma16(I32 (&d)[4], U32 a0, U32 a1, U32 b, const I32 (&c)[2]) {
  asm("mma.sync.aligned.m16n8k16.row.col.s32.u8.s8.s32 {%0,%1,%2,%3}, {%4,%5}, {%6}, "
      "{%7,%8,%7,%8};"
      : "=r"(d[0]), "=r"(d[1]), "=r"(d[2]), "=r"(d[3])
      : "r"(a0), "r"(a1), "r"(b), "r"(c[0]), "r"(c[1]));
}

// One address for the lower and one for the upper 16 lanes.
using Pointers = const void*;
GPU_INLINE Pointers Halves(const void* low, const void* high) { return Lane() < 16 ? low : high; }

GPU_INLINE void SyncWarp() { __nvvm_bar_warp_sync(0xFFFFFFFFu); }
template <int kWarps, typename Body>
GPU_INLINE void ForWarps(Body body) {
  // Through a shuffle, the assembler knows that all lanes have the same number and uses uniform registers.
  body(static_cast<uint32_t>(
      __nvvm_shfl_sync_idx_i32(0xFFFFFFFFu, __nvvm_read_ptx_sreg_tid_x() / 32, 0, 31)));
  __nvvm_bar_sync(0);
}
// A value that a warp keeps from one ForWarps to the next.
template <typename T, int kWarps>
struct PerWarp {
  T value;
  __attribute__((device)) T& operator[](uint32_t) { return value; }
};

#else  // This machine's form.
#include "kernels/rows/row_ops.h"
#define GPU_INLINE static inline
// For functions that g++ compiles lane by lane. Inlined everywhere, they take minutes to compile.
#define GPU_CALLED static __attribute__((noinline, noclone, unused))
#define GPU_SHARED(Type, name) static thread_local Type name

typedef float F32 __attribute__((vector_size(128)));
typedef int32_t I32 __attribute__((vector_size(128)));
typedef uint32_t U32 __attribute__((vector_size(128)));
using Mask = I32;  // -1 or 0.

struct BlockIndex {
  uint32_t x, y;
};
static thread_local BlockIndex block_now;  // Set by RunSimulatedBlock.

GPU_INLINE uint32_t BlockX() { return block_now.x; }
GPU_INLINE uint32_t BlockY() { return block_now.y; }
GPU_INLINE I32 Lane() {
  return I32{0,  1,  2,  3,  4,  5,  6,  7,  8,  9,  10, 11, 12, 13, 14, 15,
             16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31};
}

GPU_INLINE F32 Set1(float value) { return value - F32{}; }  // -0 stays -0.
GPU_INLINE I32 SetInt(int32_t value) { return value + I32{}; }
GPU_INLINE F32 AsFloat(I32 bits) { return reinterpret_cast<F32>(bits); }
GPU_INLINE I32 AsInt(F32 value) { return reinterpret_cast<I32>(value); }
GPU_INLINE I32 AsSigned(U32 value) { return reinterpret_cast<I32>(value); }
GPU_INLINE U32 AsUnsigned(I32 value) { return reinterpret_cast<U32>(value); }
GPU_INLINE F32 ToFloat(I32 value) { return __builtin_convertvector(value, F32); }
GPU_INLINE F32 Fma(F32 a, F32 b, F32 c) {
  for (int i = 0; i < 32; ++i) c[i] = __builtin_fmaf(a[i], b[i], c[i]);
  return c;
}
GPU_CALLED F32 Sqrt(F32 x) {
  for (int i = 0; i < 32; ++i) x[i] = __builtin_sqrtf(x[i]);
  return x;
}

template <typename T>
struct ElementOf;
template <>
struct ElementOf<F32> {
  using Type = float;
};
template <>
struct ElementOf<I32> {
  using Type = int32_t;
};
template <>
struct ElementOf<U32> {
  using Type = uint32_t;
};
template <typename T, typename P>
GPU_CALLED T Get(const P* p, const I32& byte_offset) {
  T value;
  for (int i = 0; i < 32; ++i) {
    typename ElementOf<T>::Type element;
    __builtin_memcpy(&element, reinterpret_cast<const char*>(p) + byte_offset[i], sizeof element);
    value[i] = element;
  }
  return value;
}
template <typename T, typename P>
GPU_CALLED T Get(const P* p, const I32& byte_offset, const Mask& where) {
  T value = {};
  for (int i = 0; i < 32; ++i) {
    if (where[i] == 0) continue;
    typename ElementOf<T>::Type element;
    __builtin_memcpy(&element, reinterpret_cast<const char*>(p) + byte_offset[i], sizeof element);
    value[i] = element;
  }
  return value;
}
template <typename P, typename T>
GPU_CALLED void Put(P* p, const I32& index, const T& value) {
  for (int i = 0; i < 32; ++i) p[index[i]] = static_cast<P>(value[i]);
}
template <typename P, typename T>
GPU_CALLED void Put(P* p, const I32& index, const T& value, const Mask& where) {
  for (int i = 0; i < 32; ++i) {
    if (where[i] != 0) p[index[i]] = static_cast<P>(value[i]);
  }
}
GPU_INLINE void ReplaceBits(uint32_t* p, I32 index, U32 clear, U32 set, Mask where) {
  for (int i = 0; i < 32; ++i) {
    if (where[i] == 0) continue;
    __atomic_fetch_and(p + index[i], ~clear[i], __ATOMIC_RELAXED);
    __atomic_fetch_or(p + index[i], set[i], __ATOMIC_RELAXED);
  }
}

GPU_INLINE I32 TakeNumber(int32_t* counter, Mask where) {
  I32 number = {};
  for (int i = 0; i < 32; ++i) {
    if (where[i] != 0) number[i] = __atomic_fetch_add(counter, 1, __ATOMIC_RELAXED);
  }
  return number;
}
GPU_INLINE int32_t First(I32 value) { return value[0]; }

GPU_CALLED I32 GetByte(const void* p, const I32& byte_offset) {
  I32 value;
  for (int i = 0; i < 32; ++i) value[i] = static_cast<const uint8_t*>(p)[byte_offset[i]];
  return value;
}
GPU_CALLED I32 GetSignedByte(const void* p, const I32& byte_offset) {
  I32 value;
  for (int i = 0; i < 32; ++i) value[i] = static_cast<const int8_t*>(p)[byte_offset[i]];
  return value;
}
GPU_CALLED F32 FloatOfHalf(const I32& bits) {
  // A multiplication corrects the exponent, of subnormal halves too. Infinities and NaNs get all its bits.
  const I32 magnitude = bits & 0x7FFF;
  const I32 not_finite = (0x7BFF - magnitude) >> 31 & 0x7F800000;
  return AsFloat(AsInt(AsFloat(magnitude << 13) * 0x1p112f) | not_finite | (bits & 0x8000) << 16);
}
GPU_CALLED I32 HalfOfFloat(const F32& value) {
  I32 half;
  for (int i = 0; i < 32; ++i) half[i] = kvasir::HalfFromFloat(value[i]);
  return half;
}

template <typename T>
GPU_CALLED T Shuffle(const T& value, const I32& lane) {
#if defined(__clang__)
  T result;
  for (int i = 0; i < 32; ++i) result[i] = value[lane[i]];
  return result;
#else
  return __builtin_shuffle(value, lane);
#endif
}
GPU_CALLED U32 Permute(uint32_t low, uint32_t high, const U32& selector) {
  const uint64_t bytes = low | uint64_t{high} << 32;
  U32 result;
  for (int i = 0; i < 32; ++i) {
    uint32_t word = 0;
    for (uint32_t j = 0; j < 4; ++j) {
      word |= static_cast<uint32_t>(bytes >> (selector[i] >> 4 * j & 7) * 8 & 255) << 8 * j;
    }
    result[i] = word;
  }
  return result;
}
GPU_CALLED I32 Dot4(const U32& a, const U32& b, I32 c) {
  const I32 s = AsSigned(b);
  c += AsSigned(a & 255u) * (s << 24 >> 24);
  c += AsSigned(a >> 8 & 255u) * (s << 16 >> 24);
  c += AsSigned(a >> 16 & 255u) * (s << 8 >> 24);
  return c + AsSigned(a >> 24) * (s >> 24);
}
// The four lanes of a group hold 16 bytes of one row or column in each of kParts registers.
template <int kParts>
GPU_CALLED void Mma(I32 (&d)[4], const U32* a, const U32* b, const I32 (&c)[2]) {
  int16_t rows[16][16 * kParts];
  int16_t columns[8][16 * kParts];
  for (int part = 0; part < kParts; ++part) {
    const auto* const of_a = reinterpret_cast<const uint8_t*>(a + 2 * part);
    const auto* const of_b = reinterpret_cast<const int8_t*>(b + part);
    for (int i = 0; i < 16; ++i) {
      for (int k = 0; k < 16; ++k) rows[i][16 * part + k] = of_a[16 * i + k];
    }
    for (int i = 0; i < 8; ++i) {
      for (int k = 0; k < 16; ++k) columns[i][16 * part + k] = of_b[16 * i + k];
    }
  }
  for (int i = 0; i < 4; ++i) {
    for (int lane = 0; lane < 32; ++lane) {
      const int16_t* const row = rows[i / 2 * 8 + lane / 4];
      const int16_t* const column = columns[lane % 4 * 2 + i % 2];
      int32_t sum = 0;
      for (int k = 0; k < 16 * kParts; ++k) sum += row[k] * column[k];
      d[i][lane] = sum;
    }
    d[i] += c[i % 2];
  }
}
GPU_INLINE void Mma16(I32 (&d)[4], const U32& a0, const U32& a1, const U32& b, const I32 (&c)[2]) {
  const U32 a[2] = {a0, a1};
  Mma<1>(d, a, &b, c);
}
GPU_INLINE void Mma32(I32 (&d)[4], const U32 (&a)[4], const U32 (&b)[2], const I32 (&c)[2]) {
  Mma<2>(d, a, b, c);
}

struct Pointers {
  const void* half[2];
};
GPU_INLINE Pointers Halves(const void* low, const void* high) { return {{low, high}}; }
GPU_CALLED F32 GetHalf(Pointers p, const I32& byte_offset) {
  I32 bits;
  for (int i = 0; i < 32; ++i) {
    uint16_t half;
    __builtin_memcpy(&half, static_cast<const char*>(p.half[i / 16]) + byte_offset[i], 2);
    bits[i] = half;
  }
  return FloatOfHalf(bits);
}
GPU_INLINE F32 GetHalf(const void* p, const I32& byte_offset) {
  return GetHalf(Halves(p, p), byte_offset);
}
template <typename T>
GPU_CALLED T Get(Pointers p, const I32& byte_offset) {
  T value;
  for (int i = 0; i < 32; ++i) {
    typename ElementOf<T>::Type element;
    __builtin_memcpy(&element, static_cast<const char*>(p.half[i / 16]) + byte_offset[i],
                     sizeof element);
    value[i] = element;
  }
  return value;
}

GPU_INLINE void SyncWarp() {}
template <int kWarps, typename Body>
GPU_INLINE void ForWarps(Body body) {
  for (uint32_t i = 0; i < kWarps; ++i) body(i);
}
template <typename T, int kWarps>
struct PerWarp {
  T value[kWarps];
  T& operator[](uint32_t warp) { return value[warp]; }
};
#endif

GPU_INLINE Mask AllLanes() { return Lane() >= 0; }

// The value of lane `lane ^ mask`.
template <typename T>
GPU_INLINE T Xor(T value, int mask) {
  return Shuffle(value, Lane() ^ mask);
}

#endif  // KVASIR_GPU_SIMT_H_
