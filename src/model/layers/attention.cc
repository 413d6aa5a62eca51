#include "model/layers/attention.h"

#include <cmath>
#include <string>
#include <utility>

#include "base/grouped.h"
#include "kernels/attention/attention.h"
#include "kernels/rows/extended.h"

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

// The settings that most models lack, where they differ from their defaults.
void AddRareSettings(const Attention& shape, std::vector<ModelSetting>& settings) {
  if (shape.query_growth.rate != 0.0) {
    settings.push_back({"query_growth_rate", shape.query_growth.rate});
    settings.push_back({"query_growth_period", shape.query_growth.period});
  }
  const std::pair<std::string_view, bool> flags[] = {
      {"yarn_without_rounding", !shape.rope.yarn.rounds},
      {"qk_norm_across_heads", shape.qk_norm_across_heads},
      {"v_norm", shape.v_norm},
      {"smooth_query_growth", shape.query_growth.smooth},
      {"token_taps", shape.relative.token_taps},
      {"v_from_k", shape.v_from_k},
      {"output_bias", shape.output_bias},
      {"sinks", shape.sinks},
      {"gate_matrix", shape.gate == AttentionGate::kOwnMatrix},
      {"gate_of_heads", shape.gate == AttentionGate::kOneForEachHead},
      {"gate_in_queries", shape.gate == AttentionGate::kInQueries}};
  for (const auto& [name, is_set] : flags) {
    if (is_set) settings.push_back({name, true});
  }
  if (shape.chosen_groups != 0) settings.push_back({"chosen_groups", shape.chosen_groups});
  if (shape.kv_layer.has_value()) settings.push_back({"kv_of_layer", *shape.kv_layer});
  if (shape.is_relative()) {
    settings.push_back({"relative_dim", shape.relative.dim});
    settings.push_back({"relative_extent", shape.relative.extent});
    settings.push_back({"relative_limit", shape.relative.r_limit});
    settings.push_back({"qk_limit", shape.relative.qk_limit});
    settings.push_back({"kv_taps", shape.relative.taps});
  }
  if (shape.is_latent()) {
    settings.push_back({"latent_kv_rank", shape.latent.kv_rank});
    settings.push_back({"latent_q_rank", shape.latent.q_rank});
    settings.push_back({"latent_key_dim", shape.latent.key_dim});
    settings.push_back({"latent_value_dim", shape.latent.value_dim});
  }
}

Status CheckLatent(const Attention& shape) {
  const LatentShape& latent = shape.latent;
  KV_RETURN_IF_ERROR(CheckWidth("rank of KV", latent.kv_rank));
  KV_RETURN_IF_ERROR(CheckWidth("rank of queries", latent.q_rank));
  KV_RETURN_IF_ERROR(CheckWidth("key length without RoPE", latent.key_dim));
  KV_RETURN_IF_ERROR(CheckWidth("value length", latent.value_dim));
  if (shape.kv_head_count != 1 || shape.head_dim != latent.kv_rank + shape.rope.dim) {
    return InvalidArgument("latent attention has one KV head of {} + {}, not {} of {}",
                           latent.kv_rank, shape.rope.dim, shape.kv_head_count, shape.head_dim);
  }
  for (const uint32_t dim : {latent.key_dim, latent.value_dim}) {
    if (dim == 0 || dim > kMaxWidth / shape.head_count) {
      return InvalidArgument("{} heads of {} are not within a width of 1 to {}", shape.head_count,
                             dim, kMaxWidth);
    }
  }
  return OkStatus();
}

void ListRelativeTensors(const Attention& shape, uint32_t d_model, TensorList& list) {
  const RelativeShape& relative = shape.relative;
  list.Matrix(Attention::kR, shape.head_count * relative.dim, d_model);
  list.Matrix(Attention::kSinkMatrix, shape.head_count, d_model);
  if (relative.token_taps) {
    list.Matrix(Attention::kKTapMatrix, shape.kv_head_count * relative.taps, d_model);
    list.Matrix(Attention::kVTapMatrix, shape.kv_head_count * relative.taps, d_model);
  }
  list.Vectors(Attention::kKTaps, shape.kv_width(), relative.taps);
  list.Vectors(Attention::kVTaps, shape.kv_width(), relative.taps);
  list.Vectors(Attention::kQScale, shape.head_count, shape.head_dim);
  list.Vectors(Attention::kRScale, shape.head_count, relative.dim);
  list.Vectors(Attention::kProfiles, relative.extent, relative.dim);
}

