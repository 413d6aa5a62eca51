// CpuDepthMixer: computes the DepthMixers of a model with attention residuals. A "part" is any sublayer,
// and a mixer is a part between two others. model/layers/depth_mixer.h has the formulas.
//
// Such a model has one sum of results for each group of layers, in place of a single residual
// stream. A mixer convolves the last part's result over the tokens, and adds it to the newest sum. It then makes each input of the
// next part as a mixture of the sums. These are two phases, with a barrier after each.
//
// In a model that loops over its layers, a gate also lets in a "message", which is a mixture of the
// sums of the pass before. That adds three phases: the product with the gate's low-rank matrix
// Wdown, those with its matrices Wgain and Wforget, and the gating.
//
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_DEPTH_MIXER_H_
#define KVASIR_MODEL_CPU_DEPTH_MIXER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <span>

#include "model/config/model_config.h"
#include "model/cpu/blend.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuDepthMixer {
 public:
  // `parts` are all parts that this process runs. All but `config` must outlive this object.
  CpuDepthMixer(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& states,
                CpuStep& step, CpuStream& stream);
  // Takes the buffers, and makes all parts write their results where the mixer's convolution reads
  // them. REQUIRES: `stream` and `states` are laid out.
  void LayOut(ScratchLayout& scratch);

  // Writes the next part's input to CpuStream::x. If that part has separate inputs for its keys and
  // values, the two accessors below return them until the next Run. `mixer` is the operation of
  // `part`, which has the weights. `before`, the preceding part, is not used; the runner passes it
  // to all mixers alike.
  void Run(int worker, const DepthMixer& mixer, const BoundPart& part, const BoundPart* before);
  Activations key_input() const { return Shaped(inputs_[1].mixture); }
  Activations value_input() const { return Shaped(inputs_[2].mixture); }

 private:
  // [rows, cols] as floats, and in the int8 forms of Activations where a matrix needs them.
  struct Buffer {
    uint32_t cols = 0;
    float* values = nullptr;
    std::byte* quantized = nullptr;
    std::byte* rotated = nullptr;

    std::span<float> operator[](uint32_t row) const { return {RowOf(values, row, cols), cols}; }
  };
  // For one input of the next part.
  struct InputBuffers {
    Buffer mixture;  // x itself for the first input.
    Buffer message;
    Buffer pair;  // Mixture and message side by side, for Wdown. Later it has the two gates.
    Buffer low;   // The low-rank output of Wdown.
  };
  // The arguments that the private methods share while one worker computes one part.
  struct Site {
    int worker;
    const DepthMixer& mixer;
    const BoundPart& part;

    const PackedMatrix& matrix(uint32_t input, DepthMixer::Tensor tensor) const {
      return part.matrix(DepthMixer::role(input, tensor));
    }
  };

  Activations Shaped(const Buffer& buffer) const {
    return {step_.rows(), buffer.cols, buffer.values, buffer.quantized, buffer.rotated};
  }
  // A row of the sum with this number, normalized.
  std::span<float> Normed(uint32_t row, uint32_t sum) const {
    return normed_[row].subspan(size_t{sum} * width_, width_);
  }
  // A phase that calls body(row, input) for all rows and inputs.
  template <typename Body>
  void ShareInputs(const Site& site, Body body);
  void AddResultToSum(const Site& site, uint32_t row) const;
  // Writes the mixture of the sums with the numbers `sums`, weighted by their scores with `query`.
  void Mix(std::span<const uint32_t> sums, std::span<const float> query, uint32_t row,
           std::span<float> out) const;
  void MixInput(const Site& site, uint32_t row, uint32_t input) const;
  void MultiplyGates(const Site& site);
  void Gate(uint32_t row, uint32_t input) const;
  void NormalizeInput(const Site& site, uint32_t row, uint32_t input) const;

  StateStaging& states_;
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t sum_count_;  // 0: the model has no such parts.
  const uint32_t rank_;       // Outputs of Wdown, which are the same in all mixers.
  const uint32_t width_;      // d_model
  const float norm_eps_;
  std::map<const BoundPart*, Blend> blends_;  // The convolution of each mixer but the first.
  Buffer sum_;                                // The newest sum.
  Buffer normed_;                             // All sums, normalized and side by side.
  // The next part's main input, and then those for its keys and its values.
  std::array<InputBuffers, DepthMixer::kMaxInputs> inputs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_DEPTH_MIXER_H_
