// The GPU kernels: their names, parameters and block sizes. One list, from which the entry points of
// the PTX, the table of the simulated device and KernelId are made.
//
// Pointers are addresses of the device. Plain data only: the struct is what the kernel receives.
// Activations that meet quantized weights are records, as on the CPU (kernels/matmul/layout.h), in
// another order: [row][32-block][kRecordBytes].
#ifndef KVASIR_GPU_KERNEL_LIST_H_
#define KVASIR_GPU_KERNEL_LIST_H_

#include <stddef.h>
#include <stdint.h>

#include "kernels/attention/kv_type.h"
#include "kernels/matmul/layout.h"
#include "kernels/rows/logits_row.h"
#include "kernels/weights/format_list.h"

namespace kvasir::gpu {

// The host's description of a row of the step. The record of a row begins with it, and then has the
// numbers of its position (model/position_table.h) and the row of the residual stream, which begins as the
// token's embedding.
struct StepRow {
  uint32_t position;
  uint32_t table[2];  // By KV group: where the sequence's block numbers begin in the block table.
  uint32_t staged;    // Staged keys: where those of the row's own unit are (LayerKv::staged).
};

// A unit of 16 staged keys that is complete, and where its quantized form goes.
struct CompleteUnit {
  uint32_t staged;
  uint32_t block[2];  // By KV group.
  uint32_t unit;      // In the block.
};

// x += branch_scale * [norm](branch), if there is a branch; then records (and floats) of
// scale * norm(x).
struct NormalizeParams {
  char* rows;  // StepRow records.
  size_t row_stride;
  size_t x_offset;           // In the record of a row.
  const uint32_t* sources;   // Row of each output row; null: the same.
  const float* branch;       // [rows][width] or null.
  const float* branch_norm;  // [width] or null.
  const float* norm;         // [width]
  unsigned char* records;
  float* values;  // [rows][width] or null.
  float* hidden;  // The same without the scale, or null.
  uint32_t width;
  float epsilon;
  float branch_scale;
  float scale;
};

// Products of the same activations with up to three matrices of one format and width.
struct ProductParams {
  struct Matrix {
    const unsigned char* weights;
    float* out;
    size_t out_stride;  // In floats, from row to row.
    uint32_t out_rows;
    uint32_t panels;
  };
  Matrix matrix[3];
  size_t panel_bytes;
  const unsigned char* records;
  const float* values;  // [rows][32 * blocks], for weights that are floats.
  uint32_t blocks;
  uint32_t rows;
  uint32_t add;  // 1: out += the product.
};

// Records (and floats) of the gated activation.
struct ActivateParams {
  const float* gate;  // [rows][width]
  const float* up;
  unsigned char* records;
  float* values;  // [rows][width] or null.
  uint32_t width;
  uint32_t is_gelu;
};

// Where the KV of one layer lies.
struct LayerKv {
  char* blocks;  // Block 0 of the group.
  size_t block_bytes;
  size_t offset;      // From a block's start to the layer's first K unit.
  size_t head_bytes;  // From one KV head's K to the next one's.
  size_t v_offset;    // From a KV head's K units to its V units.
  uint32_t k_unit_bytes;
  uint32_t v_unit_bytes;
  // Staged keys (int4): units of f16 keys, staged_bytes apart, that belong to a sequence or to a part of
  // the step's tokens.
  char* staged;
  size_t staged_bytes;
  size_t staged_head_bytes;
  const uint32_t* table;  // Block numbers of all sequences.
  uint32_t group;
  uint32_t block_tokens;
  KvType k_type;
  KvType v_type;
};

// Bias, norm and RoPE of each head; K and V go to their blocks.
struct PrepareHeadsParams {
  const char* rows;
  size_t row_stride;
  size_t angle_offset;   // In the record of a row: cosines, then sines.
  size_t factor_offset;  // Likewise: the factor of the queries; 0: none.
  float* q;              // [rows][heads][head_dim], changed in place.
  const float* k;        // [rows][kv_heads][head_dim]
  const float* v;
  const float* bias[3];  // For q, k and v; null: none.
  const float* norm[2];  // For q and k; null: none.
  LayerKv kv;
  uint32_t heads;
  uint32_t kv_heads;
  uint32_t head_dim;
  uint32_t rope_dim;
  uint32_t rope_halves;  // 1: RopePairing::kHalves.
  float epsilon;
};

// Quantizes complete units of staged keys of one layer.
struct QuantizeKeysParams {
  const uint32_t* unit_count;  // The launch may have more blocks than this.
  const CompleteUnit* units;
  LayerKv kv;
  uint32_t head_dim;
};

// A run of chunks for a tile: rows of one sequence that see the same chunks and end in the same unit.
// Each chunk gives each row a state, which is a softmax that is not divided yet. States must be joined from
// the first chunk to the last. So only the first piece of a tile joins its own.
struct AttendPiece {
  uint32_t row;
  uint32_t rows;  // 0: there is no such piece in this step.
  uint32_t chunk;
  uint32_t chunks;
  uint32_t state;  // The first one that it writes. They are in the order [chunks][rows].
  uint32_t joins;  // 1: it leaves one state for each row.
};

// The states that the pieces leave for a row.
struct RowStates {
  uint32_t first;
  uint32_t count;
  uint32_t stride;
};

// A block for each piece, KV head and up to kQueries of its query heads.
struct AttendParams {
  const char* rows;
  size_t row_stride;
  const AttendPiece* pieces;
  const float* q;  // [rows][heads][head_dim]
  float* states;   // [states][heads][StateFloats]
  LayerKv kv;
  uint32_t heads;
  uint32_t kv_heads;
  uint32_t head_dim;
  uint32_t window;  // 0: all.
  float scale;
  float cap;
};

// Joins the states of each head and writes records (and floats) of the attended values.
struct JoinChunksParams {
  const RowStates* rows;
  const float* states;
  unsigned char* records;
  float* values;  // [rows][heads][head_dim] or null.
  uint32_t heads;
  uint32_t head_dim;
  KvType v_type;
};

// Soft cap of logits, and the largest of each block of 512.
struct LogitsParams {
  float* logits;  // [rows][vocab]
  float* maxima;  // [rows][blocks]
  uint32_t vocab;
  float cap;  // 0: none.
};

// At least the `wanted` largest logits of each row: how many, then the index and the bits of each, in any
// order. If there are more than kMostFound, the whole row and its maxima are written to the host.
struct LargestParams {
  const float* logits;
  const float* maxima;
  const uint32_t* wanted;  // [rows]; 0: nothing of this row.
  int32_t* found;          // [rows][kFoundNumbers]
  float* host_logits;      // Page-locked memory of the host.
  float* host_maxima;
  uint32_t vocab;
};

// Measures the device: reads memory, or multiplies on the tensor cores.
struct MeasureParams {
  const char* data;
  int32_t* out;     // Never written, but the kernel cannot know that.
  uint64_t bytes;   // To read; a multiple of 1024.
  uint32_t rounds;  // In each, a warp has 8 tensor-core instructions.
  uint32_t blocks;
};

// For each 16 channels, a head's state has their sums of p * v, the largest score and the sum of p.
constexpr uint32_t StateFloats(uint32_t head_dim) { return head_dim / 16 * 18; }

constexpr uint32_t FirstSeen(uint32_t position, uint32_t window) {
  return window != 0 && position >= window ? position - window + 1 : 0;
}

constexpr uint32_t DivideUp(uint32_t count, uint32_t by) { return (count + by - 1) / by; }

// Sizes that kernels and host agree on.
constexpr uint32_t kRowWarps = 8;     // Warps in a block of the kernels for rows.
constexpr uint32_t kQueries = 16;     // Rows times heads that a block of `attend` computes.
constexpr uint32_t kMostFound = 255;  // The most logits that `find_largest` lists.
constexpr uint32_t kFoundNumbers = 2 * kMostFound + 2;
constexpr uint32_t kFewRows = 8;      // Rows of a block of `few_rows_*`.
constexpr uint32_t kFewWarps = 8;     // Its warps that multiply. One more adds for each two rows.
constexpr uint32_t kManyPanels = 16;  // Panels and rows of a block of `many_rows_*`.
constexpr uint32_t kManyRows = 32;    // A block of `some_rows_*` has as many rows, and one panel.

constexpr uint32_t FewRowsWarps(uint32_t rows) { return kFewWarps + DivideUp(rows, 2); }

// KERNEL(name, parameters, warps of a block, the function that does it)
#define KVASIR_GPU_FEW_KERNELS(KERNEL, F, ...)                                              \
  KERNEL(one_row_##F, ProductParams, FewRowsWarps(1), (MultiplyFew<WeightFormat::k##F, 1>)) \
  KERNEL(few_rows_##F, ProductParams, FewRowsWarps(8), (MultiplyFew<WeightFormat::k##F, 8>))
#define KVASIR_GPU_QUANTIZED_KERNELS(KERNEL, F, ...)                                \
  KVASIR_GPU_FEW_KERNELS(KERNEL, F, )                                               \
  KERNEL(some_rows_##F, ProductParams, 4, (MultiplyMany<WeightFormat::k##F, 1, 1>)) \
  KERNEL(many_rows_##F, ProductParams, 4, (MultiplyMany<WeightFormat::k##F, 4, 4>))
#define KVASIR_GPU_KERNELS(KERNEL)                                  \
  KERNEL(normalize, NormalizeParams, 8, Normalize)                  \
  KERNEL(activate, ActivateParams, 8, Activate)                     \
  KERNEL(prepare_heads, PrepareHeadsParams, 8, PrepareHeads)        \
  KERNEL(quantize_keys, QuantizeKeysParams, 8, QuantizeKeys)        \
  KERNEL(attend_f16_f16, AttendParams, 8, (Attend<kF16, kF16>))     \
  KERNEL(attend_f16_int8, AttendParams, 8, (Attend<kF16, kInt8>))   \
  KERNEL(attend_f16_int4, AttendParams, 8, (Attend<kF16, kInt4>))   \
  KERNEL(attend_int8_f16, AttendParams, 8, (Attend<kInt8, kF16>))   \
  KERNEL(attend_int8_int8, AttendParams, 8, (Attend<kInt8, kInt8>)) \
  KERNEL(attend_int8_int4, AttendParams, 8, (Attend<kInt8, kInt4>)) \
  KERNEL(attend_int4_f16, AttendParams, 8, (Attend<kInt4, kF16>))   \
  KERNEL(attend_int4_int8, AttendParams, 8, (Attend<kInt4, kInt8>)) \
  KERNEL(attend_int4_int4, AttendParams, 8, (Attend<kInt4, kInt4>)) \
  KERNEL(join_chunks, JoinChunksParams, 8, JoinChunks)              \
  KERNEL(finish_logits, LogitsParams, 8, FinishLogits)              \
  KERNEL(find_largest, LargestParams, 8, FindLargest)               \
  KERNEL(measure_reads, MeasureParams, 8, MeasureReads)             \
  KERNEL(measure_products, MeasureParams, 8, MeasureProducts)       \
  KVASIR_WEIGHT_FORMATS(KVASIR_GPU_FEW_KERNELS, KVASIR_GPU_QUANTIZED_KERNELS, KERNEL)

#define KVASIR_GPU_KERNEL_ID(name, params, warps, function) name,
enum class KernelId : uint32_t { KVASIR_GPU_KERNELS(KVASIR_GPU_KERNEL_ID) kCount };
#undef KVASIR_GPU_KERNEL_ID

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNEL_LIST_H_
