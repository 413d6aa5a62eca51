#include "hub/lora.h"

#include <absl/strings/str_split.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <set>

#include "gguf/quoted_text.h"
#include "hub/adapted_folder.h"
#include "hub/tensor_decoders.h"
#include "io/text_file.h"
#include "model/adapter_source.h"
#include "text/grammar/pattern_search.h"

namespace kvasir {
namespace {

constexpr const char* kNotMergeable =
    "is not supported; merge the adapter with PEFT's merge_and_unload(), and use the result";
// The settings that are applied, that concern only training, or whose effect the tensors show.
// fan_in_fan_out only affects GPT-2's kind of layer, which no supported family has.
constexpr std::string_view kLoraSettings =
    " alpha_pattern astra_config auto_mapping base_model_name_or_path bias corda_config "
    "ensure_weight_tying eva_config exclude_modules fan_in_fan_out inference_mode "
    "init_lora_weights layers_pattern layers_to_transform loftq_config lora_alpha lora_bias "
    "lora_dropout lora_ga_config megatron_core merge_weights modules_to_save peft_type "
    "qalora_group_size r rank_pattern revision runtime_config target_modules task_type "
    "trainable_token_indices use_dora use_rslora ";
// What trainers note beside the settings. Unsloth's other keys can hold scales.
constexpr std::string_view kTrainerNotes =
    " unsloth_fixed unsloth_load_in_4bit unsloth_training_method ";
constexpr std::string_view kUnmergeableSettings =
    " arrow_config kasa_config layer_replication megatron_config monteclora_config "
    "target_parameters use_bdlora use_qalora velora_config ";
// The settings that only a merge can follow.
constexpr std::string_view kMergeOnlySettings = " lora_bias trainable_token_indices use_dora ";
// An unknown setting with one of these in its name may change the results.
constexpr std::string_view kSettingWords[] = {"alpha", "config", "lora", "rank", "scal", "use_"};
// The other initializations, such as PiSSA, change the base.
constexpr std::string_view kPlainInits = " gaussian eva orthogonal mica nora ";
// These parts of a tensor's name depend on the class and the version that loaded the model.
constexpr std::string_view kWrapperNames =
    " base_model base_layer original_module modules_to_save token_adapter model language_model "
    "text_model vision_model llm backbone bert distilbert mpnet nomic_bert roberta ";
// PyTorch inserts these when it compiles, shards or checkpoints a model.
constexpr std::string_view kTorchWrappers =
    " _orig_mod _fsdp_wrapped_module _checkpoint_wrapped_module module ";
// In a model's own state, the adapter's name follows each of these.
constexpr std::string_view kNamedParts =
    " lora_A lora_B lora_embedding_A lora_embedding_B lora_magnitude_vector modules_to_save "
    "trainable_tokens_delta ";
// The modules that a classifier adds to its base, and the matrices that have a row for each label.
constexpr std::string_view kClassifierModules = " classifier head pooler pre_classifier score ";
constexpr std::string_view kLabelKeys =
    " classifier.weight classifier.out_proj.weight score.weight ";
constexpr std::string_view kFactorParts =
    " .lora_A.weight .lora_B.weight .lora_B.bias .lora_embedding_A .lora_embedding_B "
    ".lora_magnitude_vector ";
constexpr std::string_view kMagnitudes = ".lora_magnitude_vector";
constexpr const char* kEmbeddingKey = "embed_tokens.weight";
constexpr const char* kHeadKey = "lm_head.weight";

bool IsWordOf(std::string_view words, std::string_view word) {
  return words.find(fmt::format(" {} ", word)) != words.npos;
}

bool IsUnset(const SortedJson& value) { return value.empty() || value == false || value == ""; }

bool IsKnownLoraSetting(const std::string& key) {
  return IsWordOf(kLoraSettings, key) || IsWordOf(kTrainerNotes, key) || key == kInvocationKey ||
         key.starts_with('_') || key.ends_with("_version");
}

// A remark is text. If its name sounds like a setting, it must have several words.
// REQUIRES: the setting is unknown.
bool IsLoraRemark(const std::string& key, const SortedJson& value) {
  const auto is_in_key = [&](std::string_view word) { return key.find(word) != key.npos; };
  const bool may_be_setting = std::ranges::any_of(kSettingWords, is_in_key);
  const auto is_remark = [may_be_setting](const SortedJson& one) {
    return one.is_string() &&
           (!may_be_setting || one.get_ref<const std::string&>().find(' ') != std::string::npos);
  };
  return !is_in_key("invocation") && std::all_of(value.begin(), value.end(), is_remark);
}

// The name without its wrappers, which is the same in the adapter and in the base.
std::string LoraKeyOf(std::string_view name) {
  std::string key;
  for (size_t dot; (dot = name.find('.')) != name.npos; name.remove_prefix(dot + 1)) {
    if (!IsWordOf(kWrapperNames, name.substr(0, dot))) key += name.substr(0, dot + 1);
  }
  // The first checkpoints of BERT have other names, which Transformers changes while loading.
  if (key.ends_with("LayerNorm.") && name == "gamma") name = "weight";
  if (key.ends_with("LayerNorm.") && name == "beta") name = "bias";
  return key.append(name);
}

std::vector<std::string> PartsOfName(const std::string& name) { return absl::StrSplit(name, '.'); }

// The tensors with the names that PEFT's save_pretrained() gives them. Trainers that save a model's
// state themselves keep the adapter's name, as in lora_A.default.weight, and PyTorch's wrappers.
StatusOr<std::vector<Safetensor>> WithSavedNames(std::vector<Safetensor> tensors) {
  std::set<std::string> own_names;
  for (const Safetensor& tensor : tensors) {
    const std::vector<std::string> parts = PartsOfName(tensor.name);
    for (size_t i = 1; i < parts.size(); ++i) {
      const bool follows_a = parts[i - 1] == "lora_A" || parts[i - 1] == "lora_embedding_A";
      if (follows_a && parts[i] != "weight") own_names.insert(parts[i]);
    }
  }
  if (own_names.size() > 1) {
    return InvalidArgument("{}: has several adapters, such as {} and {}; save one of them",
                           kAdapterWeightsFile, Quoted(*own_names.begin()),
                           Quoted(*own_names.rbegin()));
  }
  const std::string own_name = own_names.empty() ? "default" : *own_names.begin();
  std::set<std::string> seen;
  for (Safetensor& tensor : tensors) {
    std::vector<std::string> kept;
    for (const std::string& part : PartsOfName(tensor.name)) {
      const bool is_named = !kept.empty() && IsWordOf(kNamedParts, kept.back());
      if (!IsWordOf(kTorchWrappers, part) && !(is_named && part == own_name)) kept.push_back(part);
    }
    if (kept.size() > 1 && kept.end()[-2] == kMagnitudes.substr(1)) kept.pop_back();  // "weight"
    tensor.name = fmt::to_string(fmt::join(kept, "."));
    if (!seen.insert(tensor.name).second)
      return InvalidArgument("tensor {} occurs twice", Quoted(tensor.name, 120));
  }
  return tensors;
}

const Safetensor* FindByKey(const std::vector<Safetensor>& tensors, std::string_view start) {
  const auto at = std::ranges::find_if(
      tensors, [&](const Safetensor& one) { return LoraKeyOf(one.name).starts_with(start); });
  return at == tensors.end() ? nullptr : &*at;
}

// PEFT records the model's class if the adapter has no task.
bool IsForClassification(const HubConfig& config) {
  const std::string model = config.Child("auto_mapping").Text("base_model_class", "");
  return config.Text("task_type", "") == "SEQ_CLS" || model.ends_with("SequenceClassification");
}

bool IsOfClassifier(const std::string& key) {
  return IsWordOf(kClassifierModules, key.substr(0, key.find('.')));
}

// An adapter's settings and tensors.
struct LoraFiles {
  const HubConfig& config;
  const Json ordered;  // The same settings. The first pattern in the file that matches counts.
  const std::vector<Safetensor>& adapter;
  WorkBudget budget{"matching", uint64_t{1} << 30, {}};
  PatternSearch search{&budget};

