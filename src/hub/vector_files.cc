#include "hub/vector_files.h"

#include <absl/strings/ascii.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "gguf/quoted_text.h"
#include "gguf/vector_keys.h"

namespace kvasir {
namespace {

constexpr const char* kModulesFile = "modules.json";
constexpr const char* kPromptsFile = "config_sentence_transformers.json";
constexpr const char* kInputFile = "sentence_bert_config.json";
constexpr const char* kUsualPoolingFile = "1_Pooling/config.json";

struct PoolingMode {
  std::string_view name;
  std::string_view flag;  // Older files have one for each mode.
  PoolingType type;       // kNone: GGUF has none.
};

// The two means have the same direction.
constexpr PoolingMode kPoolingModes[] = {
    {"mean", "pooling_mode_mean_tokens", PoolingType::kMean},
    {"mean_sqrt_len_tokens", "pooling_mode_mean_sqrt_len_tokens", PoolingType::kMean},
    {"cls", "pooling_mode_cls_token", PoolingType::kFirst},
    {"lasttoken", "pooling_mode_lasttoken", PoolingType::kLast},
    {"weightedmean", "pooling_mode_weightedmean_tokens", PoolingType::kNone},
    {"max", "pooling_mode_max_tokens", PoolingType::kNone}};

// These keys of sentence_bert_config.json, and of the objects in it, change no result.
constexpr std::string_view kHarmlessInputSettings[] = {
    "modality_config", "module_output_name", "unpad_inputs",       "padding_side",
    "padding",         "trust_remote_code",  "attn_implementation"};

// The paths in that file that are applied, besides the tokenizer's length and side.
constexpr std::string_view kAppliedInputSettings[] = {
    "max_seq_length",
    "do_lower_case",
    "transformer_task",
    "processing_kwargs.text.max_length",
    "processing_kwargs.common.max_length",
    "processing_kwargs.chat_template.add_generation_prompt"};

class VectorFiles {
 public:
  VectorFiles(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys)
      : read_(read), model_(model), keys_(keys) {}

  // The modules come first, because pools() must be right even after an error in another file.
  Status Write() {
    KV_ASSIGN_OR_RETURN(const auto modules, read_(kModulesFile));
    KV_ASSIGN_OR_RETURN(const auto pooling, read_(kUsualPoolingFile));
    if (modules.has_value()) {
      KV_RETURN_IF_ERROR(WriteModules(*modules));
    } else if (pooling.has_value()) {
      KV_RETURN_IF_ERROR(WritePooling(kUsualPoolingFile));
    }
    KV_RETURN_IF_ERROR(WritePrompts());
    KV_ASSIGN_OR_RETURN(const HubConfig input, Parse(kInputFile, /*required=*/false));
    KV_ASSIGN_OR_RETURN(const HubConfig tokenizer,
                        Parse("tokenizer_config.json", /*required=*/false));
    const SortedJson* splits = tokenizer.Find("split_special_tokens");
    if (splits != nullptr && *splits == true) keys_.Bool("kvasir.vectors.parse_special", false);
    // The limit in a chat model's tokenizer is not meant for embeddings.
    if (is_encoder_ || modules.has_value() || pools_ || !input.json().empty())
      KV_RETURN_IF_ERROR(WriteLimit(input, tokenizer));
    WriteInputForm(input);
    RefuseUnread(input, "",
                 input.Has("processor_kwargs") ? "processor_kwargs." : "tokenizer_args.");
    return input.status();
  }

  bool pools() const { return pools_; }
  bool scores() const { return scores_; }
  const auto& module_paths() const { return module_paths_; }

 private:
  StatusOr<HubConfig> Parse(const std::string& name, bool required = true) const {
    if (required && !IsVectorFile(name))
      return InvalidArgument("{}: {} is no file of a module", kModulesFile, Quoted(name));
    KV_ASSIGN_OR_RETURN(const auto text, read_(name));
    if (required && !text.has_value())
      return NotFound("{} is missing; is the download complete?", Quoted(name));
    return HubConfig::Parse(name, text.value_or("{}"));
  }

