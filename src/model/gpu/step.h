// GpuStep: what the kernels of a step have in common: its input, the residual stream, and the
// activations that the products read.
//
// The units of the GPU's forward pass (attention.h, feed_forward.h, head.h) launch their kernels
// through one GpuStep. Each is set up in three calls: its constructor requires kernels and reserves
// input, LayOut places its scratch memory, and Allocate takes what else it needs.
#ifndef KVASIR_MODEL_GPU_STEP_H_
#define KVASIR_MODEL_GPU_STEP_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <span>
#include <string_view>

#include "gpu/device.h"
#include "gpu/products.h"
#include "gpu/row_params.h"
#include "model/config/model_config.h"
#include "model/gpu/step_input.h"
#include "model/gpu/weights.h"
#include "model/runner.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

// The residual stream, while kernels are launched. The result of a part joins it in the next norm,
// in the same way as in model/cpu/stream.h.
struct GpuStream {
  uint32_t rows = 0;
  const float* x = nullptr;
  const uint32_t* sources = nullptr;  // The row of x for each row; null: the same.
  float* sum = nullptr;               // Where the next norm leaves the stream.
  const BoundPart* before = nullptr;  // The part whose result waits; null: none.
};

class GpuStep {
 public:
  // The settings of all kinds of parts that this class applies.
  static constexpr std::string_view kSettings[] = {"post_norms", "residual_scale"};

  // All references must outlive the step. `weights` may be an outline, and `sent` empty, as long as
  // nothing is launched.
  GpuStep(const ModelConfig& config, const Weights& weights, const GpuWeights& sent,
          const StepLimits& limits, gpu::Device& device);
  void LayOut(ScratchLayout& layout);

  const ModelConfig& config() const { return config_; }
  const StepLimits& limits() const { return limits_; }
  const GpuWeights& weights() const { return sent_; }
  gpu::Device& device() const { return device_; }
  GpuStepInput& input() { return input_; }
  // Room for the products of any part's input.
  float* projected() const { return projected_; }

  // The stream of all rows, which begins with their tokens' embeddings.
  GpuStream Embed(uint32_t rows) const;
  // The stream of some of these rows, from the result of `before` on.
  GpuStream Narrow(uint32_t rows, const uint32_t* sources, const BoundPart& before) const;

  // Where a kernel leaves so many rows for a stack to multiply.
  gpu::Activations ActivationsFor(const GpuWeights::Stack& stack, uint32_t rows) const;
  // Fills `to` with scale * norm(stream). `hidden` gets the norm itself, unless it is null.
  void Normalize(GpuStream& stream, std::span<const float> norm, const gpu::Activations& to,
                 float scale = 1, float* hidden = nullptr) const;
  // The rows of `out` are as long as the stack has outputs, in whole panels.
  void Multiply(const GpuWeights::Stack& stack, const gpu::Activations& x, float* out) const;
  // Normalizes the stream for a part, and leaves its products with the part's first stack in projected().
  void Project(GpuStream& stream, const BoundPart& part, const PackedMatrix& first) const;
  // The last product of a part.
  void MultiplyResult(const GpuWeights::Stack& stack, const gpu::Activations& x) const {
    Multiply(stack, x, branch_);
  }

 private:
  const ModelConfig& config_;
  const Weights& weights_;
  const GpuWeights& sent_;
  const StepLimits limits_;
  gpu::Device& device_;
  GpuStepInput input_;
  const gpu::Kernel<gpu::EmbedParams> embed_;
  const gpu::Kernel<gpu::NormalizeParams> normalize_;
  std::map<WeightFormat, gpu::Products> products_;

  float* x_ = nullptr;         // [rows, d_model]
  float* narrow_x_ = nullptr;  // [logits rows, d_model]
  float* branch_ = nullptr;    // [rows, d_model]
  float* projected_ = nullptr;
  gpu::Activations activations_;  // With all forms that any matrix needs.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_STEP_H_
