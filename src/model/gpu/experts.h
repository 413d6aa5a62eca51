// GpuExperts: launches the kernels of the Experts parts (model/layers/experts.h).
//
// The device routes the rows and sorts them by expert (gpu/expert_params.h), so the host never learns
// the choices, and graphs can hold all launches. One launch multiplies a matrix of all experts. The
// shared expert is a dense network.
#ifndef KVASIR_MODEL_GPU_EXPERTS_H_
#define KVASIR_MODEL_GPU_EXPERTS_H_

#include <cstddef>
#include <cstdint>
#include <string_view>

#include "gpu/expert_params.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/step.h"

namespace kvasir {

class GpuExperts {
 public:
  // The settings that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"expert_count",
                                                   "used_experts",
                                                   "scoring",
                                                   "expert_groups",
                                                   "used_expert_groups",
                                                   "normalizes_weights",
                                                   "weights_scale",
                                                   "d_expert",
                                                   "activation",
                                                   "fused_gate_up",
                                                   "choice_bias",
                                                   "expert_biases",
                                                   "d_shared_expert",
                                                   "shared_gate",
                                                   "beside_dense",
                                                   "gate_cap",
                                                   "up_cap"};

  // All references must outlive this object.
  GpuExperts(const Weights& weights, const GpuFeedForward& feed_forward, GpuStep& step);
  void LayOut(ScratchLayout& layout);

  void Launch(GpuStream& stream, const Experts& experts, const BoundPart& part) const;

 private:
  struct Job;

  gpu::ActivateParams ActivationOf(const Experts& experts, const GpuWeights::Stack& gate_up) const;
  void Route(GpuStream& stream, const Job& job) const;
  void LaunchShared(GpuStream& stream, const Job& job) const;
  void LaunchRouted(const GpuStream& stream, const Job& job) const;
  void Multiply(const Job& job, const GpuWeights::Stack& stack, const gpu::Activations& x,
                float* out) const;
  void Join(const GpuStream& stream, const Job& job) const;

  const GpuFeedForward& feed_forward_;
  const GpuStep& step_;
  gpu::Kernel<gpu::RouteParams> route_;
  gpu::Kernel<gpu::GroupParams> group_;
  gpu::Kernel<gpu::JoinParams> join_;
  uint32_t max_slots_ = 0;  // 0: the model has no experts.

  gpu::GroupParams lists_ = {};  // Only its pointers are set.
  float* products_ = nullptr;    // [slots, d_model]
  float* shared_ = nullptr;      // [rows, d_model] The shared expert's.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_EXPERTS_H_