void ListLatentTensors(const Attention& shape, uint32_t d_model, TensorList& list) {
  const LatentShape& latent = shape.latent;
  const uint32_t query_rows = shape.head_count * (latent.key_dim + shape.rope.dim);
  list.Matrix(Attention::kKvDown, shape.head_dim, d_model);
  list.Vector(Attention::kKvDownNorm, latent.kv_rank);
  if (latent.q_rank == 0) {
    list.Matrix(Attention::kQ, query_rows, d_model);
  } else {
    list.Matrix(Attention::kQDown, latent.q_rank, d_model);
    list.Vector(Attention::kQDownNorm, latent.q_rank);
    list.Matrix(Attention::kQUp, query_rows, latent.q_rank);
  }
  list.Matrix(Attention::kKUp, shape.head_count * latent.kv_rank, latent.key_dim);
  list.Matrix(Attention::kVUp, shape.head_count * latent.value_dim, latent.kv_rank);
  list.Matrix(Attention::kOutput, d_model, shape.head_count * latent.value_dim);
}

}  // namespace

float QueryGrowth::At(uint32_t position) const {
  if (smooth && position >= period) {
    return static_cast<float>(1.0L + rate * Extended((1.0 + position) / period).Log());
  }
  const uint32_t periods = position / period;
  return static_cast<float>(1.0L + rate * Extended(1.0L + periods).Log());
}

