#include "model/layers/attention.h"

#include <cmath>
#include <string>

#include "base/grouped.h"
#include "kernels/attention/attention.h"

namespace kvasir {
namespace {

constexpr uint32_t kHeadDimStep = 16;

ModelSetting::Choice ChoiceOf(RopePairing pairing) {
  return {static_cast<int>(pairing),
          pairing == RopePairing::kInterleaved ? "interleaved" : "halves"};
}

std::string RopeText(const RopeConfig& rope, uint32_t head_dim) {
  if (rope.dim == 0) return "no RoPE";
  std::string text = fmt::format("RoPE base {:.10g} ({})", rope.base, ChoiceOf(rope.pairing).name);
  if (rope.dim != head_dim) text += fmt::format(", of {} dimensions", rope.dim);
  if (rope.yarn.original_context != 0) {
    text += fmt::format(", YaRN factor {:.10g} of a context of {}", rope.factor,
                        Grouped(rope.yarn.original_context));
  } else if (rope.factor != 1.0) {
    text += fmt::format(", linear factor {:.10g}", rope.factor);
  }
  if (!rope.divisors.empty()) text += ", divisors of each pair";
  if (rope.magnitude != 1.0) text += fmt::format(", times {:.6g}", rope.magnitude);
  return text;
}

}  // namespace

float QueryGrowth::At(uint32_t position) const {
  const uint32_t periods = position / period;
  // long double: x87 arithmetic, the same on every x86 CPU.
  return static_cast<float>(1.0L + rate * std::log(1.0L + periods));
}

Status Attention::Check(uint32_t context_length) const {
  if (kv_head_count == 0 || head_count % kv_head_count != 0) {
    return InvalidArgument("{} heads are not a multiple of {} KV heads", head_count, kv_head_count);
  }
  if (group() > kMaxAttentionRows) {
    return Unimplemented("{} query heads for each KV head are more than {}", group(),
                         kMaxAttentionRows);
  }
  if (head_dim == 0 || head_dim % kHeadDimStep != 0 || head_dim > kMaxHeadDim) {
    return InvalidArgument("a head dimension of {} is not a multiple of {} up to {}", head_dim,
                           kHeadDimStep, kMaxHeadDim);
  }
  if (rope.dim % 2 != 0 || rope.dim > head_dim) {
    return InvalidArgument("RoPE on {} of {} dimensions of a head: not an even number of them",
                           rope.dim, head_dim);
  }
  if (head_count > kMaxWidth / head_dim) {
    return InvalidArgument("{} heads of {} are wider than {}", head_count, head_dim, kMaxWidth);
  }
  KV_RETURN_IF_ERROR(CheckWidth("width of all heads", q_width()));
  KV_RETURN_IF_ERROR(rope.Check(context_length));
  if (!(query_growth.rate >= 0.0 && query_growth.rate <= 100.0) || query_growth.period == 0) {
    return InvalidArgument("queries that grow at a rate of {:g} every {} tokens are not plausible",
                           query_growth.rate, query_growth.period);
  }
  KV_RETURN_IF_ERROR(CheckScale("scores", scale));
  return CheckSoftCap(cap);
}

void Attention::ListTensors(uint32_t d_model, TensorList& list) const {
  if (qk_norm) {
    list.Vector(kQNorm, head_dim);
    list.Vector(kKNorm, head_dim);
  }
  if (fused_qkv) {
    list.Fused(kQkv, {{kQ, q_width()}, {kK, kv_width()}, {kV, kv_width()}}, d_model);
  } else {
    list.Matrix(kQ, q_width(), d_model);
    list.Matrix(kK, kv_width(), d_model);
    list.Matrix(kV, kv_width(), d_model);
  }
  if (qkv_bias) {
    list.Vector(kQBias, q_width());
    list.Vector(kKBias, kv_width());
    list.Vector(kVBias, kv_width());
  }
  list.Matrix(kOutput, d_model, q_width());
}

std::optional<KeptKv> Attention::Kept() const {
  return KeptKv{.kv_heads = kv_head_count, .k_dim = head_dim, .v_dim = head_dim, .window = window};
}

PartCost Attention::Cost(uint32_t d_model) const {
  const uint64_t keeping = uint64_t{2} * kv_width() * d_model;
  return {.matrix_macs = uint64_t{2} * q_width() * d_model + keeping,
          .keeping_macs = keeping,
          .macs_per_seen = uint64_t{2} * q_width(),  // A score and a weighted value in each head.
          .max_seen_tokens = window};
}

std::vector<ModelSetting> Attention::Settings() const {
  std::vector<ModelSetting> settings = {{"head_count", head_count},
                                        {"kv_head_count", kv_head_count},
                                        {"head_dim", head_dim},
                                        {"window", window},
                                        {"rope_dim", rope.dim},
                                        {"rope_pairing", ChoiceOf(rope.pairing)},
                                        {"rope_base", rope.base},
                                        {"rope_factor", rope.factor},
                                        {"yarn_original_context", rope.yarn.original_context},
                                        {"yarn_beta_fast", rope.yarn.beta_fast},
                                        {"yarn_beta_slow", rope.yarn.beta_slow},
                                        {"rope_divisors", rope.divisors},
                                        {"rope_magnitude", rope.magnitude},
                                        {"attention_scale", scale},
                                        {"attention_cap", cap},
                                        {"qk_norm", qk_norm},
                                        {"qkv_bias", qkv_bias},
                                        {"fused_qkv", fused_qkv}};
  if (query_growth.rate != 0.0) {
    settings.push_back({"query_growth_rate", query_growth.rate});
    settings.push_back({"query_growth_period", query_growth.period});
  }
  return settings;
}

std::vector<Phrase> Attention::Describe() const {
  const std::string sees = window == 0 ? "full attention" : fmt::format("window of {}", window);
  std::vector<Phrase> phrases = {
      {"heads", fmt::format("{} of {}, KV heads {}", head_count, head_dim, kv_head_count)},
      {"attention", fmt::format("{}, {}", sees, RopeText(rope, head_dim))}};
  if (qk_norm) phrases.push_back({"norms", "of q and k"});
  if (cap != 0.0) phrases.push_back({"soft caps", fmt::format("scores {:g}", cap)});
  if (qkv_bias) phrases.push_back({"biases", "of q, k and v"});
  if (fused_qkv) phrases.push_back({"fused matrices", "q, k and v"});
  if (query_growth.rate != 0.0) {
    phrases.push_back({"scales", fmt::format("queries 1 + {:g} ln(1 + floor(position / {}))",
                                             query_growth.rate, query_growth.period)});
  }
  return phrases;
}

}  // namespace kvasir
