#include "hub/text_files.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>
#include <sstream>
#include <string>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "gguf/vector_keys.h"
#include "hub/generation_settings.h"
#include "hub/ranked_tokens.h"
#include "hub/tokenizer_json.h"
#include "model/config/model_config.h"

namespace kvasir {
namespace {

// An absent file is like an empty one.
StatusOr<HubConfig> ParseOptional(const TextFiles& files, std::string_view name) {
  const auto found = files.find(name);
  return HubConfig::Parse(name, found == files.end() ? "{}" : found->second);
}

// A token is named by its text, or by an object with its content.
std::string TokenText(const HubConfig& names, std::string_view key) {
  return names.Find(key)->is_object() ? names.Child(key).Text("content") : names.Text(key);
}

// The tokenizer.json that Transformers makes of BERT's vocab.txt, which has a token on each line.
std::string RewriteVocabTxt(std::string_view text, const HubConfig& settings) {
  const std::string type = settings.Text("tokenizer_class", "BertTokenizer");
  const bool is_mpnet = type.starts_with("MPNetTokenizer");
  constexpr std::string_view kAdvice = "needs the model's tokenizer.json";
  if (!is_mpnet && type.find("BertTokenizer") == std::string::npos)
    settings.Refuse("tokenizer_class", kAdvice);
  if (!settings.Flag("do_basic_tokenize", true)) settings.Refuse("do_basic_tokenize", kAdvice);
  if (!settings.Texts("never_split").empty()) settings.Refuse("never_split", kAdvice);
  SortedJson json, vocab = SortedJson::object();
  std::istringstream lines{std::string(text)};
  uint32_t id = 0;
  for (std::string line; id <= kMaxVocab && std::getline(lines, line); ++id) {
    vocab[line.substr(0, line.find('\r'))] = id;
  }
  for (const std::string role : {"cls", "sep", "unk", "pad", "mask"}) {
    const std::string key = role + "_token", usual = "[" + UpperCase(role) + "]";
    const std::string token = settings.Has(key) ? TokenText(settings, key) : usual;
    if (!vocab.contains(token)) continue;
    json["added_tokens"].push_back({{"id", vocab[token]}, {"content", token}, {"special", true}});
    json["post_processor"][role] = {token, vocab[token]};
    json["model"][key] = token;
  }
  json["normalizer"]["type"] = "BertNormalizer";  // It takes its flags from the settings.
  json["pre_tokenizer"]["type"] = "BertPreTokenizer";
  json["post_processor"]["type"] = is_mpnet ? "RobertaProcessing" : "BertProcessing";
  json["model"].update({{"type", "WordPiece"}, {"vocab", std::move(vocab)}});
  return DumpSortedJson(json);
}

StatusOr<FolderVocabulary> WriteVocabulary(const TextFiles& files, const HubConfig& settings,
                                           const FolderModel& model, uint64_t token_count,
                                           GgufMetadata& keys) {
  const std::string& architecture = model.keys.architecture;
  if (const auto own = files.find("tokenizer.json"); own != files.end()) {
    return WriteTokenizerKeys(own->second, token_count, architecture, keys, &settings);
  }
  if (const auto list = files.find("vocab.txt"); list != files.end()) {
    const std::string json = RewriteVocabTxt(list->second, settings);
    KV_RETURN_IF_ERROR(settings.status());
    return WriteTokenizerKeys(json, token_count, architecture, keys, &settings, list->first);
  }
  const bool is_tekken = files.contains("tekken.json");
  const std::string_view name = is_tekken ? "tekken.json" : "tiktoken.model";
  if (!is_tekken && architecture != "deepseek2") {
    return Unimplemented("{}: can be read only for Kimi; add the model's tokenizer.json", name);
  }
  KV_ASSIGN_OR_RETURN(const RewrittenTokenizer tokenizer,
                      (is_tekken ? RewriteTekken : RewriteKimiTiktoken)(files.at(name)));
  // A template in the folder replaces it later.
  if (!tokenizer.chat_template.empty())
    keys.String("tokenizer.chat_template", tokenizer.chat_template);
  return WriteTokenizerKeys(tokenizer.json, token_count, architecture, keys, &settings, name);
}

std::optional<uint32_t> NamedToken(const HubConfig& names, std::string_view key,
                                   const FolderVocabulary& vocabulary) {
  if (!names.Has(key)) return std::nullopt;
  const std::string text = TokenText(names, key);
  const auto found = std::find(vocabulary.tokens.begin(), vocabulary.tokens.end(), text);
  if (found == vocabulary.tokens.end()) return std::nullopt;
  return static_cast<uint32_t>(found - vocabulary.tokens.begin());
}

void WriteBeginToken(const HubConfig& names, const HubConfig& config,
                     const FolderVocabulary& vocabulary, GgufMetadata& keys) {
  std::optional<uint32_t> bos = vocabulary.bos;
  if (!bos.has_value()) bos = NamedToken(names, "bos_token", vocabulary);
  const SortedJson* id = config.Find("bos_token_id");
  if (!bos.has_value() && id != nullptr && id->is_number_unsigned() &&
      *id < vocabulary.tokens.size()) {
    bos = id->get<uint32_t>();
  }
  if (bos.has_value()) keys.Uint("tokenizer.ggml.bos_token_id", *bos);
  const bool adds = vocabulary.has_template ? vocabulary.bos.has_value()
                                            : bos.has_value() && names.Flag("add_bos_token", false);
  keys.Bool("tokenizer.ggml.add_bos_token", adds);
}

// Only a text that is embedded gets them, because a model continues a prompt.
void WriteAppendedTokens(const HubConfig& names, const FolderVocabulary& vocabulary,
                         GgufMetadata& keys) {
  const std::optional<uint32_t> eos = NamedToken(names, "eos_token", vocabulary);
  const std::vector<int32_t>& appended = vocabulary.appended;
  const SortedJson* flag = vocabulary.has_template ? nullptr : names.Find("add_eos_token");
  if (eos.has_value() &&
      ((flag != nullptr && *flag == true) || appended == std::vector{static_cast<int32_t>(*eos)})) {
    keys.Bool("tokenizer.ggml.add_eos_token", true);
  } else if (!appended.empty()) {
    keys.Ints(kAppendedTokensKey, appended);
  }
}

// The tokenizer's own end token comes first, because templates print it. GGUF has keys for three.
void WriteEndTokens(const HubConfig& names, const HubConfig& generation, const FolderModel& model,
                    const FolderVocabulary& vocabulary, GgufMetadata& keys) {
  std::vector<int32_t> ends;
  if (const auto eos = NamedToken(names, "eos_token", vocabulary))
    ends = {static_cast<int32_t>(*eos)};
  std::vector<bool> is_end(vocabulary.tokens.size());
  for (const int32_t id : ends) is_end[id] = true;
  constexpr std::string_view kKey = "eos_token_id";
  const HubConfig& config = model.whole.Has(kKey) ? model.whole : model.config;
  for (const int32_t id : (generation.Has(kKey) ? generation : config).Counts(kKey)) {
    if (static_cast<size_t>(id) >= is_end.size() || is_end[id]) continue;
    is_end[id] = true;
    ends.push_back(id);
  }
  constexpr std::string_view kKeys[] = {"eos", "eot", "eom"};
  for (size_t i = 0; i < std::min(ends.size(), std::size(kKeys)); ++i) {
    keys.Uint(fmt::format("tokenizer.ggml.{}_token_id", kKeys[i]), static_cast<uint32_t>(ends[i]));
  }
  if (ends.size() > std::size(kKeys)) keys.Ints("tokenizer.kvasir.end_token_ids", ends);
}

// One template, or a list of them with names.
std::optional<std::string> TemplateIn(const HubConfig& file) {
  constexpr std::string_view kKey = "chat_template";
  if (!file.Has(kKey)) return std::nullopt;
  if (!file.Find(kKey)->is_array()) return file.Text(kKey);
  for (const HubConfig& named : file.Children(kKey)) {
    if (named.Text("name") == "default") return named.Text("template");
  }
  return std::nullopt;
}

Status WriteDecisionKeys(const TextFiles& files, GgufMetadata& keys) {
  const auto* const marks = std::ranges::find(kTextFileNames, "decision.json") + 1;
  for (const std::string_view own : std::span(marks, std::end(kTextFileNames))) {
    if (files.contains(own)) return Unimplemented("its {} is not supported; use a chat model", own);
  }
  KV_ASSIGN_OR_RETURN(const HubConfig file, ParseOptional(files, "decision.json"));
  if (file.Has("chat_template|adapter")) file.Refuse("chat_template|adapter");
  const HubConfig labels = file.Child("labels"), temperature = file.Child("temperature");
  for (const std::string_view type : kQuestionTypes) {
    const std::string prefix = fmt::format("{}{}", kDecisionKeys, type);
    if (labels.Has(type)) keys.Strings(prefix + ".labels", labels.Texts(type));
    if (temperature.Has(type)) keys.Float(prefix + ".temperature", temperature.Number(type));
  }
  const std::vector<std::string> order = file.Texts("noul_options");
  if (!order.empty() && order.front() != "true") file.Refuse("noul_options");
  return file.status();
}

}  // namespace

Status WriteTextKeys(const TextFiles& files, const FolderModel& model, uint64_t token_count,
                     GgufMetadata& keys, const FolderVocabulary* known) {
  KV_ASSIGN_OR_RETURN(const HubConfig settings, ParseOptional(files, "tokenizer_config.json"));
  KV_ASSIGN_OR_RETURN(const HubConfig special, ParseOptional(files, "special_tokens_map.json"));
  KV_ASSIGN_OR_RETURN(const HubConfig generation, ParseOptional(files, "generation_config.json"));
  KV_ASSIGN_OR_RETURN(const HubConfig for_images, ParseOptional(files, "chat_template.json"));
  const HubConfig names = settings.WithDefaults(special);
  KV_ASSIGN_OR_RETURN(
      const FolderVocabulary vocabulary,
      known != nullptr ? *known : WriteVocabulary(files, names, model, token_count, keys));
  if (vocabulary.is_for_encoder) {
    if (vocabulary.frames_pairs || !model.classifies) return settings.status();
    return Unimplemented("tokenizer.json: key 'post_processor.pair' is not BERT's or RoBERTa's");
  }
  WriteBeginToken(names, model.config, vocabulary, keys);
  WriteAppendedTokens(names, vocabulary, keys);
  WriteEndTokens(names, generation, model, vocabulary, keys);
  if (const auto id = NamedToken(names, "pad_token", vocabulary)) {
    keys.Uint("tokenizer.ggml.padding_token_id", *id);
  }
  std::optional<std::string> chat_template = TemplateIn(settings);
  if (!chat_template.has_value()) chat_template = TemplateIn(for_images);
  if (const auto own = files.find("chat_template.jinja"); own != files.end())
    chat_template = own->second;
  if (chat_template.has_value()) keys.String("tokenizer.chat_template", *chat_template);
  WriteSampling(generation, keys);
  const Status decides = WriteDecisionKeys(files, keys);  // The model can generate regardless.
  if (!decides.ok()) keys.String(kDecisionProblemKey, MessageOf(decides));
  for (const HubConfig* file : {&settings, &generation, &for_images, &model.config}) {
    KV_RETURN_IF_ERROR(file->status());
  }
  return OkStatus();
}

}  // namespace kvasir