  Status Check() const {
    if (!ordered.is_object()) return InvalidArgument("{}: has NaN or Infinity", kAdapterConfigFile);
    if (adapter.empty()) return InvalidArgument("{}: has no tensors", kAdapterWeightsFile);
    return OkStatus();
  }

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

  StatusOr<float> ScaleOf(std::string module, uint64_t rank) {
    constexpr std::string_view kPrefix = "base_model.model.";
    if (module.starts_with(kPrefix)) module.erase(0, kPrefix.size());
    KV_ASSIGN_OR_RETURN(const double alpha, AlphaOf(module));
    const auto size = static_cast<double>(rank);  // As r and rank_pattern have set it.
    return static_cast<float>(alpha / (config.Flag("use_rslora", false) ? std::sqrt(size) : size));
  }

  const Safetensor* Find(const std::string& name) const {
    const auto at = std::ranges::find(adapter, name, &Safetensor::name);
    return at == adapter.end() ? nullptr : &*at;
  }

  // PEFT matches the ends of the modules' names.
  bool IsModuleToSave(const std::string& name) const {
    return std::ranges::any_of(config.Texts("modules_to_save"), [&](const std::string& module) {
      return name.find(module + ".") != name.npos;
    });
  }

  Status AddUnmerged(const Safetensor& tensor, LoraTensors& out) {
    const std::string key = LoraKeyOf(tensor.name);
    const bool is_table = key == kHeadKey || key == kEmbeddingKey || key == "embeddings.weight";
    if (!is_table || tensor.shape.size() != 2 || !tensor.format.has_value())
      return AddPair(tensor, out.pairs);
    out.copies.push_back({tensor, key == kHeadKey, IsModuleToSave(tensor.name)});
    return OkStatus();
  }

