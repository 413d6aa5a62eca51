// CpuGateUp: the first half of a feed-forward network, activation(x Wgate) * (x Wup), for dense
// networks and for experts.
//
// It fuses the two matrix multiplications, the activation and the quantization to int8. It does so
// for a few output columns at a time, which stay in the nearest cache. Thread: each worker has its
// own.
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
    // Soft caps for the two products; set both, or leave both 0 for none. With them, the result is
    // cap(gate) * sigmoid(gate) * cap(up), whatever `activation` is.
    float gate_cap = 0.0f;
    float up_cap = 0.0f;
    float scale = 1.0f;  // Multiplies both products.
    // The LoRA adapters, or null. CpuStep::Shrink must have run for the products {gate, up}, in
    // this order.
    const CpuAdapters* adapters = nullptr;
  };
  // A rectangle of the output, which one worker computes.
  struct Task {
    uint32_t row_block;  // The rows, as RowBlockStart divides the input.
    uint32_t begin;      // The columns [begin, end), counted in blocks of 32.
    uint32_t end;
  };

  // How many blocks of columns a task should have, if `workers` threads share `blocks` of them, and
  // the input has `rows` rows.
  static uint32_t BlocksPerTask(uint32_t blocks, uint32_t rows, uint32_t workers);

  // Takes this worker's buffers from `scratch`, for inputs of up to `max_rows` rows. Call it before
  // Compute.
  void LayOut(uint32_t max_rows, ScratchLayout& scratch);

  // Writes the task's rectangle as int8 to output.quantized, and as floats to `floats`
  // [rows, output.cols]. Either may be null. Returns the bytes of the weights that it read.
  size_t Compute(const Network& network, const Activations& input, Task task,
                 const Activations& output, float* floats) const;

 private:
  // Computes a piece of a task that fits the buffers. Returns the bytes of LoRA weights that it
  // read.
  size_t ComputePiece(const Network& network, const Activations& input, Task piece,
                      const Activations& output, float* floats) const;

  float* gate_ = nullptr;  // The two products of a piece.
  float* up_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_GATE_UP_H_
