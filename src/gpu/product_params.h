// The device's layouts of weights and activations, and the parameters of the kernels for matrices.
// Plain data, for the host and for kernels. Pointers are addresses of the device.
//
// Columns are cut into slabs, which zeros fill up. Outputs form panels of 16, and the rows of a
// step form tiles. Weights lie as [slabs][panels] and activations as [slabs][tiles], both with
// their scales apart. So a thread block gets its share of a slab by four plain copies. Such copies
// may reach beyond the last panel or tile; the results of those are not stored.
//
// A tile of int8 codes is [16 pieces][8 rows][16 bytes], which ldmatrix reads without bank
// conflicts. The files of the formats in gpu/kernels describe the other bytes.
#ifndef KVASIR_GPU_PRODUCT_PARAMS_H_
#define KVASIR_GPU_PRODUCT_PARAMS_H_

#include <cstddef>
#include <cstdint>

#include "kernels/matmul/layout.h"
#include "kernels/weights/format_list.h"

namespace kvasir::gpu {

constexpr uint32_t DivideUp(uint32_t count, uint32_t by) { return (count + by - 1) / by; }
constexpr uint32_t RoundUp(uint32_t count, uint32_t to) { return DivideUp(count, to) * to; }

inline constexpr uint32_t kSpanColumns = 256;  // A slab of quantized weights.
inline constexpr uint32_t kPanelOutputs = 16;
inline constexpr uint32_t kTileBytes = 2048;
// So many readable bytes follow all weights and activations, for the copies that reach beyond them.
inline constexpr size_t kSlackBytes = size_t{128} << 10;

struct SlabShape {
  uint32_t columns;
  uint32_t code_bytes;  // For one panel.
  uint32_t scale_bytes;
  uint32_t tile_rows;
  uint32_t tile_scale_bytes;
};

constexpr SlabShape SlabShapeOf(WeightFormat format) {
  const WeightFormatTraits& traits = kWeightFormats[static_cast<size_t>(format)];
  if (format == WeightFormat::kR8) return {kSpanColumns, 4096, 64, 8, 32};
  if (!traits.is_quantized()) return {128, 128 * kPanelOutputs * traits.block_bytes, 0, 4, 0};
  const uint32_t scale_bytes = traits.has_super_blocks() ? 320 : traits.minima != 0 ? 512 : 256;
  return {kSpanColumns, static_cast<uint32_t>(traits.code_bits) * 512, scale_bytes, 8, 512};
}

// Each span of R8 is a slab, and its last 192 columns are two spans.
constexpr uint32_t SlabCount(WeightFormat format, uint32_t columns) {
  const bool has_two_short_spans = format == WeightFormat::kR8 && columns % kSpanColumns == 192;
  return DivideUp(columns, SlabShapeOf(format).columns) + (has_two_short_spans ? 1 : 0);
}

struct Matrix {
  uint8_t* codes = nullptr;
  uint8_t* scales = nullptr;
  uint32_t panels = 0;
  uint32_t columns = 0;
  uint32_t slabs = 0;
  WeightFormat format = WeightFormat::kF32;
  size_t expert_bytes = 0;  // With experts, these are the first one's, and the next lies so far on.
};

// The rows of a step in one InputForm. `codes` is null if no matrix needs that form.
struct RowTiles {
  uint8_t* codes = nullptr;
  uint8_t* scales = nullptr;
};

struct Activations {
  RowTiles floats = {}, blocks = {}, rotated = {};
  uint32_t rows = 0;
  uint32_t columns = 0;
};

// Writes panels of the CPU's layout into a matrix. A warp for each slab (x) and panel (y).
struct RepackParams {
  const uint8_t* panels;
  size_t panel_bytes;
  Matrix to;
  uint32_t first_panel;
};

// Rows that one expert multiplies.
struct ExpertGroup {
  uint32_t expert;
  uint32_t begin, end;  // The first row of a tile, and the end.
};
struct ExpertGroups {
  ExpertGroup* list = nullptr;  // Null: all rows meet the same weights.
  uint32_t* count = nullptr;
  uint32_t max_count = 1;
  uint32_t max_rows = 0;  // In a group.
};

// out[row][output] = the product. Whole panels are written.
struct ProductParams {
  Matrix weights;
  RowTiles x;
  float* out;
  uint32_t out_stride;  // In floats; a multiple of 16.
  uint32_t rows;
  ExpertGroups groups;
};

// How a product is divided. A warp has `panels` by `tiles`, a thread block `across` by `down` warps,
// and its shared memory has `slots` slabs.
struct Tiling {
  uint32_t panels, tiles, across, down, slots;

  constexpr uint32_t threads() const { return 32 * across * down; }
  constexpr uint32_t block_panels() const { return panels * across; }
  constexpr uint32_t block_tiles() const { return tiles * down; }
  constexpr uint32_t shared_bytes(const SlabShape& shape) const {
    return slots * (block_panels() * (shape.code_bytes + shape.scale_bytes) +
                    block_tiles() * (kTileBytes + shape.tile_scale_bytes));
  }
};

// TILING(with, name, the blocks whose registers fit a multiprocessor, the members of Tiling)
// Every quantized format has the first list, and the formats of KVASIR_TUNED_FORMATS also the second.
#define KVASIR_QUANTIZED_TILINGS(TILING, with) \
  TILING(with, 32x8, 1, 1, 1, 2, 1, 8)         \
  TILING(with, 64x64, 2, 2, 2, 2, 4, 2)
#define KVASIR_TUNED_TILINGS(TILING, with) \
  TILING(with, 64x8, 1, 1, 1, 4, 1, 4)     \
  TILING(with, 32x32, 2, 1, 2, 2, 2, 4)    \
  TILING(with, 128x128, 1, 4, 4, 2, 4, 2)
#define KVASIR_FLOAT_TILINGS(TILING, with) \
  TILING(with, 32x4, 1, 1, 1, 2, 1, 5)     \
  TILING(with, 32x16, 2, 1, 2, 2, 2, 3)    \
  TILING(with, 64x32, 2, 2, 2, 2, 4, 2)
#define KVASIR_TUNED_FORMATS(FORMAT, with) \
  FORMAT(with, R8)                         \
  FORMAT(with, Q8_0) FORMAT(with, Q4_K) FORMAT(with, Q6_K) FORMAT(with, Q4_0) FORMAT(with, MXFP4)

// x[row] = scale * the embedding of its token. A warp for each row (x) and slab (y).
struct EmbedParams {
  Matrix table;
  const uint32_t* tokens;
  uint32_t token_stride;
  float scale;
  float* x;  // [rows][table.columns]
};

// Measures the device: reads memory, or multiplies on the tensor cores.
struct MeasureParams {
  const uint8_t* memory;
  uint32_t* out;    // Hardly ever written, but the compiler cannot know that.
  uint64_t bytes;   // To read; a multiple of 4,096.
  uint32_t rounds;  // In each, a warp has 8 tensor-core instructions.
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PRODUCT_PARAMS_H_
