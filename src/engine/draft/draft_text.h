// DraftText: the end of one answer's text in the tokens of a draft that has its own tokenizer, and the
// way back from the draft's guesses to the model's tokens.
//
// Only bytes cross. The model's control tokens are left out, because they do not raise the acceptance
// rate, even within one family. Bytes that look like a control token stay text in both directions.
//
// If much text is new, such as a long prompt, the window gets only its end and the passage that this end
// asks about (passage.h). When the window is full, it starts again from its newer half.
//
// The text may end inside what is one token to the draft, such as a line feed before its indentation.
// The draft would take that for a finished token, and rule out the right continuation. So the first
// guess may replace the last token by a longer one (token healing).
//
// Thread: one at a time. Cost of Follow: that of the new tokens, but with many of them linear in the text.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_TEXT_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_TEXT_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "engine/draft/guesses.h"
#include "kernels/rows/logits_row.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

class DraftText {
 public:
  // The draft's tokens that may follow the known ones.
  static constexpr uint32_t kMaxGuessedTokens = 24;
  static constexpr uint32_t kMinWindowTokens = 64;
  // The model's tokens that are read of a long text. More take longer than their better guesses save.
  static constexpr size_t kPassageTokens = 64;
  static constexpr size_t kEndTokens = 40;

  // The text begins at the model's token `first`. The tokenizers must outlive this object.
  // REQUIRES: window_tokens >= kMinWindowTokens.
  DraftText(const Tokenizer& model, const Tokenizer& draft, uint32_t window_tokens, uint32_t first);

  // Drops all guesses, and reads what is new in the model's tokens. The last tokens may change.
  // REQUIRES: `known` begins with those of the last call.
  void Follow(std::span<const TokenId> known);

  // Guesses the draft's most probable token. `logits` follow tokens(). For the first guess, `before`
  // has the logits that follow all but the last of them; later it is empty.
  // REQUIRES: tokens() is not empty; no earlier guess was final.
  void Guess(const LogitsRow& before, const LogitsRow& logits, Guesses* guesses);

  // The window, and then the guessed tokens. Together they are at most `window_tokens`.
  std::span<const TokenId> tokens() const { return tokens_; }
  // How many of the draft's tokens have lately made one of the model's.
  double tokens_per_model_token() const { return tokens_per_model_token_; }

 private:
  struct Pick {
    TokenId token{};
    float probability = 0;
  };
  struct Piece {
    size_t begin = 0;  // In guessed_bytes_.
    float probability = 0;
  };

  void DropGuesses();
  size_t TailBegin() const;
  void AppendBytesOf(std::span<const TokenId> model_tokens);
  std::optional<Pick> LongerLastToken(const LogitsRow& before);
  bool ModelMayContinueWith(std::string_view bytes);
  void Translate(Guesses* guesses);

  const Tokenizer& model_;
  const Tokenizer& draft_;
  const uint32_t window_tokens_;
  const size_t first_;  // These two count the model's tokens.
  size_t read_count_;
  TokenId last_read_{};
  double tokens_per_model_token_ = 1;
  std::vector<TokenId> tokens_;
  size_t known_count_ = 0;           // The tokens_ that are no guesses.
  std::optional<TokenId> replaced_;  // The last known token, while a longer one has its place.
  std::string guessed_bytes_;
  std::vector<Piece> pieces_;  // One for each guessed token.
  std::string scratch_bytes_;
  std::vector<TokenId> scratch_tokens_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_TEXT_H_
