// Tokenizers that list their tokens by rank, as tiktoken does, rewritten as a tokenizer.json:
// Mistral's tekken.json and Kimi's tiktoken.model. Any two tokens that form a third are a merge,
// with the rank of the third. Messages begin with the name of the file. Thread: pure functions.
#ifndef KVASIR_HUB_RANKED_TOKENS_H_
#define KVASIR_HUB_RANKED_TOKENS_H_

#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

struct RewrittenTokenizer {
  std::string json;
  std::string chat_template;  // The one that the file implies; may be empty.
};

StatusOr<RewrittenTokenizer> RewriteTekken(std::string_view text);
// The special tokens are not in this file, but in tokenizer_config.json.
StatusOr<RewrittenTokenizer> RewriteKimiTiktoken(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_HUB_RANKED_TOKENS_H_
