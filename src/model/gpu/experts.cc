#include "model/gpu/experts.h"

#include <algorithm>
#include <cmath>

namespace kvasir {
namespace {

using gpu::DivideUp;

uint32_t MostSlots(const Experts& experts, uint32_t rows) {
  const uint32_t choices = rows * experts.routing.used;
  return gpu::RoundUp(
      choices + (gpu::kSlotAlignment - 1) * std::min(choices, experts.routing.count),
      gpu::kSlotAlignment);
}

}  // namespace

// One part, for some number of rows.
struct GpuExperts::Job {
  Job(const GpuExperts& unit, const GpuStream& stream, const Experts& kind, const BoundPart& own)
      : step(unit.step_),
        experts(kind),
        part(own),
        gate_up(StackOf(kind.MatricesOf(0, 0).up)),
        down(StackOf(kind.MatricesOf(0, 0).down)),
        lists(unit.lists_) {
    const uint32_t count = experts.routing.count, choices = stream.rows * experts.routing.used;
    busy_experts = std::min(count, choices);
    // Routers favour some experts, so a group should have room for more than the mean.
    usual_rows = std::min(DivideUp(3 * choices, 2 * count), stream.rows);
    lists.of.live_rows = step.live_rows(stream.which);
    lists.of.used = experts.routing.used;
    lists.expert_count = count;
    lists.slot_count = MostSlots(experts, stream.rows);
    lists.groups.max_rows = gpu::kSlotAlignment;
    for (const GpuWeights::Stack* const stack : {&gate_up, &down}) {
      for (const gpu::Matrix& matrix : stack->matrices)
        lists.groups.max_rows = std::max(lists.groups.max_rows, VariantFor(matrix).rows);
    }
    const uint32_t further =
        stream.rows <= lists.groups.max_rows ? 0 : choices / lists.groups.max_rows;
    lists.groups.max_count = std::min(choices, busy_experts + further);
  }

  const GpuWeights::Stack& StackOf(const Experts::Slice& slice) const {
    return step.weights().stack(part.matrix(slice.role));
  }
  const float* vector(uint32_t role) const { return step.weights().vector(part.vector(role)); }
  const gpu::Products::Variant& VariantFor(const gpu::Matrix& matrix) const {
    return step.products(matrix.format).Choose(matrix, usual_rows, busy_experts);
  }