  Status WritePrompts() {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(kPromptsFile, /*required=*/false));
    const HubConfig prompts = file.Child("prompts");
    std::vector<std::string> named;
    for (const auto& item : prompts.json().items())
      named.insert(named.end(), {item.key(), prompts.Text(item.key(), "")});
    if (!named.empty()) keys_.Strings(kNamedPromptsKey, named);
    if (file.Has("truncate_dim")) keys_.Uint(kDimensionsKey, file.Size("truncate_dim"));
    const std::string name = file.Text("default_prompt_name", "");
    if (name.empty()) return file.status();
    const std::string prompt = prompts.Text(name, "");
    if (!prompt.empty()) keys_.String(kDefaultPromptKey, prompt);
    // These two always exist, and are empty unless the file has them.
    if (!prompts.Has(name) && name != "query" && name != "document") {
      file.Fail("default_prompt_name", "is none of its prompts; correct it, or set it to null");
    }
    return file.status();
  }

  // Each later place overrides the earlier ones.
  Status WriteLimit(const HubConfig& input, const HubConfig& tokenizer) {
    const HubConfig arguments = input.Child("processor_kwargs|tokenizer_args");
    const HubConfig call = input.Child("processing_kwargs");
    double limit = tokenizer.Number("model_max_length", 1e30);  // This stands for no limit.
    limit = input.Number("max_seq_length", limit);
    limit = arguments.Number("model_max_length", limit);
    limit =
        call.Child("text").Number("max_length", call.Child("common").Number("max_length", limit));
    if (limit >= 1 && limit <= INT32_MAX)
      keys_.Uint(kMaxTextTokensKey, static_cast<uint32_t>(limit));
    const HubConfig& sided = arguments.Has("truncation_side") ? arguments : tokenizer;
    const std::string side = sided.Text("truncation_side", "right");
    if (side != "left" && side != "right") sided.Fail("truncation_side", "is not left or right");
    if (side == "left") keys_.Bool(kCutsLeftKey, true);
    return tokenizer.status();
  }

  void WriteInputForm(const HubConfig& input) {
    if (input.Flag("do_lower_case", false))
      keys_.Bool(is_encoder_ ? "tokenizer.kvasir.lowercase_first" : kLowercaseKey, true);
    const std::string task = input.Text("transformer_task", "feature-extraction");
    if (is_encoder_ && task != "feature-extraction" && task != "sequence-classification")
      input.Refuse("transformer_task");
    const HubConfig chat = input.Child("processing_kwargs").Child("chat_template");
    const bool has_header = chat.Flag("add_generation_prompt", false);
    if (!input.Child("modality_config").Has("message")) return;
    if (is_encoder_) input.Refuse("modality_config");
    keys_.Bool(kMessagesKey, has_header);
  }

  // Refuses a setting that nothing has read, because it may change the embeddings.
  // `path` leads to the object, and `arguments` to the tokenizer's arguments that count.
  void RefuseUnread(const HubConfig& object, const std::string& path, std::string_view arguments) {
    for (const auto& [key, value] : object.json().items()) {
      if (value.empty() || std::ranges::count(kHarmlessInputSettings, key) > 0) continue;
      if (path == arguments && (key == "model_max_length" || key == "truncation_side")) continue;
      const std::string name = path + key;
      if (std::ranges::count(kAppliedInputSettings, name) > 0) continue;
      if (value.is_object()) {
        RefuseUnread(object.Child(key), name + ".", arguments);
      } else {
        object.Refuse(key);
      }
    }
  }

  Status WriteDense(const std::string& folder) {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(folder + "/config.json"));
    // The activation is a class, such as torch.nn.modules.activation.Tanh.
    std::string name = file.Text("activation_function", "Tanh");
    for (char& c : name.erase(0, name.rfind('.') + 1)) c = absl::ascii_tolower(c);
    ++dense_number_;
    const std::string module = fmt::format("dense_{}", dense_number_);
    keys_.String(std::string(kHeadActivationKey) + module, name);
    module_paths_[module] = folder + "/model.safetensors";
    if (file.Flag("use_residual", false)) file.Refuse("use_residual");
    constexpr std::string_view kUsual = "sentence_embedding";
    if (file.Text("module_input_name", kUsual) != kUsual) file.Refuse("module_input_name");
    const std::string output = file.Text("module_output_name", kUsual);
    scores_ = output == "scores";
    if (!scores_ && output != kUsual) file.Refuse("module_output_name");
    dense_may_follow_ = !scores_;
    return file.status();
  }

