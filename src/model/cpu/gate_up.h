// CpuGateUp: the first half of a feed-forward network, for the dense one and for experts.
//
// It computes the products with gate and up, the activation and its int8 form for a few columns at
// a time, while all of it is in the nearest cache. Thread: each worker has its own.
#ifndef KVASIR_MODEL_CPU_GATE_UP_H_
#define KVASIR_MODEL_CPU_GATE_UP_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/matmul/matmul.h"
#include "kernels/rows/row_ops.h"
#include "model/scratch_layout.h"

namespace kvasir {

class CpuAdapters;

class CpuGateUp {
 public:
  struct Network {
    Activation activation;
    PackedMatrix gate;  // Only if the activation has a gate.
    PackedMatrix up;
    std::span<const float> gate_bias = {};  // Empty: none.
    std::span<const float> up_bias = {};
    float gate_cap = 0.0f;  // As in Experts.
    float up_cap = 0.0f;
    float scale = 1.0f;                     // For both products.
    const CpuAdapters* adapters = nullptr;  // If set, their slot 0 is for gate, and 1 for up.
  };
  // Some blocks of 32 columns, in one block of rows.
  struct Claim {
    uint32_t row_block;
    uint32_t begin;
    uint32_t end;
  };

  // How many of `blocks` blocks of columns a worker should claim at once.
  static uint32_t Grain(uint32_t blocks, uint32_t rows, uint32_t workers);

  void LayOut(uint32_t max_rows, ScratchLayout& scratch);

  // Fills the claim's part of output.quantized and of `floats` [rows, output.cols], unless they are null.
  // Returns the bytes of the weights that it read.
  size_t Compute(const Network& network, const Activations& input, Claim claim,
                 const Activations& output, float* floats) const;

 private:
  // Returns the bytes that it read of adapters.
  size_t ComputePiece(const Network& network, const Activations& input, Claim piece,
                      const Activations& output, float* floats) const;

  float* gate_ = nullptr;
  float* up_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_GATE_UP_H_
