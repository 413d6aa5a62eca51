#include "hub/tokenizer_steps.h"

#include <absl/strings/escaping.h>
#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>

#include "gguf/quoted_text.h"
#include "gguf/tokenizer_fields.h"
#include "text/tokenizer/bpe_pretokenizer.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Judges by the characters below U+3400, among which all kinds occur.
bool MatchesAll(const std::string& expression) {
  const StatusOr<PretokenizerRule> rule = CompilePretokenizerRule({expression});
  if (!rule.ok()) return true;  // WritePretokenizer has the better message.
  for (uint32_t c = 0; c < 0x3400; ++c) {
    std::string text;
    AppendUtf8(c, &text);
    WordPattern::Hopeless hopeless;
    if (rule->passes[0].MatchAt(text + "a", 0, &hopeless) == 0) return false;
  }
  return true;
}

// Follows the text through the steps.
class StepReader {
 public:
  void Normalizer(const HubConfig& step) {
    const std::string type = step.Text("type");
    if (type == "NFC") {
      steps_.nfc = true;
    } else if (type == "Lowercase" && !steps_.nfc) {
      steps_.lowercases = true;
    } else if (type == "Prepend" && step.Text("prepend") == kVisibleSpace &&
               steps_.space_prefix.empty()) {
      steps_.space_prefix = "every";
    } else if (type == "Replace" && IsSpace(step) && step.Text("content") == kVisibleSpace) {
      shows_spaces_ = true;
    } else {
      step.Refuse("type", "is not supported in this form");
    }
  }

  void Pretokenizer(const HubConfig& step) {
    const std::string type = step.Text("type");
    if (steps_.is_byte_level) {
      step.Refuse("type", "is not supported after ByteLevel");
    } else if (type == "ByteLevel") {
      steps_.is_byte_level = true;
      if (step.Flag("add_prefix_space", true)) step.Refuse("add_prefix_space");
      if (step.Flag("use_regex", true)) steps_.expressions.emplace_back(kGpt2Expression);
    } else if (type == "Digits") {
      steps_.expressions.emplace_back(step.Flag("individual_digits", false) ? R"(\p{N})"
                                                                            : R"(\p{N}+)");
    } else if (type == "Split") {
      Split(step);
    } else if (type == "Metaspace") {
      Metaspace(step);
    } else {
      step.Refuse("type");
    }
  }

  TokenizerSteps Finish(const HubConfig& tokenizer) {
    const bool is_known = steps_.is_byte_level ? !shows_spaces_ && steps_.space_prefix.empty()
                                               : shows_spaces_ && steps_.expressions.empty();
    if (!is_known) {
      tokenizer.Refuse("pre_tokenizer", "is neither byte-level BPE nor SentencePiece's form");
    }
    return steps_;
  }

 private:
  static bool IsSpace(const HubConfig& step) {
    return step.Child("pattern").Text("String", "") == " ";
  }

  void Split(const HubConfig& step) {
    const bool inverts = step.Flag("invert", false);
    if (shows_spaces_ && IsSpace(step) && !inverts) return;  // Gemma's: there are no spaces left.
    const std::string expression = step.Child("pattern").Text("Regex", "");
    if (expression.empty()) step.Refuse("pattern");
    // Keeping only the matches loses nothing if the expression matches all text.
    const std::string behavior = step.Text("behavior");
    if (behavior != "Isolated" && !(behavior == "Removed" && inverts && MatchesAll(expression))) {
      step.Refuse("behavior");
    }
    steps_.expressions.push_back(expression);
  }

  void Metaspace(const HubConfig& step) {
    if (step.Text("replacement") != kVisibleSpace) step.Refuse("replacement");
    if (step.Flag("split", true)) steps_.splits_at_spaces = true;
    shows_spaces_ = true;
    const std::string scheme = step.Text("prepend_scheme", "always");
    if (scheme == "never" || !step.Flag("add_prefix_space", true)) return;
    if (scheme != "always" && scheme != "first") step.Refuse("prepend_scheme");
    if (steps_.space_prefix.empty()) steps_.space_prefix = scheme;
  }

  TokenizerSteps steps_;
  bool shows_spaces_ = false;
};

// BERT's tokenizer classes in Transformers set the normalizer's flags from tokenizer_config.json.
bool OverridesBertNormalizer(const HubConfig* settings) {
  if (settings == nullptr) return false;
  const std::string type = settings->Text("tokenizer_class", "");
  if (type.empty()) return settings->Has("do_lower_case|strip_accents|tokenize_chinese_chars");
  return type.find("BertTokenizer") != std::string::npos || type.starts_with("MPNetTokenizer") ||
         type.starts_with("ElectraTokenizer");
}

