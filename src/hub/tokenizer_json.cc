#include "hub/tokenizer_json.h"

#include <algorithm>
#include <cstdlib>
#include <nlohmann/json.hpp>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "gguf/quoted_text.h"
#include "gguf/tokenizer_fields.h"
#include "hub/tokenizer_steps.h"
#include "model/config/model_config.h"

namespace kvasir {
namespace {

// Some folders do not mark such tokens as special, but a user's text must not become one.
bool LooksLikeControl(std::string_view text) {
  return (text.starts_with("<|") && text.ends_with("|>") && text != "<|\"|>") ||
         (text.starts_with("<｜") && text.ends_with("｜>"));
}

std::optional<std::pair<std::string_view, std::string_view>> HalvesOf(const SortedJson& merge) {
  if (merge.is_array() && merge.size() == 2 && merge[0].is_string() && merge[1].is_string()) {
    return {{merge[0].get_ref<const std::string&>(), merge[1].get_ref<const std::string&>()}};
  }
  if (!merge.is_string()) return std::nullopt;
  const std::string_view text = merge.get_ref<const std::string&>();
  const size_t space = text.find(' ');
  if (space == std::string_view::npos) return std::nullopt;
  return {{text.substr(0, space), text.substr(space + 1)}};
}

// Errors go into the status of `tokenizer`.
class TokenizerWriter {
 public:
  TokenizerWriter(const HubConfig& tokenizer, size_t token_count, GgufMetadata& keys)
      : tokenizer_(tokenizer),
        model_(tokenizer.Child("model")),
        keys_(keys),
        kinds_(token_count, TokenKind::kUnused) {
    vocabulary_.tokens.resize(token_count);
  }

  FolderVocabulary Write(std::string_view architecture, const HubConfig* settings) {
    CheckModel();
    if (type_ == "BPE") steps_ = ReadTokenizerSteps(tokenizer_);
    type_ == "Unigram" ? ReadScoredVocabulary() : ReadVocabulary();
    ReadAddedTokens(settings);
    ReadTemplate();
    if (type_ != "BPE" || architecture.find("bert") != std::string_view::npos) WriteFrame();
    if (!tokenizer_.status().ok()) return {};
    if (type_ != "BPE") {
      WritePieceModel(settings);
    } else if (is_byte_level()) {
      WritePretokenizer(steps_.expressions, model_.Flag("ignore_merges", false), tokenizer_, keys_);
    } else {
      WriteCharacterModel(architecture);
    }
    if (steps_.lowercases) keys_.Bool("tokenizer.kvasir.lowercase_first", true);
    if (steps_.nfc) keys_.Bool("tokenizer.kvasir.nfc", true);
    if (type_ == "BPE") WriteMerges();
    WriteTokens();
    return std::move(vocabulary_);
  }

 private:
  bool is_byte_level() const { return steps_.is_byte_level; }

  void CheckModel() {
    if (!tokenizer_.Has("model")) tokenizer_.Fail("model", "is missing");
    // Older files leave the type to be inferred.
    const char* inferred = model_.Has("max_input_chars_per_word") ? "WordPiece" : "BPE";
    type_ = model_.Text("type", model_.Has("unk_id") ? "Unigram" : inferred);
    if (type_ == "WordPiece" || type_ == "Unigram") return;
    if (type_ != "BPE") model_.Refuse("type", "is not supported, only BPE, WordPiece and Unigram");
    if (model_.Number("dropout", 0) != 0) model_.Refuse("dropout");
    for (const std::string_view affix : {"continuing_subword_prefix", "end_of_word_suffix"}) {
      if (!model_.Text(affix, "").empty()) model_.Refuse(affix);
    }
  }

  void ReadVocabulary() {
    const HubConfig vocab = model_.Child("vocab");
    if (vocab.json().empty()) model_.Fail("vocab", "has no tokens");
    for (auto at = vocab.json().begin(); at != vocab.json().end(); ++at) {
      const uint64_t id = at->is_number_unsigned() ? at->get<uint64_t>() : UINT64_MAX;
      if (id >= kinds_.size() || kinds_[id] != TokenKind::kUnused) {
        return model_.Fail("vocab",
                           fmt::format("gives token {} an id that is taken, or is not one of "
                                       "the {} rows of the model's embedding",
                                       Quoted(at.key(), 40), kinds_.size()));
      }
      AddPiece(at.key(), static_cast<uint32_t>(id));
    }
  }

