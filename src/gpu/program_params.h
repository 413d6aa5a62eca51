// The parameters of the kernels that run row programs (kernels/rows/row_program.h) and scans.
// Plain data, for the host and for kernels. Pointers are addresses of the device.
#ifndef KVASIR_GPU_PROGRAM_PARAMS_H_
#define KVASIR_GPU_PROGRAM_PARAMS_H_

#include <cstdint>

#include "gpu/row_params.h"
#include "kernels/recurrent/row_programs.h"
#include "kernels/rows/row_program.h"

namespace kvasir::gpu {

// A block for each row (x) and range of columns (y).
template <typename Program>
struct ProgramParams {
  Program program;
  const uint32_t* live_rows;  // Later rows only fill up a graph.
  uint32_t block_columns;
  // If it is not null, the program leaves rows of to.columns here, and they are written to `to`.
  // block_columns is then a multiple of 256.
  const float* results;
  Activations to;
};

// A lane keeps a column of a state in its registers.
inline constexpr uint32_t kMaxGpuKeyDim = 128;

// A warp for each strip (x) and sequence (y).
struct ScanParams {
  StateScan scan;
  const uint32_t* live_sequences;

  // The keys, queries and values of the tokens between two borders.
  static constexpr uint32_t kSharedBytes =
      kUnitTokens * (2 * kMaxGpuKeyDim + kMaxStripCols) * sizeof(float);
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PROGRAM_PARAMS_H_
