// The steps that a tokenizer.json applies before its model: its normalizer and its pre-tokenizer.
#ifndef KVASIR_HUB_TOKENIZER_STEPS_H_
#define KVASIR_HUB_TOKENIZER_STEPS_H_

#include <string>
#include <string_view>
#include <vector>

#include "gguf/metadata.h"
#include "hub/config.h"

namespace kvasir {

struct TokenizerSteps {
  bool lowercases = false;  // This comes first. sentence-transformers saves do_lower_case so.
  bool nfc = false;
  bool is_byte_level = false;            // Otherwise BPE over characters, with visible spaces.
  std::vector<std::string> expressions;  // They cut the text into words.
  bool splits_at_spaces = false;         // Over characters, each visible space begins a word.
  // The value of tokenizer.kvasir.space_prefix, or empty if no space is put in front.
  std::string space_prefix;
};

// Errors go into tokenizer.status().
TokenizerSteps ReadTokenizerSteps(const HubConfig& tokenizer);

// The keys of byte-level BPE that cuts text with `expressions`. If they cannot be compiled, that is an
// error in tokenizer.status().
void WritePretokenizer(const std::vector<std::string>& expressions, bool whole_words_first,
                       const HubConfig& tokenizer, GgufMetadata& keys);

// The keys of the steps before Unigram or WordPiece. Errors go into tokenizer.status().
// `settings`, the tokenizer_config.json, may be null.
void WritePieceSteps(const HubConfig& tokenizer, const HubConfig* settings, bool is_unigram,
                     GgufMetadata& keys);

// The steps under `key`: none, one, or those that a "Sequence" lists under `list`.
std::vector<HubConfig> StepsOf(const HubConfig& tokenizer, std::string_view key,
                               std::string_view list);

}  // namespace kvasir

#endif  // KVASIR_HUB_TOKENIZER_STEPS_H_