  void ReadScoredVocabulary() {
    const SortedJson* list = model_.Find("vocab");
    if (list == nullptr || !list->is_array() || list->size() > kinds_.size()) {
      return model_.Fail("vocab", fmt::format("is not a list of at most {} tokens", kinds_.size()));
    }
    std::vector<float> scores(kinds_.size());
    for (uint32_t id = 0; id < list->size(); ++id) {
      const SortedJson& pair = (*list)[id];
      if (!pair.is_array() || pair.size() != 2 || !pair[0].is_string() || !pair[1].is_number()) {
        return model_.Fail("vocab", fmt::format("has no token and score at index {}", id));
      }
      AddPiece(pair[0].get_ref<const std::string&>(), id);
      scores[id] = pair[1].get<float>();
    }
    keys_.Floats("tokenizer.ggml.scores", scores);
  }

  void AddPiece(const std::string& text, uint32_t id) {
    vocabulary_.tokens[id] = text;
    kinds_[id] = TokenKind::kNormal;
    ids_[text] = id;
  }

  void ReadAddedTokens(const HubConfig* settings) {
    for (const HubConfig& added : tokenizer_.Children("added_tokens")) {
      const std::string text = added.Text("content");
      const uint32_t id = Find(text).value_or(added.Count("id"));
      if (id >= kinds_.size() || text.empty()) continue;
      if (kinds_[id] != TokenKind::kUnused && vocabulary_.tokens[id] != text) {
        added.Fail("id", fmt::format("is that of two tokens, one of them {}", Quoted(text, 40)));
      }
      if (added.Flag("single_word", false)) added.Refuse("single_word");
      AddToken(added, id, text);
    }
    if (settings != nullptr) AddMissingTokens(settings->Child("added_tokens_decoder"));
    if (!whole_.empty()) keys_.Ints("tokenizer.kvasir.whole_token_ids", whole_);
    if (!lstrip_.empty()) keys_.Ints("tokenizer.kvasir.lstrip_token_ids", lstrip_);
    if (!rstrip_.empty()) keys_.Ints("tokenizer.kvasir.rstrip_token_ids", rstrip_);
    if (normalized_ids_.empty()) return;
    keys_.Ints("tokenizer.kvasir.normalized_token_ids", normalized_ids_);
    keys_.Strings("tokenizer.kvasir.normalized_tokens", normalized_texts_);
  }

  // Transformers also adds the tokens that only tokenizer_config.json lists.
  void AddMissingTokens(const HubConfig& by_id) {
    for (const auto& item : by_id.json().items()) {
      const uint64_t id = std::strtoull(item.key().c_str(), nullptr, 10);
      if (id >= kinds_.size() || kinds_[id] != TokenKind::kUnused || !item.value().is_object())
        continue;
      const HubConfig added = by_id.Child(item.key());
      const std::string text = added.Text("content", "");
      if (!text.empty() && !Find(text).has_value() && !added_.contains(text)) {
        AddToken(added, static_cast<uint32_t>(id), text);
      }
    }
  }

  void AddToken(const HubConfig& added, uint32_t id, const std::string& text) {
    added_.insert(text);
    vocabulary_.tokens[id] = text;
    if (added.Flag("special", false) || LooksLikeControl(text)) {
      kinds_[id] = TokenKind::kControl;
    } else if (type_ != "BPE" && added.Flag("normalized", false)) {
      // In WordPiece, a user-defined "ing" would have the same spelling as the piece "##ing".
      const bool is_piece = type_ == "WordPiece" || Find(text).has_value();
      kinds_[id] = is_piece ? TokenKind::kNormal : TokenKind::kUserDefined;
    } else if (is_byte_level() || added.Flag("normalized", false) ||
               text.find(kVisibleSpace) == std::string::npos) {
      kinds_[id] = TokenKind::kUserDefined;
    } else {
      // Gemma's runs of U+2581 match that character only. Spaces reach them through merges.
      kinds_[id] = TokenKind::kNormal;
      whole_.push_back(static_cast<int32_t>(id));
    }
    // BPE's visible spaces are matched as the spaces of the original text.
    if (kinds_[id] != TokenKind::kControl && added.Flag("normalized", false) &&
        (type_ != "BPE" || text.find(kVisibleSpace) == std::string::npos)) {
      normalized_ids_.push_back(static_cast<int32_t>(id));
      normalized_texts_.push_back(text);
    }
    if (added.Flag("lstrip", false)) lstrip_.push_back(static_cast<int32_t>(id));
    if (added.Flag("rstrip", false)) rstrip_.push_back(static_cast<int32_t>(id));
  }

