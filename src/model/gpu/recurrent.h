// GpuRecurrent: launches the kernels of the recurrent parts. model/recurrent_phases.h has their
// phases, which the CPU shares.
#ifndef KVASIR_MODEL_GPU_RECURRENT_H_
#define KVASIR_MODEL_GPU_RECURRENT_H_

#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "model/batch.h"
#include "model/gpu/kv_memory.h"
#include "model/gpu/step.h"
#include "model/recurrent_phases.h"
#include "model/state_plan.h"

namespace kvasir {

class GpuRecurrent {
 public:
  // The settings of all three kinds that it applies (support.h).
  static constexpr std::string_view kSettings[] = {
      "state_head_count", "state_head_dim",   "state_key_count",
      "state_key_dim",    "convolution_taps", "grouped_heads",
      "sigmoid_gate",     "convolution_bias", "convolution_width"};

  // `parts` are all of the model. They and the references must outlive this object.
  GpuRecurrent(std::span<const BoundPart> parts, const GpuKvMemory& kv, GpuStep& step);
  void LayOut(ScratchLayout& layout);

  // Writes the places of the sequences' states to the step's input.
  void Plan(const Batch& batch);
  // REQUIRES: the stream has all rows, and `part` is an element of `parts`.
  template <Recurrent Kind>
  void Launch(GpuStream& stream, const Kind& kind, const BoundPart& part) const;

 private:
  class Phases;       // The Device for one part.
  class Requirement;  // One that only requires the kernels.

  const std::span<const BoundPart> parts_;
  const GpuKvMemory& kv_;
  GpuStep& step_;
  std::vector<StateShare> shares_;  // [parts]; empty if the model has no states.
  GpuStepInput::Place<StateSequence> sequences_;
  GpuStepInput::Place<uint32_t> row_sequences_, borders_;
  uint32_t max_width_ = 0;
  float* results_ = nullptr;  // [rows, width]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_RECURRENT_H_