  // Both factors are added when A comes.
  Status AddPair(const Safetensor& tensor, std::vector<LoraPair>& pairs) {
    const std::string module = tensor.name.substr(0, tensor.name.rfind(".lora_"));
    const Safetensor* const a = Find(module + ".lora_A.weight");
    const Safetensor* const b = Find(module + ".lora_B.weight");
    if (&tensor != a && &tensor != b) {
      return Unimplemented(
          "is {}, so it cannot apply per request; {}",
          IsModuleToSave(tensor.name) ? "in modules_to_save" : "no factor of a linear layer",
          kMergeAdvice);
    }
    if (a == nullptr || b == nullptr) return InvalidArgument("its other factor is missing");
    if (const TensorView view(tensor); !view.problem().empty()) {
      return InvalidArgument("{}", view.problem());
    }
    if (a->shape.size() != 2 || b->shape.size() != 2 || a->shape[0] != b->shape[1]) {
      return InvalidArgument("its factors must be two matrices of the same rank");
    }
    if (&tensor == b) return OkStatus();
    KV_ASSIGN_OR_RETURN(const float scale, ScaleOf(module, a->shape[0]));
    pairs.push_back({LoraKeyOf(module + ".weight"), *a, *b, scale});
    return OkStatus();
  }
};

struct LoraMerger : LoraFiles {
  const bool is_tied;
  std::multimap<std::string, Safetensor*> base = {};  // By LoraKeyOf.

  StatusOr<Safetensor*> Target(const std::string& key) const {
    if (base.count(key) == 1) return base.find(key)->second;
    if (IsOfClassifier(key) && !IsForClassification(config))
      return InvalidArgument(
          "is not in the base; only an adapter with task_type SEQ_CLS can add it");
    return InvalidArgument("matches no tensor of the base, so the base is wrong or this {}",
                           kNotMergeable);
  }

