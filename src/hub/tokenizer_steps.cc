#include "hub/tokenizer_steps.h"

#include <fmt/format.h>

#include "gguf/quoted_text.h"
#include "text/tokenizer/bpe_pretokenizer.h"

namespace kvasir {
namespace {

// Follows the text through the steps.
class StepReader {
 public:
  void Normalizer(const HubConfig& step) {
    const std::string type = step.Text("type");
    if (type == "NFC") {
      steps_.nfc = true;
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
    if (is_byte_level_) {
      step.Refuse("type", "is not supported after ByteLevel");
    } else if (type == "ByteLevel") {
      is_byte_level_ = true;
      if (step.Flag("add_prefix_space", true)) step.Refuse("add_prefix_space");
      if (step.Flag("use_regex", true)) expressions_.emplace_back(kGpt2Expression);
    } else if (type == "Digits") {
      expressions_.emplace_back(step.Flag("individual_digits", false) ? R"(\p{N})" : R"(\p{N}+)");
    } else if (type == "Split") {
      Split(step);
    } else if (type == "Metaspace") {
      Metaspace(step);
    } else {
      step.Refuse("type");
    }
  }

  TokenizerSteps Finish(const HubConfig& tokenizer) {
    if (is_byte_level_ && !shows_spaces_ && steps_.space_prefix.empty()) {
      const bool whole_words = tokenizer.Child("model").Flag("ignore_merges", false);
      steps_.pretokenizer = NameOfPretokenizer(expressions_, whole_words);
      if (!steps_.pretokenizer.empty()) return steps_;
    } else if (!is_byte_level_ && shows_spaces_ && expressions_.empty()) {
      return steps_;
    }
    tokenizer.Refuse("pre_tokenizer",
                     fmt::format("is not one of the known pre-tokenizers; it cuts text with {}",
                                 Quoted(fmt::format("{}", fmt::join(expressions_, " and ")), 300)));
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
    // Keeping only the matches loses nothing if the expression matches all text. The known ones
    // that end like this do.
    const bool keeps_all = inverts && expression.ends_with(R"(|\s+)");
    const std::string behavior = step.Text("behavior");
    if (behavior != "Isolated" && !(behavior == "Removed" && keeps_all)) step.Refuse("behavior");
    expressions_.push_back(expression);
  }

  void Metaspace(const HubConfig& step) {
    if (step.Text("replacement") != kVisibleSpace) step.Refuse("replacement");
    if (step.Flag("split", true)) step.Refuse("split", "must be false");
    shows_spaces_ = true;
    const std::string scheme = step.Text("prepend_scheme", "always");
    if (scheme == "never" || !step.Flag("add_prefix_space", true)) return;
    if (scheme != "always" && scheme != "first") step.Refuse("prepend_scheme");
    if (steps_.space_prefix.empty()) steps_.space_prefix = scheme;
  }

  TokenizerSteps steps_;
  std::vector<std::string> expressions_;
  bool is_byte_level_ = false;
  bool shows_spaces_ = false;
};

}  // namespace

std::vector<HubConfig> StepsOf(const HubConfig& tokenizer, std::string_view key,
                               std::string_view list) {
  if (!tokenizer.Has(key)) return {};
  const HubConfig step = tokenizer.Child(key);
  return step.Text("type") == "Sequence" ? step.Children(list) : std::vector{step};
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
