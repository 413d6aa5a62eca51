// The operands of the kernels that advance a state (recurrent.h). Plain values without methods,
// because the files of all instruction sets include them.
#ifndef KVASIR_KERNELS_RECURRENT_STRIP_H_
#define KVASIR_KERNELS_RECURRENT_STRIP_H_

#include <cstddef>
#include <cstdint>

namespace kvasir {

// The sides of a head's matrix are multiples of this.
inline constexpr uint32_t kStateStep = 16;
// A strip of 128 rows then has 16 KiB, and stays in the first-level cache.
inline constexpr uint32_t kMaxStripCols = 32;

// Some neighbouring columns of one head's matrix.
struct StateStrip {
  float* cells;   // [rows][cols]
  uint32_t rows;  // Channels of a key.
  uint32_t cols;  // 16 or 32.
};

// How consecutive tokens change a strip. Those of token t lie t * stride floats further on.
struct StripUpdates {
  const float* key;    // [rows]
  const float* decay;  // One number.
  float* update;       // [cols]
  size_t stride;
};

// What the same tokens ask of the strip, and what their updates are made from.
struct StripInputs {
  const float* query;     // [rows]
  const float* value;     // [cols]
  const float* strength;  // One number.
  size_t stride;
};

// How a token's update follows from its value.
enum class UpdateRule : uint8_t {
  kAdd,    // update = strength * value
  kDelta,  // update = strength * (value - decay * key S)
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_STRIP_H_
