#include "model/layers/experts.h"

#include <iterator>
#include <string>

#include "model/layers/feed_forward.h"

namespace kvasir {
namespace {

static_assert(std::size(Experts::kTensorNames) == Experts::kGateUpScales + 1);

ModelSetting::Choice ChoiceOf(ExpertScoring scoring) {
  return {static_cast<int>(scoring), scoring == ExpertScoring::kSoftmax ? "softmax" : "sigmoid"};
}

Status CheckRouting(const Routing& routing) {
  const uint32_t count = routing.count;
  if (count > kMaxExperts || routing.used == 0 || routing.used > count) {
    return InvalidArgument("a token cannot use {} of {} experts; a layer may have up to {}",
                           routing.used, count, kMaxExperts);
  }
  const uint32_t groups = routing.group_count;
  if (groups == 0 || count % groups != 0 || routing.used_groups > groups ||
      routing.used > routing.used_groups * (count / groups) ||
      (routing.limits_groups() && count / groups < 2)) {
    return InvalidArgument("a token cannot use {} of {} experts from {} of {} equal groups",
                           routing.used, count, routing.used_groups, groups);
  }
  // DeepSeek V2 has them, and ranks groups in another way.
  if (routing.limits_groups() && routing.scoring == ExpertScoring::kSoftmax) {
    return Unimplemented("groups of experts with a softmax router are not supported");
  }
  return CheckScale("the weights of experts", routing.scale);
}

}  // namespace

Experts::Matrices Experts::MatricesOf(uint32_t expert, uint32_t d_model) const {
  if (expert == shared_expert()) {
    return {{beside_dense ? kDenseGate : kSharedGate, 0, shared_width},
            {beside_dense ? kDenseUp : kSharedUp, 0, shared_width},
            {beside_dense ? kDenseDown : kSharedDown, 0, d_model}};
  }
  const Slice down = {kDown, expert * d_model, d_model};
  if (!fused_gate_up) return {{kGate, expert * width, width}, {kUp, expert * width, width}, down};
  return {{kGateUp, 2 * expert * width, width}, {kGateUp, (2 * expert + 1) * width, width}, down};
}

Status Experts::Check(uint32_t /*context_length*/) const {
  KV_RETURN_IF_ERROR(CheckRouting(routing));
  for (const double cap : {gate_cap, up_cap}) KV_RETURN_IF_ERROR(CheckSoftCap(cap));
  if (width == 0 || active_width() > kMaxWidth) {
    return InvalidArgument("the experts of a token have a length of {}, not within 1 to {}",
                           width == 0 ? 0 : active_width(), kMaxWidth);
  }
  if ((shared_gate || beside_dense) && shared_width == 0) {
    return InvalidArgument("the length of the shared expert is missing");
  }
  if (fused_gate_up && !HasGate(activation)) {
    return InvalidArgument("experts without a gate cannot have gate and up in one matrix");
  }
  KV_RETURN_IF_ERROR(CheckWidth("expert length", width));
  return CheckWidth("shared expert length", shared_width);
}

void Experts::ListTensors(uint32_t d_model, TensorList& list) const {
  const bool gated = HasGate(activation);
  const uint32_t count = routing.count;
  if (beside_dense) {
    for (const Role role : {kRouterNorm, kRoutedNorm, kDensePostNorm, kRoutedPostNorm}) {
      list.Vector(role, d_model);
    }
  }
  if (scales_results()) list.Vector(kExpertScales, count);
  if (gate_up_scales) list.Vector(kGateUpScales, count);
  list.Matrix(kRouter, count, d_model);
  if (choice_bias) list.Vector(kChoiceBias, count);
  if (shared_gate) list.Matrix(kSharedWeight, 1, d_model);
  if (biases) {
    list.Vector(kRouterBias, count);
    if (gated) list.Vectors(kGateBias, count, width);
    list.Vectors(kUpBias, count, width);
    list.Vectors(kDownBias, count, d_model);
  }
  const double share = static_cast<double>(routing.used) / count;
  if (fused_gate_up) {
    list.PartlyRead(kGateUp, 2 * count * width, d_model, share);
  } else {
    if (gated) list.PartlyRead(kGate, count * width, d_model, share);
    list.PartlyRead(kUp, count * width, d_model, share);
  }
  list.PartlyRead(kDown, count * d_model, width, share);
  if (shared_width == 0) return;
  const Matrices shared = MatricesOf(shared_expert(), d_model);
  if (gated) list.Matrix(shared.gate.role, shared_width, d_model);
  list.Matrix(shared.up.role, shared_width, d_model);
  list.Matrix(shared.down.role, d_model, shared_width);
}

PartCost Experts::Cost(uint32_t d_model) const {
  const uint64_t router_rows = routing.count + (shared_gate ? 1 : 0);
  const uint64_t matrices = HasGate(activation) ? 3 : 2;
  return {.matrix_macs = (matrices * active_width() + router_rows) * d_model,
          .expert_macs = matrices * routing.used * width * d_model,
          .chosen_share = static_cast<double>(routing.used) / routing.count};
}

std::vector<ModelSetting> Experts::Settings() const {
  std::vector<ModelSetting> settings = {{"expert_count", routing.count},
                                        {"used_experts", routing.used},
                                        {"scoring", ChoiceOf(routing.scoring)},
                                        {"expert_groups", routing.group_count},
                                        {"used_expert_groups", routing.used_groups},
                                        {"normalizes_weights", routing.normalizes},
                                        {"weights_scale", routing.scale},
                                        {"d_expert", width},
                                        {"activation", ActivationChoice(activation)},
                                        {"fused_gate_up", fused_gate_up},
                                        {"choice_bias", choice_bias},
                                        {"expert_biases", biases},
                                        {"d_shared_expert", shared_width},
                                        {"shared_gate", shared_gate},
                                        {"beside_dense", beside_dense}};
  if (gate_cap != 0.0)
    settings.insert(settings.end(), {{"gate_cap", gate_cap}, {"up_cap", up_cap}});
  return settings;
}

std::vector<Phrase> Experts::Describe() const {
  std::string shape = fmt::format("{} of {} for each token, {} wide ({})", routing.used,
                                  routing.count, width, ActivationChoice(activation).name);
  if (shared_width != 0) {
    shape += fmt::format(", and a {} of {}", beside_dense ? "dense network" : "shared expert",
                         shared_width);
  }
  std::string router(ChoiceOf(routing.scoring).name);
  if (choice_bias) router += ", a bias for the choice";
  if (routing.limits_groups()) {
    router += fmt::format(", {} of {} groups", routing.used_groups, routing.group_count);
  }
  if (routing.normalizes) router += ", normalized";
  if (routing.scale != 1.0) router += fmt::format(", times {:g}", routing.scale);
  return {{"experts", shape}, {"router", router}};
}

}  // namespace kvasir
