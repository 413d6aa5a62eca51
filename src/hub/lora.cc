#include "hub/lora.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "gguf/quoted_text.h"
#include "hub/adapted_folder.h"
#include "hub/tensor_decoders.h"
#include "text/grammar/pattern_search.h"

namespace kvasir {
namespace {

constexpr const char* kNotMergeable =
    "is not supported; merge the adapter with PEFT's merge_and_unload(), and use the result";
// The settings that are applied, that concern only training, or whose effect the tensors show.
constexpr std::string_view kLoraSettings =
    " alpha_pattern auto_mapping base_model_name_or_path bias ensure_weight_tying eva_config "
    "exclude_modules inference_mode init_lora_weights layers_pattern layers_to_transform "
    "lora_alpha lora_dropout megatron_core modules_to_save peft_type peft_version "
    "qalora_group_size r rank_pattern revision runtime_config target_modules task_type use_rslora ";
// The other initializations, such as PiSSA, change the base.
constexpr std::string_view kPlainInits = " gaussian eva orthogonal mica nora ";
// These parts of a tensor's name depend on the class and the version that loaded the model.
constexpr std::string_view kWrapperNames =
    " base_model base_layer original_module modules_to_save model language_model text_model "
    "vision_model llm backbone bert distilbert mpnet nomic_bert roberta ";
constexpr const char* kEmbeddingKey = "embed_tokens.weight";
constexpr const char* kHeadKey = "lm_head.weight";

bool IsWordOf(std::string_view words, std::string_view word) {
  return words.find(fmt::format(" {} ", word)) != words.npos;
}

// The name without its wrappers, which is the same in the adapter and in the base.
std::string LoraKeyOf(std::string_view name) {
  std::string key;
  for (size_t dot; (dot = name.find('.')) != name.npos; name.remove_prefix(dot + 1)) {
    if (!IsWordOf(kWrapperNames, name.substr(0, dot))) key += name.substr(0, dot + 1);
  }
  return key.append(name);
}

struct LoraMerger {
  const HubConfig& config;
  const Json ordered;  // The same settings. The first pattern in the file that matches counts.
  std::multimap<std::string, Safetensor*> base = {};  // By LoraKeyOf.
  WorkBudget budget{"matching", uint64_t{1} << 30, {}};
  PatternSearch search{&budget};

  StatusOr<double> AlphaOf(const std::string& module) {
    if (config.Child("alpha_pattern").json().empty()) return config.Number("lora_alpha", 8);
    for (const auto& [key, value] : ordered["alpha_pattern"].items()) {
      // PatternSearch has no anchors inside a group, so '@' marks the beginning of the name.
      std::string pattern = key.substr(0, key.size() - key.ends_with('$'));
      if (pattern.starts_with('^')) pattern[0] = '@';
      pattern = fmt::format(R"(^(@|.*\.)?({})$)", pattern);
      KV_ASSIGN_OR_RETURN(const bool found, search.Matches(pattern, "@" + module, "alpha_pattern"));
      if (!value.is_number()) return InvalidArgument("alpha_pattern must have numbers as values");
      if (found) return value.get<double>();
    }
    return config.Number("lora_alpha", 8);
  }

  StatusOr<Safetensor*> Target(const std::string& key) const {
    if (base.count(key) == 1) return base.find(key)->second;
    return InvalidArgument("matches no tensor of the base, so the base is wrong or this {}",
                           kNotMergeable);
  }

  Status Replace(const std::string& key, const TensorView& view) const {
    KV_ASSIGN_OR_RETURN(Safetensor* const target, Target(key));
    if (!view.problem().empty()) return InvalidArgument("{}", view.problem());
    TensorView::Shape shape = TensorView(*target).shape();
    if (key == kHeadKey || key.starts_with("embed_tokens")) shape[0] = view.shape()[0];
    if (shape != view.shape()) return InvalidArgument("has another shape in the base");
    target->adapted = std::make_shared<TensorView>(view);
    return OkStatus();
  }

  Status Update(std::string module, const TensorView& left, const TensorView& right) {
    constexpr std::string_view kPrefix = "base_model.model.";
    if (module.starts_with(kPrefix)) module.erase(0, kPrefix.size());
    const std::string key = LoraKeyOf(module + ".weight");
    KV_ASSIGN_OR_RETURN(const Safetensor* const target, Target(key));
    KV_ASSIGN_OR_RETURN(const double alpha, AlphaOf(module));
    const auto rank = static_cast<double>(right.shape()[0]);  // As r and rank_pattern have set it.
    const double scale = alpha / (config.Flag("use_rslora", false) ? std::sqrt(rank) : rank);
    return Replace(key, LowRankView(TensorView(*target), left, right, static_cast<float>(scale)));
  }

