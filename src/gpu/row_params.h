// The parameters of the kernels that work row by row. Plain data, for the host and for kernels.
// Pointers are addresses of the device.
#ifndef KVASIR_GPU_ROW_PARAMS_H_
#define KVASIR_GPU_ROW_PARAMS_H_

#include <cstdint>

#include "gpu/product_params.h"
#include "kernels/rows/best_logits.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"

namespace kvasir::gpu {

// The shared memory in which a warp rearranges 256 floats, with gaps against bank conflicts.
inline constexpr uint32_t kRoomFloats = 288;
inline constexpr uint32_t kRowWarps = 8;  // In a block, unless its parameters say otherwise.
inline constexpr uint32_t kRoomsBytes = kRowWarps * kRoomFloats * sizeof(float);

inline constexpr uint32_t kNoRow = UINT32_MAX;  // In a list of rows: nothing is computed there.

// The result of a part, which joins the stream as in model/cpu/stream.h. Null vectors are left out:
//   sum = (x + scale * norm(rows + bias) + late_bias) * sum_scale
struct Branch {
  const float* rows;  // Null: the sum is x, and is not written.
  bool is_gathered;   // Its rows are numbered as those of x.
  const float* bias;
  const float* norm;
  const float* late_bias;
  const float* sum_scale;  // One number.
  float epsilon;
  float scale;
};

// `to` = scale * norm(sum). A block for each row.
struct NormalizeParams {
  const float* x;           // [rows][columns], as are the other rows here.
  const uint32_t* sources;  // The row of x for each row; null: the same.
  Branch branch;
  const float* norm;  // Null: the sum stays as it is.
  float* sum;         // May be x, if there are no sources.
  float* hidden;      // Gets norm(sum), unless it is null.
  Activations to;
  float epsilon;
  float scale;

  static constexpr uint32_t kMaxWarps = 16;
  constexpr uint32_t warps() const {
    const uint32_t spans = DivideUp(to.columns, kSpanColumns);
    return DivideUp(spans, DivideUp(spans, kMaxWarps));
  }
  constexpr uint32_t shared_bytes() const {
    return (to.columns + warps() * kRoomFloats + 1) * sizeof(float);
  }
};

// `to` = the gated activation. A warp for each 256 columns of each row.
struct ActivateParams {
  const float* gates;
  const float* ups;
  uint32_t gate_stride, up_stride;
  const uint32_t* up_rows;  // The row of `ups` for each row; null: the same.
  Activations to;
  Activation activation;
  float gate_cap, up_cap;  // As in Experts.
  // The expert of each row, or null. Then the others are by expert, and each may be null.
  const uint32_t* experts;
  const float* scales;
  const float* gate_biases;
  const float* up_biases;
};

// Copies runs of words within the step's input. A warp for each run.
struct WordRun {
  uint32_t from, to, count;
};
struct PatchParams {
  uint32_t* input;
  const WordRun* runs;
};

// What the host wants of a row of logits.
struct LogitsWish {
  uint32_t best_count;        // As BestWish::count.
  float inverse_temperature;  // 0: no mass.
  uint32_t wants_sums;
};

// Caps the logits, and summarizes each block. A warp for each row (x) and block (y).
struct LogitsParams {
  float* logits;  // [rows][stride]
  // [rows][3][blocks] Maxima and sums as in LogitsRow, and the sums at the row's temperature.
  float* summaries;
  const LogitsWish* wishes;  // [rows]
  uint32_t vocab;
  uint32_t stride;
  float cap;  // 0: none.

  constexpr uint32_t blocks() const { return DivideUp(vocab, kLogitsBlock); }
};

// As BestLogits. A count of 0 means that the row has too many equal logits at its top, or broken ones.
struct ListedRow {
  uint32_t count;
  float mass;
  uint32_t ids[kMaxBestLogits];
  float values[kMaxBestLogits];
};

// A block for each row. Both results lie in page-locked memory of the host.
struct ListParams {
  static constexpr uint32_t kBins = 256;
  static constexpr uint32_t kSharedBytes = 4 * (kBins + 2 * kMaxBestLogits + 16);

  LogitsParams from;
  ListedRow* listed;  // [rows]
  float* summaries;   // [rows][2][blocks] Only for rows that want sums.
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_ROW_PARAMS_H_