// Appends the names that text/tokenizer/normalizer.h has for `step`.
void AddNormalizer(const HubConfig& step, const HubConfig* settings,
                   std::vector<std::string>& names, GgufMetadata& keys) {
  const std::string type = step.Text("type"), content = step.Text("content", "");
  const auto add_if_set = [&](const char* flag, bool fallback) {
    if (step.Flag(flag, fallback)) names.emplace_back(flag);
  };
  if (type == "BertNormalizer") {
    const bool overrides = OverridesBertNormalizer(settings);
    const HubConfig& flags = overrides ? *settings : step;
    const bool lowers = flags.Flag(overrides ? "do_lower_case" : "lowercase", true);
    add_if_set("clean_text", true);
    if (flags.Flag(overrides ? "tokenize_chinese_chars" : "handle_chinese_chars", true))
      names.emplace_back("handle_chinese_chars");
    if (flags.Flag("strip_accents", lowers)) names.emplace_back("strip_accents");
    if (lowers) names.emplace_back("lowercase");
  } else if (type == "Lowercase") {
    names.emplace_back("lowercase");
  } else if (type == "Strip") {
    for (const char* flag : {"strip_left", "strip_right"}) add_if_set(flag, true);
  } else if (type == "Replace" && step.Child("pattern").Text("Regex", "") == " {2,}" &&
             (content == " " || content == kVisibleSpace)) {
    names.emplace_back(content == " " ? "squeeze" : "squeeze_visible");
  } else if (std::string map; type == "Precompiled" &&
                              absl::Base64Unescape(step.Text("precompiled_charsmap"), &map)) {
    keys.Bytes("tokenizer.ggml.precompiled_charsmap", {map.begin(), map.end()});
    names.emplace_back("charsmap");
  } else {
    step.Refuse("type", "is not supported in this form");
  }
}

}  // namespace

std::vector<HubConfig> StepsOf(const HubConfig& tokenizer, std::string_view key,
                               std::string_view list) {
  if (!tokenizer.Has(key)) return {};
  const HubConfig step = tokenizer.Child(key);
  return step.Text("type") == "Sequence" ? step.Children(list) : std::vector{step};
}

void WritePretokenizer(const std::vector<std::string>& expressions, bool whole_words_first,
                       const HubConfig& tokenizer, GgufMetadata& keys) {
  StatusOr<PretokenizerRule> rule = CompilePretokenizerRule(expressions);
  if (!rule.ok()) {
    return tokenizer.Refuse(
        "pre_tokenizer",
        fmt::format("is not supported ({}); it cuts text with {}", MessageOf(rule.status()),
                    Quoted(fmt::format("{}", fmt::join(expressions, " and ")), 300)));
  }
  rule->whole_words_first = whole_words_first;
  const std::string_view name = NameOfPretokenizer(*rule);
  keys.String("tokenizer.ggml.model", "gpt2");
  keys.String("tokenizer.ggml.pre", name.empty() ? kOwnPretokenizer : name);
  keys.Bool("tokenizer.kvasir.whole_words_first", whole_words_first);
  if (name.empty()) keys.Strings("tokenizer.kvasir.expressions", expressions);
}

void WritePieceSteps(const HubConfig& tokenizer, const HubConfig* settings, bool is_unigram,
                     GgufMetadata& keys) {
  std::vector<std::string> names;
  for (const HubConfig& step : StepsOf(tokenizer, "normalizer", "normalizers")) {
    AddNormalizer(step, settings, names, keys);
  }
  // Sentence Transformers saves a Lowercase step in front of BERT's normalizer, which may have one.
  if (std::ranges::count(names, "lowercase") == 2)
    names.erase(std::ranges::find(names, "lowercase"));
  const std::vector<HubConfig> steps = StepsOf(tokenizer, "pre_tokenizer", "pretokenizers");
  if (steps.empty()) return tokenizer.Fail("pre_tokenizer", "is missing");
  const HubConfig& last = steps.back();
  if (last.Text("type") != (is_unigram ? "Metaspace" : "BertPreTokenizer")) last.Refuse("type");
  for (size_t i = 0; i + 1 < steps.size(); ++i) {
    if (steps[i].Text("type") != "WhitespaceSplit") steps[i].Refuse("type");
  }
  if (is_unigram) {
    if (steps.size() > 1) names.emplace_back("words");
    if (last.Text("replacement") != kVisibleSpace) last.Refuse("replacement");
    if (last.Text("prepend_scheme", "always") != "always") last.Refuse("prepend_scheme");
    for (const char* flag : {"split", "add_prefix_space"}) {
      if (!last.Flag(flag, true)) last.Refuse(flag, "must be true");
    }
    keys.Bool("tokenizer.ggml.add_space_prefix", true);
  }
  keys.String("tokenizer.ggml.model", is_unigram ? "t5" : "bert");
  keys.Strings("tokenizer.kvasir.normalizers", names);
}

TokenizerSteps ReadTokenizerSteps(const HubConfig& tokenizer) {
  StepReader reader;
  for (const HubConfig& step : StepsOf(tokenizer, "normalizer", "normalizers"))
    reader.Normalizer(step);
  for (const HubConfig& step : StepsOf(tokenizer, "pre_tokenizer", "pretokenizers")) {
    reader.Pretokenizer(step);
  }
  return reader.Finish(tokenizer);
}

}  // namespace kvasir