  Status Replace(const std::string& key, const TensorView& view) const {
    KV_ASSIGN_OR_RETURN(Safetensor* const target, Target(key));
    if (!view.problem().empty()) return InvalidArgument("{}", view.problem());
    TensorView::Shape shape = TensorView(*target).shape();
    // The numbers of tokens and of labels may differ.
    for (const char* start : {kHeadKey, "embed_tokens", "embeddings.word_", "embeddings.tok_",
                              "classifier.", "score."}) {
      if (key.starts_with(start)) shape[0] = view.shape()[0];
    }
    if (shape != view.shape()) return InvalidArgument("has another shape in the base");
    target->adapted = std::make_shared<TensorView>(view);
    return OkStatus();
  }

  // DoRA has a length for each output, which is a row of a linear layer or a column of an embedding.
  Status Update(const std::string& module, const TensorView& left, const TensorView& right,
                size_t output_axis) {
    const std::string key = LoraKeyOf(module + ".weight");
    KV_ASSIGN_OR_RETURN(const Safetensor* const target, Target(key));
    KV_ASSIGN_OR_RETURN(const float scale, ScaleOf(module, right.shape()[0]));
    TensorView sum = LowRankView(TensorView(*target), left, right, scale);
    const Safetensor* const lengths = Find(module + std::string(kMagnitudes));
    if ((lengths != nullptr) != config.Flag("use_dora", false))
      return InvalidArgument("must have a magnitude vector if use_dora is set, and none otherwise");
    if (lengths != nullptr) sum = RescaledView(sum, output_axis, TensorView(*lengths));
    KV_RETURN_IF_ERROR(Replace(key, sum));
    const Safetensor* const bias = Find(module + ".lora_B.bias");
    if (bias == nullptr) return OkStatus();
    const std::string bias_key = LoraKeyOf(module + ".bias");
    if (!base.contains(bias_key) || lengths != nullptr || !config.Flag("lora_bias", false))
      return InvalidArgument("its bias needs lora_bias, no DoRA, and a bias in the base");
    return Replace(bias_key,
                   SumView(TensorView(*base.find(bias_key)->second), TensorView(*bias), scale));
  }

  // The tensors of one module are applied together when its A comes.
  Status ApplyFactor(const Safetensor& tensor) {
    const size_t at = tensor.name.rfind(".lora_");
    const std::string module = tensor.name.substr(0, at), part = tensor.name.substr(at);
    if (!IsWordOf(kFactorParts, part)) return Unimplemented("{}", kNotMergeable);
    const bool is_linear = part == kMagnitudes ? Find(module + ".lora_embedding_A") == nullptr
                                               : !part.starts_with(".lora_embedding");
    const Safetensor* const a = Find(module + (is_linear ? ".lora_A.weight" : ".lora_embedding_A"));
    const Safetensor* const b = Find(module + (is_linear ? ".lora_B.weight" : ".lora_embedding_B"));
    if (a == nullptr || b == nullptr) return InvalidArgument("its other factor is missing");
    if (tensor.name != a->name) return OkStatus();
    return is_linear ? Update(module, TensorView(*b), TensorView(*a), 0)
                     : Update(module, TensorView(*a).Swap(0, 1), TensorView(*b).Swap(0, 1), 1);
  }

  // The setting is a list for the embedding, or has one for each end of a module's name.
  Status ApplyTokens(const Safetensor& tensor) const {
    constexpr const char* kSetting = "trainable_token_indices";
    const std::string module = tensor.name.substr(0, tensor.name.rfind(".token_adapter"));
    std::vector<int32_t> tokens;
    if (!config.Has(kSetting) || !config.Find(kSetting)->is_object()) {
      tokens = config.Counts(kSetting);
    } else {
      const HubConfig lists = config.Child(kSetting);
      const bool is_shared = is_tied && lists.json().size() == 1;  // A tied head may be saved too.
      for (const auto& list : lists.json().items()) {
        if (is_shared || module.ends_with(list.key())) tokens = lists.Counts(list.key());
      }
    }
    if (tokens.empty()) return InvalidArgument("{} does not list its tokens", kSetting);
    std::vector<std::string> keys = {LoraKeyOf(module + ".weight")};
    if (is_tied && keys[0] == kEmbeddingKey && !FindByKey(adapter, "lm_head.trainable_tokens"))
      keys.emplace_back(kHeadKey);
    for (const std::string& key : keys) {
      KV_ASSIGN_OR_RETURN(const Safetensor* const target, Target(key));
      KV_RETURN_IF_ERROR(
          Replace(key, ReplacedRowsView(TensorView(*target), tokens, TensorView(tensor))));
    }
    return OkStatus();
  }

