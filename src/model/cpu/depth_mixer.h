// CpuDepthMixer: keeps the sums of a step, and computes the DepthMixer parts
// (model/layers/depth_mixer.h).
//
// Two phases: the last result joins its sum; the mixtures. Gates add three: Wdown; Wgain and Wforget;
// the gating. Parts write their results straight into the convolution's records. Thread: as CpuStep.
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
  // All but `config` must outlive this object.
  CpuDepthMixer(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& states,
                CpuStep& step, CpuStream& stream);
  void LayOut(ScratchLayout& scratch);  // After the stream and the states.

  // Sets x and the further inputs.
  void Run(int worker, const DepthMixer& mixer, const BoundPart& part, const BoundPart* before);
  Activations key_input() const { return Shaped(inputs_[1].mixture); }
  Activations value_input() const { return Shaped(inputs_[2].mixture); }

 private:
  struct Buffer {
    uint32_t cols = 0;
    float* values = nullptr;
    std::byte* quantized = nullptr;
    std::byte* rotated = nullptr;

    std::span<float> operator[](uint32_t row) const { return {RowOf(values, row, cols), cols}; }
  };
  struct InputBuffers {
    Buffer mixture;  // x itself for the first input.
    Buffer message;
    Buffer pair;  // The input of Wdown; later the two gates.
    Buffer low;   // Its output.
  };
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
  std::span<float> Normed(uint32_t row, uint32_t sum) const {
    return normed_[row].subspan(size_t{sum} * width_, width_);
  }
  template <typename Body>
  void ShareInputs(const Site& site, Body body);
  void TakeUp(const Site& site, uint32_t row) const;
  void Mix(std::span<const uint32_t> sums, std::span<const float> query, uint32_t row,
           std::span<float> out) const;
  void MixInput(const Site& site, uint32_t row, uint32_t input) const;
  void MultiplyGates(const Site& site);
  void Gate(uint32_t row, uint32_t input) const;
  void Finish(const Site& site, uint32_t row, uint32_t input) const;

  StateStaging& states_;
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t sum_count_;  // 0: the model has no such parts.
  const uint32_t rank_;       // The same in all of them.
  const uint32_t width_;
  const float norm_eps_;
  std::map<const BoundPart*, Blend> blends_;
  Buffer sum_;     // The newest one.
  Buffer normed_;  // All of them, side by side.
  std::array<InputBuffers, DepthMixer::kMaxInputs> inputs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_DEPTH_MIXER_H_
