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

// Vectors are scaled to length 1, so the two means are the same.
constexpr PoolingMode kPoolingModes[] = {
    {"mean", "pooling_mode_mean_tokens", PoolingType::kMean},
    {"mean_sqrt_len_tokens", "pooling_mode_mean_sqrt_len_tokens", PoolingType::kMean},
    {"cls", "pooling_mode_cls_token", PoolingType::kFirst},
    {"lasttoken", "pooling_mode_lasttoken", PoolingType::kLast},
    {"weightedmean", "pooling_mode_weightedmean_tokens", PoolingType::kNone},
    {"max", "pooling_mode_max_tokens", PoolingType::kNone}};

class VectorFiles {
 public:
  VectorFiles(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys)
      : read_(read), model_(model), keys_(keys) {}

  Status Write() {
    KV_RETURN_IF_ERROR(WritePrompt());
    KV_RETURN_IF_ERROR(WriteInputForm());
    KV_ASSIGN_OR_RETURN(const auto modules, read_(kModulesFile));
    if (modules.has_value()) return WriteModules(*modules);
    KV_ASSIGN_OR_RETURN(const auto pooling, read_(kUsualPoolingFile));
    return pooling.has_value() ? WritePooling(kUsualPoolingFile) : OkStatus();
  }

  bool pools() const { return pools_; }
  const auto& dense_paths() const { return dense_paths_; }

 private:
  StatusOr<HubConfig> Parse(const std::string& name, bool required = true) const {
    if (required && !IsVectorFile(name))
      return InvalidArgument("{}: {} is no file of a module", kModulesFile, Quoted(name));
    KV_ASSIGN_OR_RETURN(const auto text, read_(name));
    if (required && !text.has_value())
      return NotFound("{} is missing; is the download complete?", Quoted(name));
    return HubConfig::Parse(name, text.value_or("{}"));
  }

  Status WritePrompt() {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(kPromptsFile, /*required=*/false));
    if (is_encoder_) {
      const HubConfig prompts = file.Child("prompts");
      std::vector<std::string> named;
      for (const auto& item : prompts.json().items()) {
        named.insert(named.end(), {item.key(), prompts.Text(item.key(), "")});
        has_prompt_ |= !named.back().empty();
      }
      if (!named.empty()) keys_.Strings(kNamedPromptsKey, named);
      if (file.Has("truncate_dim")) file.Refuse("truncate_dim");
    }
    if (!file.Has("default_prompt_name")) return file.status();
    const std::string prompt = file.Child("prompts").Text(file.Text("default_prompt_name"), "");
    has_prompt_ |= !prompt.empty();
    if (!prompt.empty()) keys_.String(kDefaultPromptKey, prompt);
    return file.status();
  }

  Status WriteInputForm() {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(kInputFile, /*required=*/false));
    if (is_encoder_) return WriteEncoderInput(file);
    if (file.Flag("do_lower_case", false)) file.Refuse("do_lower_case");
    if (file.Child("modality_config").Has("message")) {
      const HubConfig options = file.Child("processing_kwargs").Child("chat_template");
      keys_.Bool(kMessagesKey, options.Flag("add_generation_prompt", false));
    }
    return file.status();
  }

  Status WriteEncoderInput(const HubConfig& file) {
    KV_ASSIGN_OR_RETURN(const HubConfig tokenizer,
                        Parse("tokenizer_config.json", /*required=*/false));
    // A tokenizer without a limit has 1e30.
    const double limit = std::clamp(tokenizer.Number("model_max_length", 1e30), 1.0, 1e6);
    keys_.Uint(kMaxTextTokensKey, file.Size("max_seq_length", static_cast<uint32_t>(limit)));
    if (tokenizer.Text("truncation_side", "right") != "right") tokenizer.Refuse("truncation_side");
    KV_RETURN_IF_ERROR(tokenizer.status());
    if (file.Flag("do_lower_case", false)) keys_.Bool("tokenizer.kvasir.lowercase_first", true);
    const std::string task = file.Text("transformer_task", "feature-extraction");
    if (task != "feature-extraction" && task != "sequence-classification")
      file.Refuse("transformer_task");
    if (file.Child("modality_config").Has("message")) file.Refuse("modality_config");
    for (const auto& [key, value] : file.json().items()) {
      const bool is_harmless = key == "module_output_name" || key == "unpad_inputs";
      if (!file.WasAsked(key) && !is_harmless && !value.empty()) file.Refuse(key);
    }
    return file.status();
  }

  Status WriteDense(const std::string& folder) {
    KV_ASSIGN_OR_RETURN(const HubConfig file, Parse(folder + "/config.json"));
    // The activation is a class, such as torch.nn.modules.activation.Tanh.
    std::string name = file.Text("activation_function", "Tanh");
    for (char& c : name.erase(0, name.rfind('.') + 1)) c = absl::ascii_tolower(c);
    const std::string module = fmt::format("dense_{}", dense_paths_.size() + 2);
    keys_.String(std::string(kHeadActivationKey) + module, name);
    dense_paths_[module] = folder + "/model.safetensors";
    if (file.Flag("use_residual", false)) file.Refuse("use_residual");
    for (const char* key : {"module_input_name", "module_output_name"}) {
      if (file.Text(key, "sentence_embedding") != "sentence_embedding") file.Refuse(key);
    }
    return file.status();
  }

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
      } else if (type.ends_with(".Normalize")) {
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
    if (mode->type == PoolingType::kNone) {
      keys_.String(kOwnPoolingKey, mode->name);
    } else {
      keys_.Uint(model_.keys.architecture + std::string(kPoolingTypeKey), Index(mode->type));
    }
    if (has_prompt_ && mode->type != PoolingType::kLast && !file.Flag("include_prompt", true)) {
      file.Refuse("include_prompt");
    }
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
  std::map<std::string, std::string> dense_paths_;  // By the module's name in GGUF.
  bool dense_may_follow_ =
      false;  // The vector is pooled, and Kvasir would compute its true length.
  bool has_prompt_ = false;
  bool pools_ = false;
};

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
         (path.substr(slash) == "/config.json" || path.ends_with("_Dense/model.safetensors"));
}

bool WriteVectorKeys(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys) {
  if (model.classifies) WriteClassifier(model, keys);
  VectorFiles files(read, model, keys);
  Status status = files.Write();
  const auto says = [&](std::string_view key, bool value) {
    const SortedJson* found = model.config.Find(key);
    return found != nullptr && *found == value;
  };
  if (says("is_causal", false) || says("use_bidirectional_attention", true)) {
    status = Unimplemented(
        "config.json: the model has bidirectional attention, which Kvasir does not support");
  }
  if (!status.ok()) keys.String(kVectorProblemKey, MessageOf(status));
  return files.pools();
}

Status AddEncoderModules(const ReadFolderText& read, const ReadFolderText& read_bytes,
                         const FolderModel& model, GgufMetadata& keys,
                         std::map<std::string, TensorView>& views) {
  VectorFiles files(read, model, keys);
  KV_RETURN_IF_ERROR(files.Write());
  for (const auto& [module, path] : files.dense_paths()) {
    KV_ASSIGN_OR_RETURN(const auto bytes, read_bytes(path));
    if (!bytes) return NotFound("{} is missing; save the model as safetensors", Quoted(path));
    KV_ASSIGN_OR_RETURN(const auto own, ReadSafetensors(path, std::as_bytes(std::span(*bytes))));
    TensorTable table(own, 0);
    table.Model("linear", module);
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
  return config.status();
}

}  // namespace kvasir