  std::string NextNorm() const { return fmt::format("dense_{}_norm", dense_number_); }

  Status WriteModules(std::string_view list) {
    KV_ASSIGN_OR_RETURN(const HubConfig file,
                        HubConfig::Parse(kModulesFile, fmt::format(R"({{"modules":{}}})", list)));
    for (const HubConfig& module : file.Children("modules")) {
      const std::string type = module.Text("type");
      const std::string config = module.Text("path", "") + "/config.json";
      KV_RETURN_IF_ERROR(file.status());
      if (type.ends_with(".Pooling")) {
        KV_RETURN_IF_ERROR(WritePooling(config));
      } else if (type.ends_with(".LogitScore") && !is_encoder_) {
        KV_RETURN_IF_ERROR(WriteScoreTokens(config));
      } else if (type.ends_with(".Dense") && is_encoder_ && dense_may_follow_) {
        KV_RETURN_IF_ERROR(WriteDense(module.Text("path")));
      } else if (type.ends_with(".LayerNorm") && is_encoder_ && dense_may_follow_ &&
                 !module_paths_.contains(NextNorm())) {
        module_paths_[NextNorm()] = module.Text("path") + "/model.safetensors";
      } else if (type.ends_with(".Normalize")) {
        keys_.Bool(kNormalizesKey, true);
        dense_may_follow_ = false;
      } else if (!type.ends_with(".Transformer") && !type.ends_with(".Dropout")) {
        return Unimplemented("{}: the module {} is not supported", kModulesFile, Quoted(type));
      }
    }
    if (is_encoder_ && !pools_ && !model_.classifies) {
      return Unimplemented("{}: has no Pooling module; embeddings per token are not supported",
                           kModulesFile);
    }
    return file.status();
  }

  Status WritePooling(const std::string& name) {
    pools_ = true;
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(name));
    std::vector<std::string> modes = file.Texts("pooling_mode");
    for (const PoolingMode& mode : kPoolingModes) {
      if (!file.Has("pooling_mode") && file.Flag(mode.flag, false)) modes.emplace_back(mode.name);
    }
    if (modes.size() > 1) return Unimplemented("{}: several modes at once are not supported", name);
    const std::string chosen = modes.empty() ? "mean" : modes.front();
    const PoolingMode* mode = std::ranges::find(kPoolingModes, chosen, &PoolingMode::name);
    if (mode == std::end(kPoolingModes)) {
      return Unimplemented("{}: the mode {} is not supported", name, Quoted(chosen));
    }
    dense_may_follow_ = chosen != "mean_sqrt_len_tokens";
    if (mode->type == PoolingType::kNone || !dense_may_follow_)
      keys_.String(kOwnPoolingKey, mode->name);
    if (mode->type != PoolingType::kNone) {
      keys_.Uint(model_.keys.architecture + std::string(kPoolingTypeKey), Index(mode->type));
    }
    if (!file.Flag("include_prompt", true)) keys_.Bool(kPoolsPromptKey, false);
    return file.status();
  }

  Status WriteScoreTokens(const std::string& name) {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(name));
    std::vector<int32_t> tokens = {static_cast<int32_t>(file.Count("true_token_id"))};
    if (file.Has("false_token_id"))
      tokens.push_back(static_cast<int32_t>(file.Count("false_token_id")));
    keys_.Ints(kScoreTokensKey, tokens);
    return file.status();
  }

  const ReadFolderText& read_;
  const FolderModel& model_;
  GgufMetadata& keys_;
  const bool is_encoder_ = IsEncoderConfig(model_.config);
  std::map<std::string, std::string> module_paths_;  // Files of tensors, by their name in GGUF.
  uint32_t dense_number_ = 1;                        // That of the last module; Pooling has 1.
  bool dense_may_follow_ = false;  // The vector is pooled, and the encoder has its true length.
  bool pools_ = false;
  bool scores_ = false;  // The last Dense module gives logits.
};

