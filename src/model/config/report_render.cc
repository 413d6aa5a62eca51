// RenderText and RenderJson of ModelReport.
#include <fmt/ranges.h>

#include <algorithm>
#include <map>
#include <nlohmann/json.hpp>
#include <variant>

#include "base/counted.h"
#include "base/grouped.h"
#include "base/json.h"
#include "model/config/kv_support.h"
#include "model/config/model_settings.h"
#include "model/config/report.h"

namespace kvasir {
namespace {

// Printable on a terminal whatever the file says: control codes (also the second set, U+0080 to
// U+009F) as \xNN, newlines kept when `keep_newlines`; other UTF-8 stays.
std::string Printable(std::string_view text, bool keep_newlines = false) {
  std::string out;
  for (size_t i = 0; i < text.size(); ++i) {
    const auto byte = static_cast<unsigned char>(text[i]);
    const auto next = static_cast<unsigned char>(i + 1 < text.size() ? text[i + 1] : '\0');
    const bool is_second_set = byte == 0xc2 && next >= 0x80 && next < 0xa0;
    const bool is_control = byte < 0x20 || byte == 0x7f || is_second_set;
    if (is_control && !(keep_newlines && byte == '\n')) out += fmt::format("\\x{:02x}", byte);
    if (is_second_set) out += fmt::format("\\x{:02x}", next);
    if (!is_control || (keep_newlines && byte == '\n')) out += text[i];
    if (is_second_set) ++i;
  }
  return out;
}

class Lines {
 public:
  void Add(std::string_view label, std::string_view value) {
    text_ += fmt::format("{:<18}{}\n", label, value);
  }
  void Gap() { text_ += '\n'; }
  void Raw(std::string_view text) { text_ += text; }
  std::string Take() { return std::move(text_); }

 private:
  std::string text_;
};

// "0, 1, 2" of the layers that keep the KV of all tokens.
std::string FullLayersText(const ModelConfig& config) {
  std::string text;
  for (size_t i = 0; i < config.layers.size(); ++i) {
    const std::optional<KeptKv> kept = config.layers[i].Kept();
    if (kept.has_value() && kept->window == 0) {
      text += fmt::format("{}{}", text.empty() ? "" : ", ", i);
    }
  }
  return text;
}

// What the parts of a model say about themselves, by label.
class Phrases {
 public:
  struct Text {
    std::string text;
    uint32_t part_count;
  };

  explicit Phrases(const ModelConfig& config) {
    for (const Layer& layer : config.layers) {
      for (const Part& part : layer.parts) {
        for (const Phrase& phrase : part.Describe()) Add(phrase);
      }
    }
  }

  void Add(const Phrase& phrase) {
    std::vector<Text>& texts = texts_[phrase.label];
    for (Text& known : texts) {
      if (known.text != phrase.text) continue;
      ++known.part_count;
      return;
    }
    texts.push_back({phrase.text, 1});
  }

  // Removes the different texts of a label and returns them in the order of the parts.
  std::vector<Text> Take(std::string_view label) {
    auto node = texts_.extract(label);
    return node.empty() ? std::vector<Text>() : std::move(node.mapped());
  }
  // The same as one text, which begins with `lead` unless it is empty.
  std::string TakeJoined(std::string_view label, std::string_view lead = "",
                         std::string_view separator = "; ") {
    std::string joined;
    for (const Text& one : Take(label)) {
      joined += joined.empty() ? lead : separator;
      joined += one.text;
    }
    return joined;
  }

  bool empty() const { return texts_.empty(); }
  std::string_view first_label() const { return texts_.begin()->first; }

