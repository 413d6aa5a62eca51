#include "model/config/model_settings.h"

#include <algorithm>
#include <iterator>

namespace kvasir {
namespace {

// The short form: each setting after its prefix, then kLayerSettings of each layer, then the
// divisors. Stored KV has its names from this, so it gets no further fields.
struct ShortField {
  std::string_view prefix;
  std::string_view setting;
};
constexpr ShortField kShortFields[] = {{";layers ", "layer_count"},
                                       {";d_model ", "d_model"},
                                       {";d_ffn ", "d_ffn"},
                                       {";heads ", "head_count"},
                                       {";kv_heads ", "kv_head_count"},
                                       {";head_dim ", "head_dim"},
                                       {";vocab ", "vocab_size"},
                                       {";eps ", "norm_eps"},
                                       {";pairing ", "rope_pairing"},
                                       {";activation ", "activation"},
                                       {";qk_norm ", "qk_norm"},
                                       {";post_norms ", "post_norms"},
                                       {";tied ", "tied_head"},
                                       {";embedding_scale ", "embedding_scale"},
                                       {";attention_scale ", "attention_scale"},
                                       {";rope_dim ", "rope_dim"},
                                       {";rope_magnitude ", "rope_magnitude"},
                                       {";yarn ", "yarn_original_context"},
                                       {",", "yarn_beta_fast"},
                                       {",", "yarn_beta_slow"},
                                       {";attention_cap ", "attention_cap"},
                                       {";logit_cap ", "logit_cap"},
                                       {";qkv_bias ", "qkv_bias"},
                                       {";fused_qkv ", "fused_qkv"},
                                       {";fused_gate_up ", "fused_gate_up"}};
constexpr std::string_view kDivisorsSetting = "rope_divisors";

std::vector<ModelSetting> OwnSettings(const ModelConfig& config) {
  std::vector<ModelSetting> settings = {
      {"layer_count", config.layer_count()}, {"d_model", config.d_model},
      {"vocab_size", config.vocab_size},     {"norm_eps", double{config.norm_eps}},
      {"tied_head", config.tied_head},       {"embedding_scale", config.embedding_scale},
      {"logit_cap", config.logit_cap}};
  if (config.embedding_norm) settings.push_back({"embedding_norm", true});
  if (config.logit_scale != 1.0) settings.push_back({"logit_scale", config.logit_scale});
  return settings;
}

std::string ShortText(const ModelConfig& config) {
  const std::vector<ModelSetting> all = AllSettings(config);
  std::string text = "model 2;" + config.architecture;
  for (const ShortField& field : kShortFields) {
    text += field.prefix;
    text += FindSetting(all, field.setting)->ExactText();
  }
  for (const Layer& layer : config.layers) {
    const std::vector<ModelSetting> own = layer.parts.front().Settings();
    for (const std::string_view name : kLayerSettings) {
      text += name == kLayerSettings[0] ? ';' : ',';
      text += FindSetting(own, name)->ExactText();
    }
  }
  return text + ";divisors" + FindSetting(all, kDivisorsSetting)->ExactText();
}

std::string ListText(std::span<const ModelSetting> settings) {
  std::string text;
  for (const ModelSetting& setting : settings) {
    text += fmt::format(",{} {}", setting.name, setting.ExactText());
  }
  return text;
}

}  // namespace

std::vector<ModelSetting> AllSettings(const ModelConfig& config) {
  std::vector<ModelSetting> all = OwnSettings(config);
  for (const Layer& layer : config.layers) {
    for (const Part& part : layer.parts) {
      for (ModelSetting& setting : part.Settings()) all.push_back(std::move(setting));
    }
  }
  return all;
}

const ModelSetting* FindSetting(std::span<const ModelSetting> settings, std::string_view name) {
  const auto found =
      std::find_if(settings.begin(), settings.end(),
                   [name](const ModelSetting& setting) { return setting.name == name; });
  return found == settings.end() ? nullptr : &*found;
}

bool IsUniform(const ModelConfig& config) {
  for (const Layer& layer : config.layers) {
    if (layer.parts.size() != 2 || layer.parts[0].kind() != Attention::kKind ||
        layer.parts[1].kind() != FeedForward::kKind) {
      return false;
    }
  }
  const std::vector<ModelSetting> all = AllSettings(config);
  return std::all_of(all.begin(), all.end(), [&](const ModelSetting& setting) {
    if (std::count(std::begin(kLayerSettings), std::end(kLayerSettings), setting.name) > 0) {
      return true;
    }
    const bool has_field =
        setting.name == kDivisorsSetting ||
        std::any_of(std::begin(kShortFields), std::end(kShortFields),
                    [&](const ShortField& field) { return field.setting == setting.name; });
    return has_field && setting == *FindSetting(all, setting.name);
  });
}

std::string CanonicalText(const ModelConfig& config) {
  if (IsUniform(config)) return ShortText(config);
  std::string text = "model 3;" + config.architecture + ListText(OwnSettings(config));
  for (const Layer& layer : config.layers) {
    text += ";layer";
    for (const Part& part : layer.parts) {
      text += fmt::format(";{}{}", part.kind(), ListText(part.Settings()));
    }
  }
  return text;
}

}  // namespace kvasir