// Only its own code tells which attention such a model has. That of gte-Qwen2 is bidirectional.
Status CheckAttention(const HubConfig& config, bool pools) {
  const auto says = [&](std::string_view key, bool value) {
    const SortedJson* found = config.Find(key);
    return found != nullptr && *found == value;
  };
  if (says("is_causal", false) || says("use_bidirectional_attention", true)) {
    return Unimplemented(
        "config.json: the model has bidirectional attention, which Kvasir does not support");
  }
  const SortedJson* classes = config.Find("auto_map");
  if (!pools || says("is_causal", true) || classes == nullptr || !classes->contains("AutoModel"))
    return OkStatus();
  return Unimplemented(
      "config.json: auto_map names the model's own code, which may have bidirectional attention. "
      "Kvasir's is causal; if the model's is too, add \"is_causal\": true");
}

// Transformers leaves out the names of the labels if there are two unnamed ones.
void WriteClassifier(const FolderModel& model, GgufMetadata& keys) {
  const HubConfig named = model.config.Child("id2label");
  std::vector<std::string> labels(named.json().empty() ? 2 : named.json().size());
  for (size_t i = 0; i < labels.size(); ++i) {
    const SortedJson* label = named.Find(std::to_string(i));
    labels[i] =
        label && label->is_string() ? label->get<std::string>() : fmt::format("LABEL_{}", i);
  }
  keys.Strings(model.keys.architecture + std::string(kLabelsKey), labels);
  keys.Uint(model.keys.architecture + std::string(kPoolingTypeKey), Index(PoolingType::kRank));
}

}  // namespace

bool IsVectorFile(std::string_view path) {
  if (path == kModulesFile || path == kPromptsFile || path == kInputFile) return true;
  const size_t slash = path.find('/');
  return slash != std::string_view::npos && slash > 0 && path.front() != '.' &&
         (path.substr(slash) == "/config.json" || path.ends_with("_Dense/model.safetensors") ||
          path.ends_with("_LayerNorm/model.safetensors"));
}

bool WriteVectorKeys(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys) {
  if (model.classifies) WriteClassifier(model, keys);
  VectorFiles files(read, model, keys);
  const Status written = files.Write();
  Status status = CheckAttention(model.config, files.pools());
  status.Update(written);
  if (!status.ok()) keys.String(kVectorProblemKey, MessageOf(status));
  return files.pools();
}

Status AddEncoderModules(const ReadFolderText& read, const ReadFolderText& read_bytes,
                         FolderModel& model, GgufMetadata& keys,
                         std::map<std::string, TensorView>& views) {
  VectorFiles files(read, model, keys);
  KV_RETURN_IF_ERROR(files.Write());
  for (const auto& [module, path] : files.module_paths()) {
    KV_ASSIGN_OR_RETURN(const auto bytes, read_bytes(path));
    if (!bytes) return NotFound("{} is missing; save the model as safetensors", Quoted(path));
    KV_ASSIGN_OR_RETURN(const auto own, ReadSafetensors(path, std::as_bytes(std::span(*bytes))));
    TensorTable table(own, 0);
    table.Model(module.ends_with("_norm") ? "norm" : "linear", module);
    KV_ASSIGN_OR_RETURN(auto more, table.Finish());
    views.merge(more);
  }
  const HubConfig& config = model.config;
  keys.Uint("tokenizer.ggml.token_type_count", config.Count("type_vocab_size", 1));
  keys.Bool(kMultiLabelKey, config.Text("problem_type", "") == "multi_label_classification");
  if (!model.classifies || files.pools()) {
    std::erase_if(views, [](const auto& view) { return view.first.starts_with("cls."); });
  } else {
    WriteClassifier(model, keys);
  }
  if (files.scores()) {
    keys.Bool(kDenseScoresKey, true);
    model.classifies = true;
  }
  return config.status();
}

}  // namespace kvasir