 private:
  std::map<std::string_view, std::vector<Text>> texts_;
};

void AddConfig(const ModelConfig& config, Lines& lines) {
  Phrases phrases(config);
  if (config.logit_scale != 1.0)
    phrases.Add({"scales", fmt::format("logits {:g}", config.logit_scale)});
  lines.Gap();
  lines.Add("layers", fmt::format("{}", config.layer_count()));
  lines.Add("width", fmt::format("{}{}", config.d_model, phrases.TakeJoined("width", ", ")));
  lines.Add("heads", phrases.TakeJoined("heads"));
  lines.Add("context", fmt::format("{} tokens", Grouped(config.context_length)));
  lines.Add("vocabulary", fmt::format("{} tokens, head {}", Grouped(config.vocab_size),
                                      config.tied_head ? "tied to the embedding" : "of its own"));
  lines.Add("norms",
            fmt::format("RMS, epsilon {:g}{}{}", config.norm_eps, phrases.TakeJoined("norms", ", "),
                        phrases.TakeJoined("norms after", ", after ", " and ")));
  std::vector<Phrases::Text> attention = phrases.Take("attention");
  std::sort(attention.begin(), attention.end(),
            [](const Phrases::Text& a, const Phrases::Text& b) { return a.text < b.text; });
  for (const auto& [text, count] : attention) {
    lines.Add("attention", fmt::format("{}: {}", Counted(count, "layer"), text));
  }
  for (const auto& [text, count] : phrases.Take("recurrent")) {
    lines.Add("recurrent", fmt::format("{}: {}", Counted(count, "layer"), text));
  }
  const std::string caps = phrases.TakeJoined("soft caps");
  if (!caps.empty() || config.logit_cap != 0.0) {
    lines.Add("soft caps", fmt::format("{}, logits {:g} (0: none)",
                                       caps.empty() ? "scores 0" : caps, config.logit_cap));
  }
  while (!phrases.empty()) {
    const std::string_view label = phrases.first_label();
    lines.Add(label, phrases.TakeJoined(label));
  }
  if (config.Largest<Experts>(&Experts::width) != 0) {
    uint64_t used = uint64_t{config.vocab_size} * config.d_model;
    for (const Layer& layer : config.layers) {
      for (const Part& part : layer.parts) used += part.Cost(config.d_model).matrix_macs;
    }
    lines.Add("active", fmt::format("{} parameters for each token", Grouped(used)));
  }
  const std::string full_layers = FullLayersText(config);
  if (!full_layers.empty() && WindowKvBytesPerToken(config, KvType::kF16) > 0) {
    lines.Add("full layers", full_layers);
  }
  for (const KvType type : kAllKvTypes) {
    if (const std::string_view kind = UncoveredAttention(config, type); !kind.empty()) {
      lines.Add(fmt::format("KV {}", KvTypeName(type)), fmt::format("not with {} attention", kind));
      continue;
    }
    const uint64_t window_bytes = WindowKvBytesPerToken(config, type);
    std::string text = fmt::format("{} bytes a token", Grouped(KvBytesPerToken(config, type)));
    if (window_bytes > 0) {
      text += fmt::format(", {} of them in layers with a window", Grouped(window_bytes));
    }
    lines.Add(fmt::format("KV {}", KvTypeName(type)), text);
  }
  if (const StateLayout state = StateLayoutOf(config); state.bytes != 0) {
    lines.Add("state", fmt::format("{} bytes a checkpoint, as much as the f16 KV of {} tokens",
                                   Grouped(state.bytes),
                                   Grouped(state.bytes / KvBytesPerToken(config, KvType::kF16))));
    lines.Add("newest inputs",
              fmt::format("{} bytes a running sequence", Grouped(state.inputs_bytes)));
  }
}

std::string IdText(const std::optional<uint32_t>& id) {
  return id.has_value() ? fmt::format("{}", *id) : "none";
}

std::string FlagText(const std::optional<bool>& flag) {
  if (!flag.has_value()) return "not said";
  return *flag ? "yes" : "no";
}

void AddTokenizer(const TokenizerReport& tokenizer, Lines& lines) {
  lines.Gap();
  lines.Add("tokenizer",
            fmt::format("{}{}{}", Printable(tokenizer.model),
                        tokenizer.pre.empty() ? "" : ", pre-tokenizer ", Printable(tokenizer.pre)));
  lines.Add("tokens", fmt::format("{}: {} control, {} user-defined, {} bytes; {} merges",
                                  Grouped(tokenizer.token_count), Grouped(tokenizer.control_count),
                                  Grouped(tokenizer.user_defined_count),
                                  Grouped(tokenizer.byte_count), Grouped(tokenizer.merge_count)));
  lines.Add("special tokens",
            fmt::format("bos {}, eos {}, eot {}, unknown {}, padding {}", IdText(tokenizer.bos_id),
                        IdText(tokenizer.eos_id), IdText(tokenizer.eot_id),
                        IdText(tokenizer.unknown_id), IdText(tokenizer.padding_id)));
  lines.Add("added", fmt::format("bos {}, eos {}", FlagText(tokenizer.add_bos),
                                 FlagText(tokenizer.add_eos)));
  if (tokenizer.sampling.empty()) return;
  lines.Add("end tokens", fmt::format("{}", fmt::join(tokenizer.end_ids, ", ")));
  std::string sampling;
  for (const auto& [name, value] : tokenizer.sampling) {
    sampling += fmt::format("{}{} {}", sampling.empty() ? "" : ", ", name, value);
  }
  lines.Add("sampling", sampling);
}

void AddTemplate(const ModelReport& report, bool for_terminal, Lines& lines) {
  const std::optional<std::string>& chat_template = report.chat_template;
  lines.Gap();
  if (!report.template_choice.empty()) lines.Add("prompts follow", report.template_choice);
  if (!chat_template.has_value()) {
    lines.Add("chat template", "none in the file");
    return;
  }
  if (!report.tool_arguments.empty()) lines.Add("tool arguments", report.tool_arguments);
  const char* const advice = for_terminal ? "; add `| less` to this command to read it" : "";
  lines.Add("chat template", fmt::format("{} bytes{}", Grouped(chat_template->size()), advice));
  if (for_terminal) return;
  std::string text = Printable(*chat_template, /*keep_newlines=*/true);
  if (text.empty() || text.back() != '\n') text += '\n';
  lines.Raw(text);
}

std::string VerdictText(bool is_there, const std::string& problem, std::string_view absent) {
  if (!problem.empty()) return fmt::format("no: {}", Printable(problem));
  return std::string(is_there ? "yes" : absent);
}

std::string FitText(const FitReport& fit, bool is_too_large_here) {
  if (!fit.problem.empty()) return "no: " + Printable(fit.problem);
  return fmt::format("yes, with a context of {} tokens{}{}", Grouped(fit.context_tokens),
                     fit.maps_experts ? " and its experts on disk" : "",
                     is_too_large_here ? ", but not on this machine" : "");
}

// Whether this build can use the file, the most important reason first.
void AddVerdicts(const ModelReport& report, Lines& lines) {
  lines.Gap();
  lines.Add("usable: model", VerdictText(report.has_model(), report.model_problem,
                                         "no: a vocabulary-only file has no tensors"));
  lines.Add("usable: tokenizer", VerdictText(report.tokenizer.has_value(), report.tokenizer_problem,
                                             "no: there is none in the file"));
  if (report.text_encoder.has_value()) return;
  lines.Add("usable: template",
            VerdictText(report.chat_template.has_value(), report.template_problem,
                        "none in the file: chat needs --chat-template"));
}

// {"supported": bool, "problem": text or null}.
Json VerdictJson(bool is_there, const std::string& problem) {
  return {{"supported", is_there && problem.empty()},
          {"problem", problem.empty() ? Json(nullptr) : Json(problem)}};
}

template <typename T>
Json OrNull(const std::optional<T>& value) {
  return value.has_value() ? Json(*value) : Json(nullptr);
}

// null for a setting that is not there.
Json SettingJson(const ModelSetting* setting) {
  if (setting == nullptr) return nullptr;
  return std::visit(
      []<typename T>(const T& value) {
        if constexpr (std::is_same_v<T, ModelSetting::Choice>) {
          return Json(value.name);
        } else {
          return Json(value);
        }
      },
      setting->value);
}

Json LayerJson(const Layer& layer, bool with_parts) {
  std::vector<ModelSetting> all;
  Json parts = Json::array();
  for (const Part& part : layer.parts) {
    Json json = {{"kind", part.kind()}};
    for (const ModelSetting& setting : part.Settings()) {
      json[std::string(setting.name)] = SettingJson(&setting);
      all.push_back(setting);
    }
    parts.push_back(std::move(json));
  }
  Json json = Json::object();
  for (const std::string_view name : kLayerSettings) {
    json[std::string(name)] = SettingJson(FindSetting(all, name));
  }
  if (with_parts) json["parts"] = std::move(parts);
  return json;
}

// Each setting has the value of the first part that has it. Unless the model is uniform, the layers
// list their parts too.
Json ConfigJson(const ModelConfig& config) {
  std::vector<ModelSetting> all = AllSettings(config);
  all.push_back({"context_length", config.context_length});
  Json json = Json::object();
  // Every model has these fields, in this order.
  for (const char* name : {"layer_count",    "d_model",         "d_ffn",
                           "head_count",     "kv_head_count",   "head_dim",
                           "context_length", "vocab_size",      "norm_eps",
                           "rope_pairing",   "activation",      "rope_dim",
                           "rope_magnitude", "rope_divisors",   "yarn_original_context",
                           "yarn_beta_fast", "yarn_beta_slow",  "attention_cap",
                           "logit_cap",      "qkv_bias",        "fused_qkv",
                           "fused_gate_up",  "qk_norm",         "post_norms",
                           "tied_head",      "embedding_scale", "attention_scale"}) {
    json[name] = SettingJson(FindSetting(all, name));
  }
  for (const ModelSetting& setting : all)
    json.emplace(std::string(setting.name), SettingJson(&setting));
  for (const std::string_view name : kLayerSettings) json.erase(std::string(name));
  const bool with_parts = !IsUniform(config);
  for (const Layer& layer : config.layers) json["layers"].push_back(LayerJson(layer, with_parts));
  return json;
}

// Bytes a token by type, from one of the two functions of model_report.h.
Json KvJson(const ModelConfig& config, uint64_t (*bytes)(const ModelConfig&, KvType)) {
  Json json = Json::object();
  for (const KvType type : kAllKvTypes) {
    json[std::string(KvTypeName(type))] =
        UncoveredAttention(config, type).empty() ? Json(bytes(config, type)) : Json(nullptr);
  }
  return json;
}

Json TokenizerJson(const TokenizerReport& tokenizer) {
  return {{"model", tokenizer.model},
          {"pre", tokenizer.pre},
          {"token_count", tokenizer.token_count},
          {"merge_count", tokenizer.merge_count},
          {"control_count", tokenizer.control_count},
          {"user_defined_count", tokenizer.user_defined_count},
          {"byte_count", tokenizer.byte_count},
          {"bos_id", OrNull(tokenizer.bos_id)},
          {"eos_id", OrNull(tokenizer.eos_id)},
          {"eot_id", OrNull(tokenizer.eot_id)},
          {"unknown_id", OrNull(tokenizer.unknown_id)},
          {"padding_id", OrNull(tokenizer.padding_id)},
          {"add_bos", OrNull(tokenizer.add_bos)},
          {"add_eos", OrNull(tokenizer.add_eos)},
          {"first_id", OrNull(tokenizer.first_id)},
          {"end_ids", tokenizer.end_ids},
          {"sampling", tokenizer.sampling}};
}

}  // namespace

std::string RenderText(const ModelReport& report, bool for_terminal) {
  Lines lines;
  lines.Add("architecture", Printable(report.architecture));
  if (!report.name.empty()) lines.Add("name", Printable(report.name));
  lines.Add("file",
            report.version == 0
                ? fmt::format("{} bytes, a hub folder, {} skipped", Grouped(report.file_bytes),
                              Counted(report.skipped_tensor_count, "tensor"))
                : fmt::format("{} bytes, GGUF version {}, alignment {}", Grouped(report.file_bytes),
                              report.version, report.alignment));
  if (report.tensor_count == 0) {
    lines.Add("tensors", "none: a vocabulary-only file");
  } else {
    lines.Add("tensors",
              fmt::format("{}, {} bytes, {} parameters", Grouped(report.tensor_count),
                          Grouped(report.tensor_bytes), Grouped(report.parameter_count)));
  }
  for (const FormatTotal& total : report.formats) {
    lines.Add(
        fmt::format("  {}", total.name),
        fmt::format("{}, {} bytes", Counted(total.tensor_count, "tensor"), Grouped(total.bytes)));
    for (const auto& [name, count] : total.widened) {
      lines.Add("    widened", fmt::format("{} from {}", Counted(count, "tensor"), name));
    }
  }
  if (report.config.has_value()) AddConfig(*report.config, lines);
  if (const auto& text = report.text_encoder) {
    const auto width = Counted(text->result_width, text->labels.empty() ? "dimension" : "label");
    lines.Add("encoder", fmt::format("{}, at most {} tokens", width, text->max_tokens));
  }
  if (report.tokenizer.has_value()) AddTokenizer(*report.tokenizer, lines);
  if (const std::optional<EncoderReport>& encoder = report.encoder) {
    lines.Add("images", fmt::format("{} encoder, {}, {} bytes of memory, at most {} tokens each",
                                    encoder->family, Counted(encoder->layer_count, "layer"),
                                    Grouped(encoder->memory_bytes), encoder->max_image_tokens));
  } else if (!report.encoder_problem.empty()) {
    lines.Add("images", "disabled: " + Printable(report.encoder_problem));
  }
  if (!report.device.empty()) lines.Add("device", report.device);
  if (!report.memory_plan.empty()) lines.Add("memory plan", report.memory_plan);
  if (report.fit.has_value())
    lines.Add("fits", FitText(*report.fit, !report.model_problem.empty()));
  AddVerdicts(report, lines);
  AddTemplate(report, for_terminal, lines);
  for (const std::string& name : report.unused_tensors) {
    lines.Add("unused tensor", Printable(name));
  }
  return lines.Take();
}

std::string RenderJson(const ModelReport& report) {
  Json formats = Json::object();
  for (const FormatTotal& total : report.formats) {
    formats[std::string(total.name)] = {
        {"tensor_count", total.tensor_count}, {"bytes", total.bytes}, {"values", total.values}};
    for (const auto& [name, count] : total.widened) {
      formats[std::string(total.name)]["widened_from"][std::string(name)] = count;
    }
  }
  Json config = nullptr;
  Json kv_bytes = nullptr;
  Json window_kv_bytes = nullptr;
  Json state_bytes = nullptr;
  if (report.config.has_value()) {
    config = ConfigJson(*report.config);
    kv_bytes = KvJson(*report.config, KvBytesPerToken);
    window_kv_bytes = KvJson(*report.config, WindowKvBytesPerToken);
    state_bytes = StateLayoutOf(*report.config).bytes;
  } else if (const auto& text = report.text_encoder) {
    config = {{"context_length", text->max_tokens}, {"result_width", text->result_width}};
  }
  Json images = nullptr;
  if (const std::optional<EncoderReport>& encoder = report.encoder) {
    images = {{"encoder", encoder->family},
              {"layer_count", encoder->layer_count},
              {"memory_bytes", encoder->memory_bytes},
              {"max_tokens", encoder->max_image_tokens}};
  } else if (!report.encoder_problem.empty()) {
    images = {{"problem", report.encoder_problem}};
  }
  const bool fits = report.fit.has_value() && report.fit->problem.empty();
  Json support = {
      {"runnable", report.is_runnable()},
      {"model", VerdictJson(report.has_model(), report.model_problem)},
      {"tokenizer", VerdictJson(report.tokenizer.has_value(), report.tokenizer_problem)},
      {"chat_template", VerdictJson(report.chat_template.has_value(), report.template_problem)}};
  const Json json = {
      {"architecture", report.architecture},
      {"name", report.name},
      {"gguf_version", report.version},
      {"file_bytes", report.file_bytes},
      {"alignment", report.alignment},
      {"tensor_count", report.tensor_count},
      {"tensor_bytes", report.tensor_bytes},
      {"parameter_count", report.parameter_count},
      {"tensor_types", std::move(formats)},
      {"config", std::move(config)},
      {"kv_bytes_per_token", std::move(kv_bytes)},
      {"window_kv_bytes_per_token", std::move(window_kv_bytes)},
      {"state_bytes", std::move(state_bytes)},
      {"tokenizer",
       report.tokenizer.has_value() ? TokenizerJson(*report.tokenizer) : Json(nullptr)},
      {"chat_template", OrNull(report.chat_template)},
      {"tool_arguments",
       report.tool_arguments.empty() ? Json(nullptr) : Json(report.tool_arguments)},
      {"template_choice",
       report.template_choice.empty() ? Json(nullptr) : Json(report.template_choice)},
      {"device", report.device.empty() ? "CPU" : report.device},
      {"memory_plan", report.memory_bytes},
      {"fits", report.fit.has_value() ? Json(fits) : Json(nullptr)},
      {"context_tokens", fits ? Json(report.fit->context_tokens) : Json(nullptr)},
      {"images", std::move(images)},
      {"unused_tensors", report.unused_tensors},
      {"skipped_tensors", report.skipped_tensor_count},
      {"support", std::move(support)}};
  // Bytes that are not UTF-8 become U+FFFD: a file can say anything, JSON cannot.
  return DumpJson(json, 2);
}

}  // namespace kvasir