  // The tokens before and after a text.
  void ReadTemplate() {
    for (const HubConfig& step : StepsOf(tokenizer_, "post_processor", "processors")) {
      const std::string type = step.Text("type");
      if (type == "ByteLevel") continue;  // It only changes offsets.
      vocabulary_.has_template = true;
      if (type == "BertProcessing" || type == "RobertaProcessing") {
        vocabulary_.bos = IdInPair(step, "cls");
        vocabulary_.appended = {IdInPair(step, "sep")};
        has_segments_ = type == "BertProcessing";
        separating_.assign(has_segments_ ? 1 : 2, vocabulary_.appended[0]);
        continue;
      }
      if (type != "TemplateProcessing") step.Refuse("type");
      bool after_text = false;
      for (const HubConfig& piece : step.Children("single")) {
        if (!piece.Has("SpecialToken")) {
          after_text = true;
          continue;
        }
        const std::string text = piece.Child("SpecialToken").Text("id");
        const auto& tokens = vocabulary_.tokens;
        const auto found = std::find(tokens.begin(), tokens.end(), text);
        if (after_text) {
          vocabulary_.appended.push_back(
              found == tokens.end() ? -1 : static_cast<int32_t>(found - tokens.begin()));
          continue;
        }
        if (found == tokens.end()) return step.Fail("single", "names an unknown token");
        if (vocabulary_.bos.has_value())
          return step.Refuse("single", "has several tokens before the text");
        vocabulary_.bos = static_cast<uint32_t>(found - tokens.begin());
      }
    }
  }

  // The id in a value such as ["[CLS]", 101].
  int32_t IdInPair(const HubConfig& step, std::string_view key) const {
    const SortedJson* pair = step.Find(key);
    const SortedJson id = pair != nullptr && pair->size() == 2 ? pair->back() : SortedJson();
    if (id.is_number_unsigned() && id < kinds_.size()) return id.get<int32_t>();
    step.Fail(key, "names an unknown token");
    return 0;
  }

  // Accepts the pairs of BERT and RoBERTa, where one or two closing tokens separate the texts.
  void ReadPair(const HubConfig& step, int32_t opening, int32_t closing) {
    std::string form;
    for (const HubConfig& piece : step.Children("pair")) {
      const HubConfig item = piece.Child("SpecialToken|Sequence");
      const std::string id = item.Text("id");
      form += id == vocabulary_.tokens[closing]   ? "]"
              : id == vocabulary_.tokens[opening] ? "["
                                                  : id;
      if (item.Count("type_id", 0) != 0) form += std::to_string(item.Count("type_id"));
    }
    if (form == "[A]B]" || form == "[A]B1]1") separating_ = {closing};
    if (form == "[A]]B]" || form == "[A]]B1]1") separating_ = {closing, closing};
    if (form.ends_with('1')) has_segments_ = true;
  }

  void WriteFrame() {
    const std::vector<int32_t>& closing = vocabulary_.appended;
    if (!vocabulary_.bos || closing.size() > 1 || (!closing.empty() && closing[0] < 0)) {
      return tokenizer_.Refuse("post_processor",
                               "must put one token before a text and at most one after");
    }
    for (const HubConfig& step : StepsOf(tokenizer_, "post_processor", "processors")) {
      if (!closing.empty()) ReadPair(step, *vocabulary_.bos, closing[0]);
    }
    vocabulary_.is_for_encoder = true;
    vocabulary_.frames_pairs = !separating_.empty();
    keys_.Uint("tokenizer.ggml.bos_token_id", *vocabulary_.bos);
    if (!closing.empty()) keys_.Uint("tokenizer.ggml.eos_token_id", closing[0]);
    keys_.Bool("tokenizer.ggml.add_bos_token", true);
    keys_.Bool("tokenizer.ggml.add_eos_token", !closing.empty());
    keys_.Ints("tokenizer.kvasir.separating_token_ids", separating_);
    keys_.Bool("tokenizer.kvasir.segments", has_segments_);
  }

  void WritePieceModel(const HubConfig* settings) {
    const bool is_unigram = type_ == "Unigram";
    WritePieceSteps(tokenizer_, settings, is_unigram, keys_);
    if (model_.Flag("byte_fallback", false)) model_.Refuse("byte_fallback");
    constexpr std::string_view kPrefix = "continuing_subword_prefix",
                               kMax = "max_input_chars_per_word";
    if (model_.Text(kPrefix, "##") != "##") model_.Refuse(kPrefix);
    if (model_.Size(kMax, kMaxWordPieceCharacters) != kMaxWordPieceCharacters) model_.Refuse(kMax);
    const auto unknown = is_unigram ? model_.Count("unk_id") : Find(model_.Text("unk_token"));
    if (!unknown || *unknown >= kinds_.size())
      return model_.Fail("unk_token|unk_id", "is no token");
    kinds_[*unknown] = TokenKind::kUnknown;
    keys_.Uint("tokenizer.ggml.unknown_token_id", *unknown);
    // GGUF marks the WordPiece tokens that begin a word, instead of those that continue one.
    for (size_t id = 0; id < kinds_.size() && !is_unigram; ++id) {
      std::string& text = vocabulary_.tokens[id];
      if (kinds_[id] != TokenKind::kNormal || text.empty() || text.starts_with("##\u2581"))
        continue;
      text.starts_with("##") ? text.erase(0, 2) : text.insert(0, kVisibleSpace);
    }
  }