  const GpuStep& step;
  const Experts& experts;
  const BoundPart& part;
  const GpuWeights::Stack& gate_up;
  const GpuWeights::Stack& down;
  gpu::GroupParams lists;
  uint32_t busy_experts = 0, usual_rows = 0;
};

GpuExperts::GpuExperts(const Weights& weights, const GpuFeedForward& feed_forward, GpuStep& step)
    : feed_forward_(feed_forward), step_(step) {
  const ModelConfig& config = step.config();
  max_slots_ = config.Largest<Experts>(
      [&](const Experts& one) { return MostSlots(one, step.limits().max_rows); });
  if (max_slots_ == 0) return;
  route_ = step.device().Require<gpu::RouteParams>("route_experts");
  group_ = step.device().Require<gpu::GroupParams>("group_experts");
  join_ = step.device().Require<gpu::JoinParams>("join_experts");
  if (config.Largest<Experts>(&Experts::beside_dense)) step.Require<JoinBranches>();
  step.ReserveProjected(size_t{max_slots_} * 2 * config.Largest<Experts>(&Experts::width));
  for (const HostStack& stack : MultipliedStacks(config, weights)) {
    if (stack.expert_count == 0) continue;
    for (const PackedMatrix& matrix : stack.of(0))
      step.ReserveActivations(matrix.format, max_slots_, matrix.cols);
  }
}

void GpuExperts::LayOut(ScratchLayout& layout) {
  if (max_slots_ == 0) return;
  const size_t rows = step_.limits().max_rows, width = step_.config().d_model;
  lists_.of.choices = layout.Take<gpu::SlotChoice>(max_slots_);
  lists_.of.shared_weights = layout.Take<float>(rows);
  lists_.slot_rows = layout.Take<uint32_t>(max_slots_);
  lists_.slot_experts = layout.Take<uint32_t>(max_slots_);
  lists_.groups.list = layout.Take<gpu::ExpertGroup>(max_slots_ / gpu::kSlotAlignment);
  lists_.groups.count = layout.Take<uint32_t>(1);
  products_ = layout.Take<float>(max_slots_ * width);
  shared_ = layout.Take<float>(rows * width);
}

void GpuExperts::Launch(GpuStream& stream, const Experts& experts, const BoundPart& part) const {
  const Job job(*this, stream, experts, part);
  Route(stream, job);
  if (experts.shared_width != 0) LaunchShared(stream, job);
  LaunchRouted(stream, job);
  Join(stream, job);
}

void GpuExperts::Route(GpuStream& stream, const Job& job) const {
  const Experts& experts = job.experts;
  const Routing& routing = experts.routing;
  const GpuWeights::Stack& router = step_.weights().stack(job.part.matrix(Experts::kRouter));
  const gpu::Activations x = step_.ActivationsFor(router, stream.rows);
  const float scale =
      experts.beside_dense ? 1.0F / std::sqrt(static_cast<float>(step_.config().d_model)) : 1.0F;
  step_.Normalize(
      stream, job.part.vector(experts.beside_dense ? uint32_t{Experts::kRouterNorm} : kNormRole), x,
      scale);
  step_.Multiply(router, x, step_.projected());
  const gpu::RouteParams params = {
      .group = job.lists,
      .logits = step_.projected(),
      .stride = router.outputs,
      .shared_column = experts.shared_gate ? gpu::RoundUp(routing.count, kPanelRows) : 0,
      .bias = job.vector(Experts::kRouterBias),
      .choice_bias = job.vector(Experts::kChoiceBias),
      .expert_scales = job.vector(Experts::kExpertScales),
      .scoring = routing.scoring,
      .normalizes = routing.normalizes,
      .group_count = routing.group_count,
      .used_groups = routing.used_groups,
      .scale = static_cast<float>(routing.scale)};
  const uint32_t warp_bytes = params.warp_words() * sizeof(float);
  const uint32_t warps = std::min(gpu::kRowWarps, step_.device().max_shared_bytes() / warp_bytes);
  step_.device().Launch(route_, {DivideUp(stream.rows, warps), 1, warps, warps * warp_bytes},
                        params);
  if (stream.rows > warps)
    step_.device().Launch(group_, {1, 1, 32, job.lists.shared_bytes()}, job.lists);
}

gpu::ActivateParams GpuExperts::ActivationOf(const Experts& experts,
                                             const GpuWeights::Stack& gate_up) const {
  gpu::ActivateParams params = feed_forward_.ParamsFor(gate_up, experts.activation);
  params.gate_cap = static_cast<float>(experts.gate_cap);
  params.up_cap = static_cast<float>(experts.up_cap);
  return params;
}

void GpuExperts::LaunchShared(GpuStream& stream, const Job& job) const {
  const Experts::Matrices roles = job.experts.MatricesOf(job.experts.shared_expert(), 0);
  const GpuWeights::Stack& gate_up = step_.Project(stream, job.part, roles.up.role);
  const GpuWeights::Stack& down = job.StackOf(roles.down);
  step_.Multiply(
      down, feed_forward_.Activate(ActivationOf(job.experts, gate_up), down, stream.rows), shared_);
}

void GpuExperts::LaunchRouted(const GpuStream& stream, const Job& job) const {
  const uint32_t slots = job.lists.slot_count;
  const uint32_t norm = job.experts.beside_dense ? uint32_t{Experts::kRoutedNorm} : kNormRole;
  const gpu::Activations x = step_.ActivationsFor(job.gate_up, slots);
  step_.Gather(stream, job.lists.slot_rows, job.part.vector(norm), x);
  Multiply(job, job.gate_up, x, step_.projected());
  gpu::ActivateParams params = ActivationOf(job.experts, job.gate_up);
  params.experts = job.lists.slot_experts;
  params.scales = job.vector(Experts::kGateUpScales);
  params.gate_biases = job.vector(Experts::kGateBias);
  params.up_biases = job.vector(Experts::kUpBias);
  Multiply(job, job.down, feed_forward_.Activate(params, job.down, slots), products_);
}

void GpuExperts::Multiply(const Job& job, const GpuWeights::Stack& stack, const gpu::Activations& x,
                          float* out) const {
  for (const gpu::Matrix& matrix : stack.matrices) {
    step_.products(matrix.format)
        .Launch(job.VariantFor(matrix), matrix, x, out, stack.outputs, job.lists.groups);
    out += size_t{matrix.panels} * gpu::kPanelOutputs;
  }
}

void GpuExperts::Join(const GpuStream& stream, const Job& job) const {
  constexpr uint32_t kWarps = 4, kBlockColumns = kWarps * 32 * 4;
  const ModelConfig& config = step_.config();
  const bool adds_shared = job.experts.shared_width != 0 && !job.experts.beside_dense;
  step_.device().Launch(join_, {stream.rows, DivideUp(config.d_model, kBlockColumns), kWarps, 0},
                        {job.lists.of, products_, job.vector(Experts::kDownBias),
                         adds_shared ? shared_ : nullptr, step_.result(), config.d_model});
  if (!job.experts.beside_dense) return;
  const auto normalized = [&](float* rows, uint32_t role) {
    return NormalizeInPlace{rows, config.d_model, config.d_model, job.vector(role),
                            config.norm_eps};
  };
  step_.ForRows(stream, JoinBranches{normalized(step_.result(), Experts::kRoutedPostNorm),
                                     normalized(shared_, Experts::kDensePostNorm)});
}

}  // namespace kvasir