  // A pair of factors is applied when its A comes.
  Status Apply(const Safetensor& tensor, const std::vector<Safetensor>& adapter, bool is_tied) {
    const std::string key = LoraKeyOf(tensor.name);
    const TensorView view(tensor);
    if (StageOf(tensor) == kFrozen && is_tied && (key == kEmbeddingKey || key == kHeadKey))
      KV_RETURN_IF_ERROR(Replace(key == kHeadKey ? kEmbeddingKey : kHeadKey, view));
    if (StageOf(tensor) != kFactor) return Replace(key, view);
    const std::string module = tensor.name.substr(0, tensor.name.rfind(".lora_"));
    const bool is_linear = key.ends_with(".weight");
    const std::string a = module + (is_linear ? ".lora_A.weight" : ".lora_embedding_A");
    const std::string b = module + (is_linear ? ".lora_B.weight" : ".lora_embedding_B");
    if (tensor.name != a && tensor.name != b) return Unimplemented("{}", kNotMergeable);
    const auto other = std::ranges::find(adapter, tensor.name == a ? b : a, &Safetensor::name);
    if (other == adapter.end()) return InvalidArgument("its other factor is missing");
    if (tensor.name == b) return OkStatus();
    return is_linear ? Update(module, TensorView(*other), view)
                     : Update(module, view.Swap(0, 1), TensorView(*other).Swap(0, 1));
  }

  // PEFT may save the frozen tensor, as resized for training. Trained copies and factors go on top.
  enum Stage { kFrozen, kTrained, kFactor };
  static Stage StageOf(const Safetensor& tensor) {
    const auto has = [&](const char* part) { return tensor.name.find(part) != std::string::npos; };
    if (has(".lora_")) return kFactor;
    return has(".base_layer.") || has(".original_module.") ? kFrozen : kTrained;
  }
};

}  // namespace

StatusOr<HubConfig> ParseLoraConfig(std::string_view text) {
  KV_ASSIGN_OR_RETURN(const HubConfig config, HubConfig::Parse(kAdapterConfigFile, text));
  if (config.Text("peft_type") != "LORA") config.Refuse("peft_type", kNotMergeable);
  for (const auto& [key, value] : config.json().items()) {
    if (value.empty() || value == false || value == "") continue;
    if (key == "alora_invocation_tokens") config.Refuse(key, "cannot be merged; use a plain LoRA");
    const bool changes_base =
        key == "init_lora_weights" && value != true && !IsWordOf(kPlainInits, config.Text(key));
    if (changes_base || !IsWordOf(kLoraSettings, key)) config.Refuse(key, kNotMergeable);
  }
  KV_RETURN_IF_ERROR(config.status());
  return config;
}

Status MergeLora(std::string_view text, const std::vector<Safetensor>& adapter, bool is_tied,
                 std::vector<Safetensor>& base) {
  KV_ASSIGN_OR_RETURN(const HubConfig config, ParseLoraConfig(text));
  LoraMerger merger = {config, ReadJson(text)};
  if (!merger.ordered.is_object())
    return InvalidArgument("{}: has NaN or Infinity", kAdapterConfigFile);
  if (adapter.empty()) return InvalidArgument("{}: has no tensors", kAdapterWeightsFile);
  const auto find = [](const std::vector<Safetensor>& tensors, const char* start) {
    const auto at = std::ranges::find_if(
        tensors, [&](const Safetensor& one) { return LoraKeyOf(one.name).starts_with(start); });
    return at == tensors.end() ? nullptr : &*at;
  };
  if (find(base, kEmbeddingKey) && !find(base, kHeadKey) &&
      (find(adapter, "lm_head.") || (is_tied && find(adapter, "embed_tokens."))))
    base.emplace_back(*find(base, kEmbeddingKey)).name = kHeadKey;
  for (Safetensor& tensor : base) merger.base.emplace(LoraKeyOf(tensor.name), &tensor);
  std::vector<Safetensor> staged = adapter;
  std::ranges::stable_sort(staged, {}, LoraMerger::StageOf);
  for (const Safetensor& tensor : staged) {
    const Status status = merger.Apply(tensor, adapter, is_tied);
    KV_RETURN_IF_ERROR(config.status());
    KV_RETURN_IF_ERROR(WithPrefix(status, "tensor " + Quoted(tensor.name, 120)));
  }
  return OkStatus();
}

}  // namespace kvasir
