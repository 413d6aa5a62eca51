#include "hub/vector_files.h"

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

 private:
  StatusOr<HubConfig> Parse(const std::string& name) const {
    if (!IsVectorFile(name))
      return InvalidArgument("{}: {} is no file of a module", kModulesFile, Quoted(name));
    KV_ASSIGN_OR_RETURN(const auto text, read_(name));
    if (!text.has_value())
      return NotFound("{} is missing; is the download complete?", Quoted(name));
    return HubConfig::Parse(name, *text);
  }

  Status WritePrompt() {
    KV_ASSIGN_OR_RETURN(const auto text, read_(kPromptsFile));
    KV_ASSIGN_OR_RETURN(const HubConfig file, HubConfig::Parse(kPromptsFile, text.value_or("{}")));
    if (!file.Has("default_prompt_name")) return OkStatus();
    const std::string prompt = file.Child("prompts").Text(file.Text("default_prompt_name"), "");
    has_prompt_ = !prompt.empty();
    if (has_prompt_) keys_.String(kDefaultPromptKey, prompt);
    return file.status();
  }

  Status WriteInputForm() {
    KV_ASSIGN_OR_RETURN(const auto text, read_(kInputFile));
    KV_ASSIGN_OR_RETURN(const HubConfig file, HubConfig::Parse(kInputFile, text.value_or("{}")));
    if (file.Flag("do_lower_case", false)) file.Refuse("do_lower_case");
    if (file.Child("modality_config").Has("message")) {
      const HubConfig options = file.Child("processing_kwargs").Child("chat_template");
      keys_.Bool(kMessagesKey, options.Flag("add_generation_prompt", false));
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
      } else if (type.ends_with(".LogitScore")) {
        KV_RETURN_IF_ERROR(WriteScoreTokens(config));
      } else if (!type.ends_with(".Transformer") && !type.ends_with(".Normalize") &&
                 !type.ends_with(".Dropout")) {
        return Unimplemented("{}: the module {} is not supported", kModulesFile, Quoted(type));
      }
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
  bool has_prompt_ = false;
  bool pools_ = false;
};

// The names of a classifier's two rows, if the folder has them.
void WriteLabels(const FolderModel& model, GgufMetadata& keys) {
  std::vector<std::string> labels = {"LABEL_0", "LABEL_1"};
  if (const SortedJson* named = model.config.Find("id2label")) {
    if (named->size() != labels.size()) return;
    for (size_t i = 0; i < labels.size(); ++i) {
      const auto label = named->find(std::to_string(i));
      if (label != named->end() && label->is_string()) labels[i] = label->get<std::string>();
    }
  }
  keys.Strings(model.keys.architecture + std::string(kLabelsKey), labels);
}

}  // namespace

bool IsVectorFile(std::string_view path) {
  if (path == kModulesFile || path == kPromptsFile || path == kInputFile) return true;
  const size_t slash = path.find('/');
  return slash != std::string_view::npos && slash > 0 && path.front() != '.' &&
         path.substr(slash) == "/config.json";
}

bool WriteVectorKeys(const ReadFolderText& read, const FolderModel& model, GgufMetadata& keys) {
  if (model.classifies) {
    keys.Uint(model.keys.architecture + std::string(kPoolingTypeKey), Index(PoolingType::kRank));
    WriteLabels(model, keys);
  }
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

}  // namespace kvasir
