// Normalizer: the steps that rewrite a text before it is cut into words, such as lowercasing.
// They follow the `tokenizers` package; docs/dev/TEXT_DESIGN.md lists them.
//
// Thread: immutable after Create. Cost: one pass over the text for each step.
#ifndef KVASIR_TEXT_TOKENIZER_NORMALIZER_H_
#define KVASIR_TEXT_TOKENIZER_NORMALIZER_H_

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/tokenizer_fields.h"

namespace kvasir {

class Normalizer {
 public:
  // InvalidArgument if a step is unknown or repeated, or if the character map is damaged.
  static StatusOr<Normalizer> Create(const TokenizerFields& fields);

  bool empty() const { return steps_.empty(); }
  // Bytes that are not UTF-8 become U+FFFD, unless NFC is the only step.
  std::string Apply(std::string_view text) const;

  // The step "words" stands for a pre-tokenizer, so it follows the search for added tokens. It is
  // no part of Apply.
  bool separates_words() const { return separates_words_; }
  // Leaves one space before each word, unless the word begins with a visible one.
  static std::string SeparateWords(std::string_view text);

 private:
  std::vector<std::function<std::string(std::string_view)>> steps_;
  bool separates_words_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_NORMALIZER_H_
