// Random rows of every weight format, as they lie in a file. For tests.
#ifndef KVASIR_KERNELS_WEIGHTS_RANDOM_FILE_FOR_TEST_H_
#define KVASIR_KERNELS_WEIGHTS_RANDOM_FILE_FOR_TEST_H_

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <vector>

#include "base/rng.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/encoder.h"
#include "kernels/weights/format.h"

namespace kvasir {

// Offsets in a block of its f16 fields.
inline std::vector<uint32_t> HalfOffsets(WeightFormat format) {
  switch (format) {
    case WeightFormat::kF32:
    case WeightFormat::kBF16:
    case WeightFormat::kMXFP4:
    case WeightFormat::kNVFP4:
    case WeightFormat::kR8:
      return {};
    case WeightFormat::kF16:
    case WeightFormat::kQ4_0:
    case WeightFormat::kQ5_0:
    case WeightFormat::kQ8_0:
    case WeightFormat::kIQ4_NL:
    case WeightFormat::kIQ4_XS:
    case WeightFormat::kIQ3_XXS:
    case WeightFormat::kIQ3_S:
    case WeightFormat::kIQ_WIDE:
    case WeightFormat::kQ2_0:
      return {0};
    case WeightFormat::kQ4_1:
    case WeightFormat::kQ5_1:
    case WeightFormat::kQ4_K:
    case WeightFormat::kQ5_K:
      return {0, 2};
    case WeightFormat::kQ2_K:
      return {80, 82};
    case WeightFormat::kQ3_K:
      return {108};
    case WeightFormat::kQ6_K:
      return {208};
  }
  return {};
}

// `cols`, rounded up to whole blocks.
inline uint32_t WholeBlocks(WeightFormat format, uint32_t cols) {
  const uint32_t block = TraitsOf(format).block_values;
  return (cols + block - 1) / block * block;
}

enum class Scales { kOrdinary, kSubnormal, kLarge, kZero };

inline uint16_t RandomHalf(Scales scales, Rng& rng) {
  const uint16_t sign = static_cast<uint16_t>(rng.Below(2) << 15);
  switch (scales) {
    case Scales::kOrdinary:  // 2^-8 to 2^-4.
      return static_cast<uint16_t>(sign | rng.Between(7 << 10, (11 << 10) - 1));
    case Scales::kSubnormal:
      return static_cast<uint16_t>(sign | rng.Below(1024));
    case Scales::kLarge:
      return static_cast<uint16_t>(sign | rng.Between(28 << 10, 0x7BFF));
    case Scales::kZero:
      break;
  }
  return sign;
}

// The exponent of MXFP4's scale 2^(exponent - 128).
inline std::byte RandomExponent(Scales scales, Rng& rng) {
  switch (scales) {
    case Scales::kOrdinary:
      return static_cast<std::byte>(rng.Between(118, 124));
    case Scales::kSubnormal:
      return static_cast<std::byte>(rng.Below(2));
    case Scales::kLarge:
      return static_cast<std::byte>(rng.Between(130, 150));
    case Scales::kZero:
      break;
  }
  return std::byte{0};  // There is no zero; this is the smallest.
}

// A matrix of any codes with scales of the wanted kind: no quantizer is needed to test a product.
inline std::vector<std::byte> RandomFile(WeightFormat format, uint32_t rows, uint32_t cols,
                                         Scales scales, Rng& rng) {
  std::vector<std::byte> file(rows * FileRowBytes(format, cols));
  if (format == WeightFormat::kF32 || format == WeightFormat::kBF16) {
    const size_t bytes = TraitsOf(format).block_bytes;
    for (size_t i = 0; i < file.size(); i += bytes) {
      const float value = FloatFromHalf(RandomHalf(scales, rng)) * rng.Normal();
      std::memcpy(&file[i], reinterpret_cast<const char*>(&value) + 4 - bytes, bytes);
    }
    return file;
  }
  if (format == WeightFormat::kR8) {  // Its codes have limits, which the encoder keeps.
    std::vector<float> row(cols);
    for (size_t at = 0; at < file.size(); at += file.size() / rows) {
      for (float& value : row) value = FloatFromHalf(RandomHalf(scales, rng));
      EncodeRow(format, row, {&file[at], file.size() / rows});
    }
    return file;
  }
  for (std::byte& b : file) b = static_cast<std::byte>(rng.Below(256));
  const uint32_t block_bytes = TraitsOf(format).block_bytes;
  float row_scale = 0;
  for (size_t block = 0; block < file.size(); block += block_bytes) {
    for (const uint32_t offset : HalfOffsets(format)) {
      const uint16_t half = RandomHalf(scales, rng);
      std::memcpy(&file[block + offset], &half, 2);
    }
    if (format == WeightFormat::kMXFP4) file[block] = RandomExponent(scales, rng);
    if (format == WeightFormat::kNVFP4) {
      if (block % (file.size() / rows) == 0)
        row_scale = FloatFromHalf(RandomHalf(scales, rng)) / 77;
      std::memcpy(&file[block], &row_scale, 4);
    }
  }
  return file;
}

}  // namespace kvasir

#endif  // KVASIR_KERNELS_WEIGHTS_RANDOM_FILE_FOR_TEST_H_
