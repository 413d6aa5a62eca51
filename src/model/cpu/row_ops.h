// CpuRowOps: the operations of row programs (kernels/rows/row_program.h), for one worker.
// kernels/rows/row_ops.h and kernels/recurrent/recurrent.h say what most of them compute.
#ifndef KVASIR_MODEL_CPU_ROW_OPS_H_
#define KVASIR_MODEL_CPU_ROW_OPS_H_

#include <algorithm>
#include <array>
#include <cstdint>
#include <span>

#include "kernels/recurrent/recurrent.h"
#include "kernels/recurrent/state_shape.h"
#include "kernels/rows/row_ops.h"
#include "kernels/rows/row_program.h"
#include "model/step_counters.h"

namespace kvasir {

struct CpuRowOps {
  MovedBytes& moved;

  static void Copy(float* to, const float* from, uint32_t count) { std::copy_n(from, count, to); }
  // A copy into the KV memory.
  void Save(float* to, const float* from, uint32_t count) const {
    Copy(to, from, count);
    moved.kv_written += count * sizeof(float);
  }
  // `first` and `second` get `count` values each, which take turns in runs in `both`.
  static void Deal(float* first, float* second, const float* both, uint32_t run, uint32_t count) {
    for (size_t at = 0; at < count; at += run) {
      Copy(first + at, both + 2 * at, run);
      Copy(second + at, both + 2 * at + run, run);
    }
  }

  static void Add(float* x, const float* y, uint32_t count) { kvasir::Add({x, count}, {y, count}); }
  static void MultiplyBy(float* x, const float* y, uint32_t count) {
    kvasir::MultiplyBy({x, count}, {y, count});
  }
  static void Scale(float* x, float factor, uint32_t count) { kvasir::Scale({x, count}, factor); }
  static void SigmoidGate(float* x, const float* gates, uint32_t count) {
    kvasir::SigmoidGate({x, count}, {gates, count});
  }
  static void SiluGate(float* x, const float* gates, uint32_t count) {
    GatedActivation(Activation::kSilu, {gates, count}, {x, count}, {x, count});
  }
  static void Strengths(float* x, uint32_t count) { kvasir::Strengths({x, count}); }
  static void Decays(float* steps, const float* bias, const float* rates, float* decays,
                     uint32_t count) {
    kvasir::Decays({steps, count}, {bias, count}, {rates, count}, {decays, count});
  }

  // These three treat each group of `width` of the `count` values by itself.
  static void ScaleGroups(float* x, uint32_t count, uint32_t width, const float* factors) {
    for (uint32_t at = 0; at < count; at += width) Scale(x + at, factors[at / width], width);
  }
  static void ScaleToLengths(float* x, uint32_t count, uint32_t width, float length,
                             float epsilon) {
    for (uint32_t at = 0; at < count; at += width) ScaleToLength({x + at, width}, length, epsilon);
  }
  static void RmsNorms(float* x, uint32_t count, NormedGroups norm) {
    for (uint32_t at = 0; at < count; at += norm.width, norm.weights += norm.weight_stride) {
      const std::span<float> group(x + at, norm.width);
      norm.weights == nullptr ? RmsNormUnweighted(group, norm.epsilon)
                              : RmsNorm(group, {norm.weights, norm.width}, norm.epsilon, group);
    }
  }

  // input_of(tap) is null before the text.
  template <typename InputOf>
  static void Convolve(InputOf input_of, uint32_t taps, const float* weights, const float* bias,
                       bool silu, float* out, uint32_t count) {
    std::array<const float*, kMaxTaps> inputs;
    for (uint32_t tap = 0; tap < taps; ++tap) inputs[tap] = input_of(tap);
    kvasir::Convolve(std::span(inputs).first(taps), {weights, size_t{taps} * count},
                     {bias, bias == nullptr ? 0 : count}, silu, {out, count});
  }
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_ROW_OPS_H_
