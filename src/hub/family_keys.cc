#include "hub/family_keys.h"

#include <algorithm>
#include <cmath>
#include <numbers>

#include "model/config/model_config.h"
#include "model/config/rope_scaling.h"

namespace kvasir {
namespace {

constexpr std::string_view kLayerTypesKey = "layer_types|layers_block_type";
constexpr std::string_view kOriginalContextKey = "original_max_position_embeddings";

bool IsAmong(std::string_view name, const std::vector<std::string_view>& names) {
  return std::find(names.begin(), names.end(), name) != names.end();
}

void WriteYarn(const HubConfig& rope, uint32_t context, const YarnForm& form, FamilyKeys& keys) {
  const uint32_t original = rope.Size(kOriginalContextKey, context);
  const double factor = rope.Number("factor", static_cast<double>(context) / original);
  keys.String("rope.scaling.type", "yarn");
  keys.Float("rope.scaling.factor", factor);
  keys.Uint("rope.scaling.original_context_length", original);
  // Users add YaRN to a config.json to lengthen the context, and leave the other keys as they are.
  const double scaled = std::min<double>(factor * original, kMaxContext);
  if (scaled > context) keys.Uint("context_length", static_cast<uint32_t>(scaled));
  if (rope.Has("beta_fast")) keys.Float("rope.scaling.yarn_beta_fast", rope.Number("beta_fast"));
  if (rope.Has("beta_slow")) keys.Float("rope.scaling.yarn_beta_slow", rope.Number("beta_slow"));
  if (rope.Flag("truncate", true) != form.truncates) {
    rope.Refuse("truncate", fmt::format("must be {} in this family", form.truncates));
  }
  const double mscale = rope.Number("mscale", 0);
  const double all_dim = rope.Number("mscale_all_dim", 0);
  if (rope.Has("attention_factor")) {
    const double magnitude = rope.Number("attention_factor");
    const bool is_ambiguous = factor > 1 && IsInverseOfYarnMagnitude(magnitude, factor);
    keys.Float("rope.scaling.yarn_attn_factor", is_ambiguous ? 1 : magnitude);
    if (is_ambiguous) keys.Float("rope.scaling.attn_factor", magnitude);
  } else if (mscale > 0 && all_dim > 0 && factor > 1 && !form.reads_mscale) {
    const double growth = 0.1 * std::log(factor);
    keys.Float("rope.scaling.yarn_attn_factor", (1 + growth * mscale) / (1 + growth * all_dim));
  }
}

// Slow pairs turn `factor` times slower, fast ones as before, and those between get a mixture.
std::vector<float> Llama3Divisors(const HubConfig& rope, uint32_t context, uint32_t dim,
                                  double base) {
  const double factor = rope.Number("factor");
  const double low = rope.Number("low_freq_factor");
  const double high = rope.Number("high_freq_factor");
  const double original = rope.Size(kOriginalContextKey, context);
  if (!(factor >= 1)) rope.Fail("factor", "must be at least 1");
  if (high < low) rope.Fail("high_freq_factor", "is below low_freq_factor");
  std::vector<float> divisors;
  for (uint32_t i = 0; i < dim / 2 && rope.status().ok(); ++i) {
    const double turns = original / (2 * std::numbers::pi * std::pow(base, 2.0 * i / dim));
    const double kept = turns >= high ? 1 : turns <= low ? 0 : (turns - low) / (high - low);
    divisors.push_back(static_cast<float>(1 / ((1 - kept) / factor + kept)));
  }
  return divisors;
}

void WriteLongRope(const HubConfig& rope, uint32_t context, uint32_t dim, FamilyKeys& keys) {
  const uint32_t original = rope.Size(kOriginalContextKey);
  const double factor = rope.Number("factor", static_cast<double>(context) / original);
  const bool grows = factor > 1 && original > 1;
  const double magnitude = grows ? std::sqrt(1 + std::log(factor) / std::log(original)) : 1;
  keys.Uint("rope.scaling.original_context_length", original);
  keys.Float("rope.scaling.attn_factor", rope.Number("attention_factor", magnitude));
  for (const std::string_view length : {"long", "short"}) {
    const std::string key = fmt::format("{}_factor", length);
    const std::vector<double> divisors = rope.Numbers(key);
    if (divisors.size() != dim / 2) rope.Fail(key, fmt::format("must have {} numbers", dim / 2));
    keys.vectors[fmt::format("rope_factors_{}.weight", length)] = {divisors.begin(),
                                                                   divisors.end()};
  }
}

}  // namespace

uint32_t LayerCountOf(const HubConfig& config) {
  constexpr std::string_view kKey = "num_hidden_layers|n_layers|n_layer";
  const auto listed = static_cast<uint32_t>(config.Texts(kLayerTypesKey).size());
  const uint32_t count = listed == 0 ? config.Size(kKey) : config.Size(kKey, listed);
  if (count > kMaxLayers) config.Refuse(kKey, fmt::format("is more than {}", kMaxLayers));
  return std::min(count, kMaxLayers);
}

uint32_t HeadDimOf(const HubConfig& config) {
  const uint32_t even = config.Size("hidden_size") / config.Size("num_attention_heads");
  const uint32_t dim = config.Size("head_dim", even);
  if (dim > kMaxWidth) config.Refuse("head_dim", fmt::format("is more than {}", kMaxWidth));
  return std::min(dim, kMaxWidth);
}

std::vector<bool> LayersOfType(const HubConfig& config, const std::vector<std::string_view>& types,
                               const std::vector<std::string_view>& others) {
  std::vector<bool> layers;
  for (const std::string& type : config.Texts(kLayerTypesKey)) {
    layers.push_back(IsAmong(type, types));
    if (!layers.back() && !IsAmong(type, others)) {
      config.Refuse(kLayerTypesKey, "has a type of layer that is not supported in this family");
    }
  }
  if (layers.empty() || layers.size() == LayerCountOf(config)) return layers;
  config.Fail(kLayerTypesKey, "does not have one entry for each layer");
  layers.resize(LayerCountOf(config));
  return layers;
}

void WriteSizes(const HubConfig& config, FamilyKeys& keys, std::string_view activation) {
  const uint32_t heads = config.Size("num_attention_heads");
  keys.Uint("block_count", LayerCountOf(config));
  keys.Uint("context_length", config.Size("max_position_embeddings"));
  keys.Uint("embedding_length", config.Size("hidden_size"));
  keys.Uint("feed_forward_length", config.Size("intermediate_size|moe_intermediate_size"));
  keys.Uint("attention.head_count", heads);
  keys.Uint("attention.head_count_kv", config.Size("num_key_value_heads", heads));
  keys.Uint("attention.key_length", HeadDimOf(config));
  keys.Uint("attention.value_length", HeadDimOf(config));
  keys.Float("attention.layer_norm_rms_epsilon",
             config.Number("rms_norm_eps|norm_eps|layer_norm_epsilon"));
  constexpr std::string_view kActivation = "hidden_activation|mlp_hidden_act|hidden_act";
  const std::string named = config.Text(kActivation, activation);
  if ((named == "swish" ? "silu" : named) != activation) {
    config.Refuse(kActivation,
                  fmt::format("is not supported in this family, only '{}'", activation));
  }
}

HubConfig RopeOf(const HubConfig& config, std::string_view layer_type) {
  HubConfig rope = config.Child("rope_parameters");
  const bool is_by_type = rope.Has(layer_type);
  if (is_by_type) rope = rope.Child(layer_type);
  if (layer_type == "sliding_attention" && config.Has("rope_local_base_freq")) {
    // Gemma 3's older spelling. Its rope_scaling is for the other layers.
    const std::string base =
        fmt::format(R"({{"rope_theta":{}}})", config.Number("rope_local_base_freq"));
    return rope.WithDefaults(*HubConfig::Parse("", base));
  }
  if (config.Has("rope_scaling")) {
    const HubConfig scaling = config.Child("rope_scaling");
    rope = scaling.Has(layer_type)
               ? scaling.Child(layer_type)
               : scaling.WithDefaults(rope, {"rope_theta", "partial_rotary_factor"});
  }
  return rope.WithDefaults(config, {"rope_theta", "partial_rotary_factor", kOriginalContextKey});
}

void WriteRope(const HubConfig& config, FamilyKeys& keys, const YarnForm& form) {
  const HubConfig rope = RopeOf(config);
  const uint32_t context = config.Size("max_position_embeddings");
  const double base = rope.Number("rope_theta", 10000);
  const double share = rope.Number("partial_rotary_factor", 1);
  if (base <= 0) rope.Fail("rope_theta", "is not positive");
  if (share <= 0 || share > 1) rope.Fail("partial_rotary_factor", "is not within 0 to 1");
  const auto dim = static_cast<uint32_t>(HeadDimOf(config) * std::clamp(share, 0.0, 1.0));
  keys.Float("rope.freq_base", base);
  keys.Uint("rope.dimension_count", dim);
  constexpr std::string_view kType = "rope_type|type";
  const std::string type = rope.Text(kType, "default");
  if (type == "linear") {
    keys.String("rope.scaling.type", "linear");
    keys.Float("rope.scaling.factor", rope.Number("factor"));
  } else if (type == "longrope" || type == "su" || (type == "yarn" && rope.Has("long_factor"))) {
    WriteLongRope(rope, context, dim, keys);
  } else if (type == "yarn") {
    WriteYarn(rope, context, form, keys);
  } else if (type == "llama3") {
    keys.vectors["rope_freqs.weight"] = Llama3Divisors(rope, context, dim, base);
  } else if (!IsAmong(type, {"default", "mrope", "dynamic"})) {
    // "dynamic" changes nothing within max_position_embeddings, and "mrope" nothing for text.
    rope.Refuse(kType);
  }
}

void WriteGraniteScales(const HubConfig& config, FamilyKeys& keys) {
  keys.Float("embedding_scale", config.Number("embedding_multiplier", 1));
  keys.Float("attention.scale", config.Number("attention_multiplier", 1));
  keys.Float("residual_scale", config.Number("residual_multiplier", 1));
  keys.Float("logit_scale", config.Number("logits_scaling", 1));
}

void RefuseSlidingWindows(const HubConfig& config) {
  if (!LayersOfType(config, {}, {"full_attention"}).empty()) return;
  if (config.Flag("use_sliding_window", false) && config.Has("sliding_window") &&
      config.Count("max_window_layers", 0) < LayerCountOf(config)) {
    config.Refuse("use_sliding_window");
  }
}

}  // namespace kvasir
