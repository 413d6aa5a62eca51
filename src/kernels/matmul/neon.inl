// Unpacking with NEON: what neon.cc and i8mm.cc share. Included inside an anonymous namespace, after
// matmul.inl. A register holds a quarter of a line: 4 codes each of 4 outputs.

#define KV_INLINE inline __attribute__((always_inline))

using enum WeightFormat;

KV_INLINE float32x4_t LoadFloats(const unsigned char* p) {
  return vreinterpretq_f32_u8(vld1q_u8(p));
}

KV_INLINE float32x4_t LoadHalves(const unsigned char* p) {
  return vcvt_f32_f16(vreinterpret_f16_u8(vld1_u8(p)));
}

KV_INLINE float32x4_t LoadBf16(const unsigned char* p) {
  return vreinterpretq_f32_u32(vshll_n_u16(vreinterpret_u16_u8(vld1_u8(p)), 16));
}

// Returns the same address, but hides its origin. The compiler then loads from it again, instead of
// keeping more values than there are registers.
template <typename T>
KV_INLINE const T* Again(const T* p) {
  __asm__ volatile("" : "+r"(p));
  return p;
}

// Group g's bits of planes that hold 8 / kBits groups each, moved to bit kTo.
template <int kBits, int kTo>
KV_INLINE uint8x16_t PlaneBits(const unsigned char* planes, int g) {
  constexpr int kGroups = 8 / kBits;
  constexpr uint8_t kMask = ((1 << kBits) - 1) << kTo;
  const uint8x16_t plane = vld1q_u8(planes + 64 * (g / kGroups));
  const int from = kBits * (g % kGroups);
  return (from < kTo ? plane << (kTo - from) : plane >> (from - kTo)) & kMask;
}

// The code that stands for 0 in what Line returns.
template <WeightFormat F>
constexpr int kLineZero = kTraits<F>.code_bits == 8 ? 0
                          : F == kQ2_0              ? 8
                          : F == kQ3_K              ? 32
                                                    : kTraits<F>.zero_code();

// A quarter of group g's codes, as signed bytes; `codes` and `planes` point to that quarter. Q3_K's
// codes are multiplied by 8, so that their zero code is 32 like Q6_K's; its scales are divided by 8.
template <WeightFormat F>
KV_INLINE int8x16_t Line(const unsigned char* codes, const unsigned char* planes, int g) {
  constexpr int kPlaneBits = kLayout<F>.plane_bits;
  uint8x16_t line;
  if constexpr (kLayout<F>.line_bits == 8) {
    line = vld1q_u8(codes + 64 * g) ^ 128;
  } else if constexpr (kLayout<F>.line_bits == 0) {
    constexpr int kTo = F == kQ3_K ? 3 : 0;
    line = PlaneBits<2, kTo>(planes, g);
    if constexpr (F == kQ2_0) line += uint8_t{kQ20Offset};
    if constexpr (kPlaneBits == 3) line |= PlaneBits<1, kTo + 2>(planes + 128, g);
  } else {
    line = vld1q_u8(codes + 64 * (g / 2));  // Two groups.
    line = g % 2 == 0 ? line & 15 : line >> 4;
    if constexpr (kPlaneBits != 0) line |= PlaneBits<kPlaneBits, 4>(planes, g);
    if constexpr (kTraits<F>.code_values != nullptr) {
      return vqtbl1q_s8(vld1q_s8(kTraits<F>.code_values), line);
    }
  }
  return vreinterpretq_s8_u8(line);
}

// Quarter q of 16 bytes, as floats. A signed byte goes to the top of its word, and is converted as a
// fixed-point number.
template <bool kSigned>
KV_INLINE float32x4_t BytesToFloats(uint8x16_t bytes, int q) {
  constexpr uint32_t kByte = kSigned ? 1u << 24 : 1u;
  const uint32x4_t index = (uint32x4_t{0, 1, 2, 3} + 4 * q) * kByte | ~(255 * kByte);
  const uint8x16_t words = vqtbl1q_u8(bytes, vreinterpretq_u8_u32(index));
  if constexpr (kSigned) return vcvtq_n_f32_s32(vreinterpretq_s32_u8(words), 24);
  return vcvtq_f32_u32(vreinterpretq_u32_u8(words));
}

// The header of a super-block, with all constant factors applied. Q2_K's minima are divided by -32:
// they are multiplied with slots that hold -32 times sums of codes.
struct SuperScales {
  float scale[16];
  float min[16];
};

template <WeightFormat F>
KV_INLINE void ReadHeader(const unsigned char* header, SuperScales& out) {
  constexpr float kFactor = F == kQ3_K ? 0.125f : kTraits<F>.scale_factor;
  constexpr float kMinFactor = F == kQ2_K ? 1.0f / 32 : -1.0f;
  if constexpr (F == kNVFP4) {
    __builtin_memcpy(out.scale, header, sizeof(out.scale));
  } else if constexpr (kTraits<F>.has_super_blocks()) {
    for (int q = 0; q < 4; ++q) {
      vst1q_f32(out.scale + 4 * q, LoadHalves(header + 8 * q) * kFactor);
      if (kTraits<F>.minima == 0) continue;
      vst1q_f32(out.min + 4 * q, LoadHalves(header + 32 + 8 * q) * kMinFactor);
    }
  }
}

// Factor i of quarter q of a 32-block. The factors are its scales, then its minima.
template <WeightFormat F>
KV_INLINE float32x4_t Factor(const unsigned char* scales, const SuperScales& header, int i, int q) {
  if constexpr (!kTraits<F>.has_super_blocks()) {
    return F == kMXFP4 ? LoadBf16(scales + 8 * q) : LoadHalves(scales + 32 * i + 8 * q);
  } else if constexpr (F == kNVFP4) {
    const float16x8_t eight =
        vreinterpretq_f16_u16(vshll_n_u8(vld1_u8(scales + 16 * i + q / 2 * 8), 7));
    return vld1q_f32(header.scale + 4 * q) *
           (q % 2 == 0 ? vcvt_f32_f16(vget_low_f16(eight)) : vcvt_high_f32_f16(eight));
  } else {
    const bool is_scale = i < kTraits<F>.scales;
    uint8x16_t bytes = vld1q_u8(scales + 16 * (i % 2));
    if (F == kQ2_K) bytes = is_scale ? bytes & 15 : bytes >> 4;
    return vld1q_f32((is_scale ? header.scale : header.min) + 4 * q) *
           BytesToFloats<kTraits<F>.minima == 0>(bytes, q);
  }
}

template <WeightFormat F>
constexpr int kFactors = kTraits<F>.scales + kTraits<F>.minima;

// An integer sum begins here, so that it stands in the low bits of a float (layout.h).
alignas(16) constexpr int32_t kMagicSums[4] = {kMagicBits, kMagicBits, kMagicBits, kMagicBits};

// The number in the low bits, exactly. On several cores, a conversion is four times as expensive.
KV_INLINE float32x4_t SumAsFloat(int32x4_t sum) { return vreinterpretq_f32_s32(sum) - kMagic; }
