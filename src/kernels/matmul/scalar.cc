// Portable code: the definition that the other sets are compared with, and what old CPUs run. The
// integer part is laid out so that a compiler vectorises it; fused multiply-adds may be library
// calls, so there is one or two per 512 products only. See matmul.inl and layout.h.
#include "kernels/matmul/layout.h"

namespace kvasir::matmul {
namespace {

constexpr uint32_t kPanelsAtOnce = 1;
constexpr uint32_t kManyRowsTile = kFewRowsTile;
constexpr uint32_t kMaxExpandedBytes = 1280;
constexpr uint32_t kChunkBlocks = 32, kFewRowsChunkBlocks = 32;  // To fit the first-level cache.
constexpr int kFloatRows = 1, kFloatPanels = 1;
constexpr uint32_t kMinRowsForFloatPanels = 1;
constexpr uint32_t kDirectRows = 0;

#include "kernels/simd/half.inl"
#include "kernels/simd/vec16_scalar.inl"
// The loops over floats need V.
#include "kernels/matmul/matmul.inl"
#include "kernels/matmul/quantize_row.inl"
#include "kernels/matmul/tiles.inl"

inline float Half(const unsigned char* p) {
  return FloatOfHalf(static_cast<uint16_t>(p[0] | p[1] << 8));
}

float LoadFloat(const unsigned char* p) {
  float value;
  __builtin_memcpy(&value, p, 4);
  return value;
}

float Bf16(const unsigned char* p) {
  return FloatOfBits(static_cast<uint32_t>(p[0] | p[1] << 8) << 16);
}

// Bits [shift, shift + bits) of the codes, from planes that hold 8 / bits groups each.
void AddPlanes(const unsigned char* planes, int bits, int shift, unsigned char* lines) {
  for (int g = 0; g < 8; ++g) {
    const unsigned char* plane = planes + 64 * (g * bits / 8);
    const int from = g * bits % 8;
    for (int i = 0; i < 64; ++i) {
      const unsigned code = (static_cast<unsigned>(plane[i]) >> from) & ((1u << bits) - 1);
      lines[64 * g + i] = static_cast<unsigned char>(lines[64 * g + i] | code << shift);
    }
  }
}

// Unpacks the lines of 8 k-groups to one code a byte. Codes of table formats become their values
// plus 128.
void ExpandLines(const PanelLayout& layout, const int8_t* code_values, const unsigned char* codes,
                 const unsigned char* planes, unsigned char* lines) {
  if (layout.line_bits == 8) {
    for (int i = 0; i < 512; ++i) lines[i] = codes[i];
  } else if (layout.line_bits == 0) {
    for (int i = 0; i < 512; ++i) lines[i] = 0;
  } else {
    for (int j = 0; j < 4; ++j) {
      for (int i = 0; i < 64; ++i) {
        const unsigned both = codes[64 * j + i];
        lines[128 * j + i] = static_cast<unsigned char>(both & 15u);
        lines[128 * j + 64 + i] = static_cast<unsigned char>(both >> 4);
      }
    }
  }
  const int pairs = layout.plane_bits & 2;
  if (pairs != 0) AddPlanes(planes, 2, layout.line_bits, lines);
  if (layout.plane_bits % 2 != 0)
    AddPlanes(planes + 64 * pairs, 1, layout.line_bits + pairs, lines);
  if (code_values != nullptr) {
    for (int i = 0; i < 512; ++i) {
      lines[i] = static_cast<unsigned char>(code_values[lines[i]] + 128);
    }
  }
}

// Transposes codes [8][16][4] to [8][4][16] and subtracts the zero code. Not inlined: if GCC 12
// knows that the zero code is 0, it vectorises the loop in a way that is several times slower.
__attribute__((noinline)) void Transpose(const unsigned char* lines, int zero, int16_t* out) {
  for (int g = 0; g < 8; ++g, lines += 64, out += 64) {
    for (int row = 0; row < 16; ++row) {
      out[row] = static_cast<int16_t>(lines[4 * row] - zero);
      out[16 + row] = static_cast<int16_t>(lines[4 * row + 1] - zero);
      out[32 + row] = static_cast<int16_t>(lines[4 * row + 2] - zero);
      out[48 + row] = static_cast<int16_t>(lines[4 * row + 3] - zero);
    }
  }
}

// out: f32 [16] each, the scales, then the minima.
template <WeightFormat F>
void ExpandScales(const unsigned char* scales, const unsigned char* header, float* out) {
  for (int row = 0; row < 16; ++row) {
    if constexpr (!kTraits<F>.has_super_blocks()) {
      out[row] = F == WeightFormat::kMXFP4 ? Bf16(scales + 2 * row) : Half(scales + 2 * row);
      if constexpr (kTraits<F>.minima == 1) out[16 + row] = Half(scales + 32 + 2 * row);
    } else if constexpr (F == WeightFormat::kNVFP4) {
      for (int at = row; at < 32; at += 16) {
        out[at] = LoadFloat(header + 4 * row) * FloatOfHalf(static_cast<uint16_t>(scales[at] << 7));
      }
    } else if constexpr (kTraits<F>.minima == 2) {
      const float d = Half(header + 2 * row);
      const float m = Half(header + 32 + 2 * row);
      out[row] = d * static_cast<float>(scales[row] & 15);
      out[16 + row] = d * static_cast<float>(scales[16 + row] & 15);
      out[32 + row] = -(m * static_cast<float>(scales[row] >> 4));
      out[48 + row] = -(m * static_cast<float>(scales[16 + row] >> 4));
    } else if constexpr (kTraits<F>.minima == 1) {
      out[row] = Half(header + 2 * row) * static_cast<float>(scales[row]);
      out[16 + row] = -(Half(header + 32 + 2 * row) * static_cast<float>(scales[16 + row]));
    } else {
      const float d = Half(header + 2 * row) * kTraits<F>.scale_factor;
      out[row] = d * static_cast<float>(static_cast<signed char>(scales[row]));
      if constexpr (kTraits<F>.scales == 2) {
        out[16 + row] = d * static_cast<float>(static_cast<signed char>(scales[16 + row]));
      }
    }
  }
}

// An unpacked 32-block: int16 values [32][16], then the scales and minima.
template <int kScales, int kMinima>
constexpr uint32_t kExpandedBytes = 1024 + 64 * (kScales + kMinima);

template <WeightFormat F>
void ExpandBlock(const unsigned char* codes, const unsigned char* planes,
                 const unsigned char* scales, const unsigned char* header, unsigned char* block) {
  unsigned char lines[512];
  ExpandLines(kLayout<F>, kTraits<F>.code_values, codes, planes, lines);
  Transpose(lines, kTraits<F>.code_values != nullptr ? 128 : kTraits<F>.zero_code(),
            reinterpret_cast<int16_t*>(block));
  ExpandScales<F>(scales, header, reinterpret_cast<float*>(block + 1024));
}

// acc[row] = fma(sum of products over k in [begin, end) * d, scale[row], acc[row])
inline void AddScaled(const int16_t* weights, const signed char* codes, int begin, int end,
                      const float* scale, float d, float* acc) {
  int32_t sum[16] = {};
  for (int k = begin; k < end; ++k) {
    const int16_t code = codes[k];
    for (int row = 0; row < 16; ++row) sum[row] += weights[k * 16 + row] * code;
  }
  for (int row = 0; row < 16; ++row) {
    acc[row] = __builtin_fmaf(static_cast<float>(sum[row]) * d, scale[row], acc[row]);
  }
}

// acc[row] = fma(min[row], sum of 16 codes * d, acc[row])
inline void AddMinima(const signed char* codes, const float* min, float d, float* acc) {
  int32_t sum = 0;
  for (int k = 0; k < 16; ++k) sum += codes[k];
  const float scaled = static_cast<float>(sum) * d;
  for (int row = 0; row < 16; ++row) acc[row] = __builtin_fmaf(min[row], scaled, acc[row]);
}

template <int kScales, int kMinima>
void TileExpanded(const unsigned char* chunk, const unsigned char* records, uint32_t rows,
                  uint32_t block_count, const Ahead&, float* acc) {
  for (uint32_t b = 0; b < block_count; ++b) {
    const int16_t* weights = reinterpret_cast<const int16_t*>(chunk);
    const float* scale = reinterpret_cast<const float*>(chunk + 1024);
    for (uint32_t r = 0; r < rows; ++r, records += kRecordBytes) {
      const signed char* codes = reinterpret_cast<const signed char*>(records);
      const float d = LoadFloat(records + kSlotScale);
      float* const sums = acc + 16 * r;
      if constexpr (kScales == 1) {
        if constexpr (kMinima == 1) {
          const float s = LoadFloat(records + kSlotScaleSum);
          for (int row = 0; row < 16; ++row) {
            sums[row] = __builtin_fmaf(scale[16 + row], s, sums[row]);
          }
        }
        AddScaled(weights, codes, 0, 32, scale, d, sums);
      } else {
        AddScaled(weights, codes, 0, 16, scale, d, sums);
        AddScaled(weights, codes, 16, 32, scale + 16, d, sums);
      }
      if constexpr (kMinima == 2) {
        AddMinima(codes, scale + 32, d, sums);
        AddMinima(codes + 16, scale + 48, d, sums);
      }
    }
    chunk += kExpandedBytes<kScales, kMinima>;
  }
}

template <WeightFormat F>
constexpr QuantizedKernels KernelsOf() {
  constexpr int kScales = kTraits<F>.scales;
  constexpr int kMinima = kTraits<F>.minima;
  return {kLayout<F>,
          kExpandedBytes<kScales, kMinima>,
          -1,
          ExpandChunk<F>,
          TilesExpanded<TileExpanded<kScales, kMinima>>,
          {},
          nullptr};
}

void QuantizeRow(const float* x, uint32_t blocks, size_t step, unsigned char* record) {
  for (uint32_t b = 0; b < blocks; ++b, x += 32, record += step) {
    int32_t bits[32];
    __builtin_memcpy(bits, x, sizeof(bits));
    int32_t max = 0;
    for (int i = 0; i < 32; ++i) {
      const int32_t magnitude = bits[i] & 0x7FFFFFFF;
      max = magnitude > max ? magnitude : max;
    }
    const BlockScale s = ScaleFromMax(max);
    signed char* codes = reinterpret_cast<signed char*>(record);
    int32_t sum[2] = {0, 0};
    for (int i = 0; i < 32; ++i) {
      // Adding and taking away 1.5 * 2^23 rounds to the nearest integer, halves to even.
      const float scaled = s.inverse == 0.0f ? 0.0f : x[i] * s.inverse;
      const int32_t q = static_cast<int32_t>((scaled + 12582912.0f) - 12582912.0f);
      codes[i] = static_cast<signed char>(q);
      sum[i / 16] += q;
    }
    WriteScales(record, s.scale, sum[0], sum[1]);
  }
}

}  // namespace

const Kernels kScalarKernels = {kManyRowsTile, MatMul<>, QuantizeRow};

}  // namespace kvasir::matmul