  void WriteCharacterModel(std::string_view architecture) {
    if (!model_.Flag("byte_fallback", false)) model_.Refuse("byte_fallback", "must be true");
    if (model_.Flag("ignore_merges", false)) model_.Refuse("ignore_merges");
    keys_.String("tokenizer.ggml.model", architecture == "gemma4" ? "gemma4" : "llama");
    keys_.Bool("tokenizer.kvasir.by_merges", true);
    keys_.Bool("tokenizer.ggml.add_space_prefix", !steps_.space_prefix.empty());
    if (!steps_.space_prefix.empty())
      keys_.String("tokenizer.kvasir.space_prefix", steps_.space_prefix);
    for (int byte = 0; byte < 256; ++byte) {
      if (const auto id = Find(fmt::format("<0x{:02X}>", byte))) kinds_[*id] = TokenKind::kByte;
    }
    if (const auto id = Find(model_.Text("unk_token", ""))) {
      kinds_[*id] = TokenKind::kUnknown;
      keys_.Uint("tokenizer.ggml.unknown_token_id", *id);
    }
  }

  // Other programs merge characters by scores, so a token also gets the score of its best merge.
  void WriteMerges() {
    const SortedJson* list = model_.Find("merges");
    if (list == nullptr || !list->is_array()) return model_.Fail("merges", "is not a list");
    std::vector<std::string> merges;
    std::vector<float> scores(kinds_.size(), -1e9f);
    for (size_t i = 0; i < list->size(); ++i) {
      const auto halves = HalvesOf((*list)[i]);
      const auto [left, right] = halves.value_or(std::pair<std::string_view, std::string_view>());
      const std::string text = std::string(left).append(right);
      const std::optional<uint32_t> ids[] = {Find(left), Find(right), Find(text)};
      if (!halves.has_value() || !ids[0] || !ids[1] || !ids[2]) {
        return model_.Fail("merges",
                           fmt::format("has no two tokens that form a third at index {}", i));
      }
      // Without the merges across the start of a word, the text needs no cut there.
      if (steps_.splits_at_spaces && right.starts_with(kVisibleSpace)) continue;
      scores[*ids[2]] = std::max(scores[*ids[2]], -static_cast<float>(i));
      // Added tokens and spaces are gone from a text before it is merged.
      const bool applies = text.find(' ') == std::string::npos &&
                           std::all_of(std::begin(ids), std::end(ids), [&](const auto& id) {
                             return kinds_[*id] == TokenKind::kNormal;
                           });
      if (applies) merges.push_back(fmt::format("{} {}", left, right));
    }
    keys_.Strings("tokenizer.ggml.merges", merges);
    if (!is_byte_level()) keys_.Floats("tokenizer.ggml.scores", scores);
  }

  void WriteTokens() {
    std::vector<int32_t> types;
    for (size_t id = 0; id < kinds_.size(); ++id) {
      if (kinds_[id] == TokenKind::kUnused) vocabulary_.tokens[id] = fmt::format("[PAD{}]", id);
      types.push_back(static_cast<int32_t>(kinds_[id]));
    }
    keys_.Strings("tokenizer.ggml.tokens", vocabulary_.tokens);
    keys_.Ints("tokenizer.ggml.token_type", types);
  }

  std::optional<uint32_t> Find(std::string_view text) const {
    const auto found = ids_.find(text);
    return found == ids_.end() ? std::nullopt : std::optional(found->second);
  }

  const HubConfig& tokenizer_;
  const HubConfig model_;
  GgufMetadata& keys_;
  std::string type_;
  TokenizerSteps steps_;
  FolderVocabulary vocabulary_;
  std::vector<TokenKind> kinds_;
  std::unordered_map<std::string_view, uint32_t> ids_;  // model.vocab; views into the JSON.
  std::unordered_set<std::string> added_;
  std::vector<int32_t> whole_, lstrip_, rstrip_, separating_, normalized_ids_;
  std::vector<std::string> normalized_texts_;
  bool has_segments_ = false;
};

}  // namespace

StatusOr<FolderVocabulary> WriteTokenizerKeys(std::string_view json, uint64_t token_count,
                                              std::string_view architecture, GgufMetadata& keys,
                                              const HubConfig* settings, std::string_view name) {
  if (token_count > kMaxVocab) {
    return InvalidArgument("{}: a vocabulary of {} is larger than {}", name, token_count,
                           kMaxVocab);
  }
  KV_ASSIGN_OR_RETURN(const HubConfig tokenizer, HubConfig::Parse(name, json));
  FolderVocabulary vocabulary =
      TokenizerWriter(tokenizer, token_count, keys).Write(architecture, settings);
  KV_RETURN_IF_ERROR(tokenizer.status());
  return vocabulary;
}

}  // namespace kvasir
