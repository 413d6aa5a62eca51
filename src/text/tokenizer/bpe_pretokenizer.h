// The pre-tokenizers of byte-level BPE. They cut text into words, each with its leading space, and
// tokens never cross a cut.
//
// A model file names its pre-tokenizer (tokenizer.ggml.pre), which is a list of published regular
// expressions. The first one cuts the text into its matches and the stretches between them. Each
// further one cuts these pieces in the same way. bpe_pretokenizer.cc has the table, word_pattern.h
// describes the expressions.
//
// Thread: rules are immutable; a WordCutter belongs to one caller.
// Source: the models' published tokenizer.json files.
#ifndef KVASIR_TEXT_TOKENIZER_BPE_PRETOKENIZER_H_
#define KVASIR_TEXT_TOKENIZER_BPE_PRETOKENIZER_H_

#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "text/tokenizer/word_pattern.h"

namespace kvasir {

// GPT-2's; written there with a last alternative \s+, which takes the one white-space character
// that would be left over as a piece of its own anyway.
inline constexpr std::string_view kGpt2Expression =
    R"('s|'t|'re|'ve|'m|'ll|'d| ?\p{L}+| ?\p{N}+| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+)";

// Kimi's folders have theirs only in a Python file.
std::string_view KimiExpression();

struct PretokenizerRule {
  std::vector<WordPattern> passes;  // Not empty.
  // A word that is a token as it stands becomes that token, whatever the merges say.
  bool whole_words_first = false;
  // Texts begin with BOS unless the file says otherwise.
  bool adds_bos = false;
};

// The rule that tokenizer.ggml.pre names, or nullptr. Lives as long as the program.
const PretokenizerRule* FindPretokenizerRule(std::string_view name);
// A rule from a model's own expressions. InvalidArgument says what in them is not supported.
StatusOr<PretokenizerRule> CompilePretokenizerRule(const std::vector<std::string>& expressions);
// The name of a rule with the same passes, if possible with the same whole_words_first; empty if there is none.
std::string_view NameOfPretokenizer(const PretokenizerRule& rule);
// "default, gpt-2, ...": for messages.
std::string KnownPretokenizerRules();

// The words of one text, in order; together they are the text. O(length).
class WordCutter {
 public:
  // Both outlive the cutter.
  WordCutter(const PretokenizerRule* rule, std::string_view text);

  // False at the end. Words are not empty.
  bool Next(std::string_view* word);

 private:
  struct Level {
    size_t offset = 0;     // What is left of the piece that this pass cuts,
    size_t end = 0;        // up to here.
    size_t match_end = 0;  // offset < match_end: a found match, which comes next.
    WordPattern::Hopeless hopeless;
  };

  bool NextPiece(size_t level, std::string_view* piece);

  const PretokenizerRule* rule_;
  std::string_view text_;
  bool begun_ = false;
  std::vector<Level> levels_;  // One per pass.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_BPE_PRETOKENIZER_H_
