// GpuStep: what the kernels of a step have in common: its input, the residual stream, and the
// activations that the products read.
//
// The units of the GPU's forward pass (units.h) launch their kernels through one GpuStep. Each is set
// up in three calls: its constructor requires kernels and reserves room, LayOut places its scratch
// memory, and Allocate takes what else it needs.
#ifndef KVASIR_MODEL_GPU_STEP_H_
#define KVASIR_MODEL_GPU_STEP_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <numeric>
#include <span>
#include <string_view>

#include "gpu/device.h"
#include "gpu/matrices.h"
#include "gpu/products.h"
#include "gpu/program_params.h"
#include "gpu/row_params.h"
#include "model/config/model_config.h"
#include "model/gpu/step_input.h"
#include "model/gpu/weights.h"
#include "model/runner.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

// The rows that a part computes. After the last KV or state is stored, only those with logits go on.
enum class StepRowSet : uint8_t { kAll, kWithLogits };

// The residual stream, while kernels are launched. The result of a part joins it in the next norm.
struct GpuStream {
  StepRowSet which = StepRowSet::kAll;
  uint32_t rows = 0;           // In the launches. The step may have fewer.
  bool has_many_rows = false;  // Its attention may have tiles of kManyRows.
  // What still lies in the places of all rows, although `which` is kWithLogits.
  bool gathers_x = false, gathers_result = false;
  const BoundPart* before = nullptr;  // The part whose result waits; null: none.
};

class GpuStep {
 public:
  // The settings of all kinds of parts that this class applies.
  static constexpr std::string_view kSettings[] = {"post_norms",    "residual_scale",
                                                   "without_norm",  "sum_scale",
                                                   "post_norm_eps", "tensors_of_layer"};

  // All references must outlive the step. `weights` may be an outline, and `sent` empty, as long as
  // nothing is launched.
  GpuStep(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
          const StepLimits& limits, gpu::Device& device);
  // Before LayOut: room beyond what the dense matrices need.
  void ReserveProjected(size_t floats) { projected_floats_ = std::max(projected_floats_, floats); }
  void ReserveActivations(WeightFormat format, uint32_t rows, uint32_t columns);
  void LayOut(ScratchLayout& layout);

  // Writes the numbers of the batch's rows and sequences to the input, and the rows with logits.
  void Plan(const Batch& batch, uint32_t launched_logits_rows);

  const ModelConfig& config() const { return config_; }
  const StepLimits& limits() const { return limits_; }
  const GpuWeights& weights() const { return sent_; }
  gpu::Device& device() const { return device_; }
  GpuStepInput& input() { return input_; }
  const gpu::Products& products(WeightFormat format) const { return products_.at(format); }

  // Addresses of the device. live_rows has the number of rows that the step really has. sources has
  // the step's row for each of them, and is null for kAll.
  const uint32_t* live_rows(StepRowSet which) const {
    return input_.device(counts_) + static_cast<size_t>(which);
  }
  const uint32_t* live_sequences() const { return input_.device(counts_) + 2; }
  const uint32_t* sources(StepRowSet which) const {
    return which == StepRowSet::kAll ? nullptr : input_.device(sources_);
  }
  float* x(StepRowSet which) const { return which == StepRowSet::kAll ? x_ : narrow_x_; }
  float* projected() const { return projected_; }  // The products of a part's input.
  float* result() const { return result_; }        // [rows, d_model] That of a part.

  // Where a kernel leaves so many rows for a stack to multiply.
  gpu::Activations ActivationsFor(const GpuWeights::Stack& stack, uint32_t rows) const;
  // Lets a waiting result join the stream, and fills `to` with scale * norm(stream). `hidden` gets the
  // norm itself, unless it is null.
  void Normalize(GpuStream& stream, std::span<const float> norm, const gpu::Activations& to,
                 float scale = 1, float* hidden = nullptr) const;
  // Fills `to` with the norms of these rows of the stream. REQUIRES: no result waits.
  void Gather(const GpuStream& stream, const uint32_t* rows, std::span<const float> norm,
              const gpu::Activations& to) const;
  // Rows of `out` lie `stride` apart, or stack.outputs if that is 0.
  void Multiply(const GpuWeights::Stack& stack, const gpu::Activations& x, float* out,
                uint32_t stride = 0) const;
  // Normalizes the stream for a part, and leaves its products with the stack of this role in projected().
  const GpuWeights::Stack& Project(GpuStream& stream, const BoundPart& part, uint32_t role,
                                   uint32_t stride = 0) const;

  // Row programs. With `results`, their rows are also written to `to`.
  template <typename Program>
  gpu::Kernel<gpu::ProgramParams<Program>> Require() const {
    return device_.Require<gpu::ProgramParams<Program>>(Program::kName);
  }
  template <typename Program>
  void ForRows(const GpuStream& stream, const Program& program, const float* results = nullptr,
               const gpu::Activations& to = {}) const;

 private:
  gpu::Branch BranchOf(const GpuStream& stream) const;
  void Launch(gpu::NormalizeParams params, std::span<const float> norm,
              const gpu::Activations& to) const;

  const ModelConfig& config_;
  const GpuWeights& sent_;
  const StepLimits limits_;
  const bool adds_plainly_;
  gpu::Device& device_;
  GpuStepInput input_;
  const GpuStepInput::Place<uint32_t> counts_, sources_;
  const gpu::Kernel<gpu::NormalizeParams> normalize_;
  std::map<WeightFormat, gpu::Products> products_;

  size_t projected_floats_ = 0;
  std::map<InputForm, gpu::RowTileBytes> activation_bytes_;
  float* x_ = nullptr;         // [rows, d_model]
  float* narrow_x_ = nullptr;  // [logits rows, d_model]
  float* result_ = nullptr;
  float* projected_ = nullptr;
  gpu::Activations activations_;  // With all forms that any matrix needs.
};

template <typename Program>
void GpuStep::ForRows(const GpuStream& stream, const Program& program, const float* results,
                      const gpu::Activations& to) const {
  constexpr uint32_t kLeastColumns = 512, kWarpColumns = 128;
  const uint32_t step = std::lcm(program.column_step(), results == nullptr ? 1 : gpu::kSpanColumns);
  const uint32_t columns = gpu::RoundUp(kLeastColumns, step);
  const uint32_t warps =
      std::min(gpu::DivideUp(std::min(columns, program.columns()), kWarpColumns), gpu::kRowWarps);
  device_.Launch(Require<Program>(),
                 {stream.rows, gpu::DivideUp(program.columns(), columns), warps, gpu::kRoomsBytes},
                 {program, live_rows(stream.which), columns, results, to});
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_STEP_H_