Status Attention::Check(uint32_t context_length) const {
  if (head_count == 0 || kv_head_count == 0 || head_count % kv_head_count != 0) {
    return InvalidArgument("{} heads are not a multiple of {} KV heads", head_count, kv_head_count);
  }
  if (!is_latent() && group() > kMaxAttentionRows) {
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
  KV_RETURN_IF_ERROR(CheckWidth("width of all heads", attended_width()));
  if (is_latent()) KV_RETURN_IF_ERROR(CheckLatent(*this));
  if (qkv_bias && (qk_norm_across_heads || v_from_k || kv_layer.has_value() ||
                   gate == AttentionGate::kInQueries)) {
    return Unimplemented("biases of q, k and v are not supported in this variant of attention");
  }
  KV_RETURN_IF_ERROR(rope.Check(context_length));
  if (!(query_growth.rate >= 0.0 && query_growth.rate <= 100.0) || query_growth.period == 0) {
    return InvalidArgument("queries that grow at a rate of {:g} every {} tokens are not plausible",
                           query_growth.rate, query_growth.period);
  }
  KV_RETURN_IF_ERROR(CheckScale("scores", scale));
  return CheckSoftCap(cap);
}

void Attention::ListTensors(uint32_t d_model, TensorList& list) const {
  if (is_latent()) return ListLatentTensors(*this, d_model, list);
  const bool keeps = !kv_layer.has_value();
  if (qk_norm) list.Vector(kQNorm, qk_norm_across_heads ? q_width() : head_dim);
  if (qk_norm && keeps) list.Vector(kKNorm, qk_norm_across_heads ? kv_width() : head_dim);
  if (fused_qkv) {
    list.Fused(kQkv, {{kQ, q_width()}, {kK, kv_width()}, {kV, kv_width()}}, d_model);
  } else {
    list.Matrix(kQ, gate == AttentionGate::kInQueries ? 2 * q_width() : q_width(), d_model);
    if (keeps) list.Matrix(kK, kv_width(), d_model);
    if (keeps && !v_from_k) list.Matrix(kV, kv_width(), d_model);
  }
  if (gate == AttentionGate::kOwnMatrix) list.Matrix(kGate, q_width(), d_model);
  if (gate == AttentionGate::kOneForEachHead) list.Matrix(kGate, head_count, d_model);
  if (qkv_bias) {
    list.Vector(kQBias, q_width());
    list.Vector(kKBias, kv_width());
    list.Vector(kVBias, kv_width());
  }
  if (is_relative()) ListRelativeTensors(*this, d_model, list);
  if (sinks) list.Vector(kSinks, head_count);
  list.Matrix(kOutput, d_model, q_width());
  if (output_bias) list.Vector(kOutputBias, d_model);
}

KeptKv Attention::kv_shape() const {
  return {.kv_heads = kv_head_count,
          .k_dim = head_dim,
          .v_dim = value_dim(),
          .window = window,
          .latent = is_latent(),
          .index_dim = index_dim};
}

std::optional<KeptKv> Attention::Kept() const {
  if (kv_layer.has_value()) return std::nullopt;
  return kv_shape();
}

std::optional<StateShape> Attention::State() const {
  if (!is_relative()) return std::nullopt;
  return StateShape{2 * kv_width(), relative.taps};
}

PartCost Attention::Cost(uint32_t d_model) const {
  // A score and a weighted value in each head.
  PartCost cost = {.macs_per_seen = uint64_t{q_width()} + attended_width(),
                   .max_seen_tokens = chosen_groups == 0 ? window : DenseTokens(chosen_groups)};
  std::vector<TensorUse> tensors;
  TensorList list(0, kTensorNames, tensors);
  ListTensors(d_model, list);
  for (const TensorUse& use : tensors) {
    const uint64_t macs = uint64_t{use.rows} * use.cols;
    cost.matrix_macs += macs;
    if (use.role == kK || use.role == kV || use.role == kKvDown) cost.keeping_macs += macs;
  }
  return cost;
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
  AddRareSettings(*this, settings);
  return settings;
}

std::vector<Phrase> Attention::Describe() const {
  std::string sees = window == 0 ? "full attention" : fmt::format("window of {}", window);
  if (chosen_groups != 0) sees = fmt::format("sparse, {} tokens", chosen_groups * kGroupTokens);
  std::vector<Phrase> phrases = {
      {"heads", fmt::format("{} of {}, KV heads {}", head_count, head_dim, kv_head_count)},
      {"attention", fmt::format("{}, {}", sees, RopeText(rope, head_dim))}};
  if (qk_norm) {
    phrases.push_back({"norms", qk_norm_across_heads ? "of q and k across heads" : "of q and k"});
  }
  if (v_norm) phrases.push_back({"norms", "of v"});
  if (is_latent()) {
    phrases.push_back(
        {"latent", fmt::format("KV of rank {}, expanded to keys of {} and values of {}",
                               latent.kv_rank, latent.key_dim + rope.dim, latent.value_dim)});
  }
  if (kv_layer.has_value()) phrases.push_back({"shared KV", fmt::format("of layer {}", *kv_layer)});
  if (v_from_k) phrases.push_back({"fused matrices", "v from the matrix of k"});
  if (gate != AttentionGate::kNone) phrases.push_back({"gates", "after attention"});
  if (sinks) phrases.push_back({"sinks", "one for each head"});
  if (cap != 0.0) phrases.push_back({"soft caps", fmt::format("scores {:g}", cap)});
  if (qkv_bias) phrases.push_back({"biases", "of q, k and v"});
  if (output_bias) phrases.push_back({"biases", "of the output of attention"});
  if (fused_qkv) phrases.push_back({"fused matrices", "q, k and v"});
  if (is_relative()) {
    phrases.push_back({"biases", fmt::format("of scores, for {} distances", relative.extent)});
    phrases.push_back({"sinks", "one for each token and head"});
    phrases.push_back({"recurrent", fmt::format("convolutions over {} tokens", relative.taps)});
  }
  if (query_growth.smooth) {
    phrases.push_back({"scales", fmt::format("queries grow after {} tokens", query_growth.period)});
  } else if (query_growth.rate != 0.0) {
    phrases.push_back({"scales", fmt::format("queries 1 + {:g} ln(1 + floor(position / {}))",
                                             query_growth.rate, query_growth.period)});
  }
  return phrases;
}

}  // namespace kvasir