  Status Apply(const Safetensor& tensor) {
    if (StageOf(tensor) == kFactor) return ApplyFactor(tensor);
    if (StageOf(tensor) == kTokens) return ApplyTokens(tensor);
    const std::string key = LoraKeyOf(tensor.name);
    const TensorView view(tensor);
    if (StageOf(tensor) == kFrozen && is_tied && (key == kEmbeddingKey || key == kHeadKey))
      KV_RETURN_IF_ERROR(Replace(key == kHeadKey ? kEmbeddingKey : kHeadKey, view));
    return Replace(key, view);
  }

  // PEFT may save the frozen tensor, as resized for training. Trained copies and factors go on top.
  enum Stage { kFrozen, kTokens, kTrained, kFactor };
  static Stage StageOf(const Safetensor& tensor) {
    const auto has = [&](const char* part) { return tensor.name.find(part) != std::string::npos; };
    if (has(".lora_")) return kFactor;
    if (has(".trainable_tokens_delta")) return kTokens;
    return has(".base_layer.") || has(".original_module.") ? kFrozen : kTrained;
  }
};

}  // namespace

StatusOr<HubConfig> ParseLoraConfig(std::string_view text, LoraUse use) {
  KV_ASSIGN_OR_RETURN(const HubConfig config, HubConfig::Parse(kAdapterConfigFile, text));
  if (!config.Has("peft_type") && config.Has("lora_parameters|fine_tune_type|lora_layers"))
    return InvalidArgument("{}", kMlxRefusal);
  if (config.Text("peft_type") != "LORA") config.Refuse("peft_type", kNotMergeable);
  for (const auto& [key, value] : config.json().items()) {
    if (IsUnset(value)) continue;
    if (use == LoraUse::kMerged && key == kInvocationKey)
      config.Refuse(key, "cannot be merged; serve or run the base, with this adapter as --lora");
    if (use == LoraUse::kUnmerged && IsWordOf(kMergeOnlySettings, key))
      config.Refuse(key, fmt::format("cannot apply per request; {}", kMergeAdvice));
    if (key == "invocation_string") {
      if (config.Counts(kInvocationKey).empty())
        config.Refuse(key, fmt::format("is not supported; add its tokens as {}", kInvocationKey));
      continue;
    }
    const bool changes_base =
        key == "init_lora_weights" && value != true && !IsWordOf(kPlainInits, config.Text(key));
    if (changes_base || IsWordOf(kUnmergeableSettings, key)) config.Refuse(key, kNotMergeable);
    if (!IsKnownLoraSetting(key) && !IsLoraRemark(key, value))
      config.Refuse(key,
                    "is unknown; remove it if it is only a note, or else merge with its trainer");
  }
  if (config.Text("task_type", "") == "TOKEN_CLS") config.Refuse("task_type");
  KV_RETURN_IF_ERROR(config.status());
  return config;
}

void WarnOfLoraRemarks(const HubConfig& config, std::vector<std::string>& warnings) {
  for (const auto& [key, value] : config.json().items()) {
    if (IsUnset(value) || IsKnownLoraSetting(key) || !IsLoraRemark(key, value)) continue;
    warnings.push_back(fmt::format("{}: {} is unknown, and is taken for a remark",
                                   kAdapterConfigFile, Quoted(key)));
  }
}

StatusOr<LoraTensors> ReadLoraTensors(std::string_view text, const std::vector<Safetensor>& saved) {
  KV_ASSIGN_OR_RETURN(const HubConfig config, ParseLoraConfig(text, LoraUse::kUnmerged));
  KV_ASSIGN_OR_RETURN(const std::vector<Safetensor> adapter, WithSavedNames(saved));
  LoraFiles files = {config, ReadJson(text), adapter};
  KV_RETURN_IF_ERROR(files.Check());
  LoraTensors tensors;
  for (const Safetensor& tensor : adapter) {
    const Status status = files.AddUnmerged(tensor, tensors);
    KV_RETURN_IF_ERROR(config.status());
    KV_RETURN_IF_ERROR(WithPrefix(status, "tensor " + Quoted(tensor.name, 120)));
  }
  if (tensors.pairs.empty())
    return Unimplemented("{}: has no factors; {}", kAdapterWeightsFile, kMergeAdvice);
  return tensors;
}

Status MergeLora(std::string_view text, const std::vector<Safetensor>& saved, bool is_tied,
                 std::vector<Safetensor>& base) {
  KV_ASSIGN_OR_RETURN(const HubConfig config, ParseLoraConfig(text));
  KV_ASSIGN_OR_RETURN(std::vector<Safetensor> adapter, WithSavedNames(saved));
  std::ranges::stable_sort(adapter, {}, LoraMerger::StageOf);
  LoraMerger merger = {{config, ReadJson(text), adapter}, is_tied};
  KV_RETURN_IF_ERROR(merger.Check());
  if (FindByKey(base, kEmbeddingKey) && !FindByKey(base, kHeadKey) &&
      (FindByKey(adapter, "lm_head.") || (is_tied && FindByKey(adapter, "embed_tokens."))))
    base.emplace_back(*FindByKey(base, kEmbeddingKey)).name = kHeadKey;
  for (const Safetensor& tensor : adapter) {
    const std::string key = LoraKeyOf(tensor.name);
    if (IsOfClassifier(key) && LoraMerger::StageOf(tensor) != LoraMerger::kFactor &&
        IsForClassification(config) && !FindByKey(base, key))
      base.emplace_back(tensor).name = key;
  }
  for (Safetensor& tensor : base) merger.base.emplace(LoraKeyOf(tensor.name), &tensor);
  for (const Safetensor& tensor : adapter) {
    const Status status = merger.Apply(tensor);
    KV_RETURN_IF_ERROR(config.status());
    KV_RETURN_IF_ERROR(WithPrefix(status, "tensor " + Quoted(tensor.name, 120)));
  }
  return OkStatus();
}

Status AdoptClassifier(const std::string& adapter, const std::vector<Safetensor>& merged,
                       FolderModel& model) {
  const auto matrix = std::ranges::find_if(merged, [](const Safetensor& one) {
    return one.adapted && IsWordOf(kLabelKeys, LoraKeyOf(one.name));
  });
  if (matrix == merged.end()) return OkStatus();
  const uint64_t count = matrix->adapted->shape()[0];
  const size_t named_count = model.whole.Child("id2label").json().size();
  if (model.classifies && count == (named_count == 0 ? 2 : named_count)) return OkStatus();
  if (count > 2 && !IsEncoderConfig(model.config))
    return Unimplemented("its classifier has {} labels; a decoder can only rank, with 1 or 2",
                         count);
  // PEFT does not save the names of the labels, but some trainers do.
  const std::string path = adapter + "/config.json";
  const StatusOr<std::string> text = ReadText(path);
  if (text.status().code() == StatusCode::kInvalidArgument) return text.status();
  KV_ASSIGN_OR_RETURN(const HubConfig own, HubConfig::Parse(path, text.value_or("{}")));
  const HubConfig names = own.Child("id2label");
  SortedJson config = model.whole.json();
  config["architectures"] = SortedJson::array({"ForSequenceClassification"});
  if (IsEncoderConfig(model.config)) config["problem_type"] = own.Text("problem_type", "");
  config["id2label"] = SortedJson::object();
  for (uint64_t i = 0; i < count; ++i) {
    const std::string id = std::to_string(i);
    config["id2label"][id] = names.json().size() == count ? names.Text(id) : "LABEL_" + id;
  }
  KV_RETURN_IF_ERROR(own.status());
  KV_ASSIGN_OR_RETURN(model, ReadFolderModel(config.dump()));
  return OkStatus();
}

}  // namespace kvasir
