// Tokenizer: text to token ids and back, for one model.
//
// Control tokens such as <|im_start|> steer the model, so text of users must never become one. They
// are recognised only in text that the caller trusts. User-defined tokens are ordinary text that is
// one token, and are recognised everywhere.
//
// Any bytes can be encoded. Decoding returns them exactly, invalid UTF-8 too, unless the model
// normalizes text or lacks tokens for some bytes. To refuse invalid UTF-8, call ValidateUtf8 first.
//
// Thread: immutable after Create; any number of threads may encode at once.
// Cost:   linear in the bytes of the text, whatever the text; 8 bytes of working memory per token of
//         the longest unbroken word.
#ifndef KVASIR_TEXT_TOKENIZER_TOKENIZER_H_
#define KVASIR_TEXT_TOKENIZER_TOKENIZER_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "base/stop_check.h"
#include "text/tokenizer/token_trie.h"
#include "text/tokenizer/vocabulary.h"
#include "text/traced_text.h"

namespace kvasir {

struct EncodeOptions {
  bool parse_special = false;  // Control tokens written in the text become control tokens.
  bool add_bos = true;         // BOS in front if the model asks for it (adds_bos()).
};

// The end of a text that stays when it is cut. Truncation side "left" keeps kEnd.
enum class KeptEnd : uint8_t { kStart, kEnd };

struct TokenLimit {
  size_t max_tokens = SIZE_MAX;
  KeptEnd kept = KeptEnd::kStart;
};

struct DecodeOptions {
  bool special = false;  // Control tokens appear as their text; otherwise they yield nothing.
};

// The control tokens that an encoder expects around a text or a pair of texts. BERT's pair is
// "[CLS] first [SEP] second [SEP]".
struct TextFrame {
  std::vector<TokenId> opening, separating, closing;
  // The second text of a pair and the closing token are segment 1. All other tokens are segment 0.
  bool has_segments = false;
};

class Tokenizer {
 public:
  // Longest text that may be encoded: offsets are 32 bits wide. Callers have lower limits.
  static constexpr size_t kMaxTextBytes = size_t{1} << 30;

  // Nothing of `fields` is needed afterwards. InvalidArgument names the key and what is wrong.
  static StatusOr<std::unique_ptr<Tokenizer>> Create(const TokenizerFields& fields);
  ~Tokenizer();
  Tokenizer(const Tokenizer&) = delete;
  Tokenizer& operator=(const Tokenizer&) = delete;

  // REQUIRES: text.size() <= kMaxTextBytes.
  std::vector<TokenId> Encode(std::string_view text, EncodeOptions options = {}) const;

  // A prompt as a chat template renders it. Control tokens are recognised only where every byte of
  // them is trusted; everything else is encoded as one text, whatever wrote its parts. BOS goes in
  // front if `add_bos`, the model asks for it and the prompt does not itself begin with it.
  // REQUIRES: prompt.size() <= kMaxTextBytes.
  std::vector<TokenId> EncodePrompt(const TracedText& prompt, bool add_bos = true) const;

  // The same two for the text of a request, which may be long. kCancelled: `stop` has ended them.
  StatusOr<std::vector<TokenId>> Encode(std::string_view text, EncodeOptions options,
                                        const StopCheck& stop) const;
  StatusOr<std::vector<TokenId>> EncodePrompt(const TracedText& prompt, bool add_bos,
                                              const StopCheck& stop) const;

  // The first or last limit.max_tokens tokens of Encode(text) without BOS, or all if there are
  // fewer. To learn whether a text is too long, ask for one token more than fits.
  // Cost: that of the tokens returned, unless they depend on distant text (text_window.h).
  StatusOr<std::vector<TokenId>> EncodeUpTo(std::string_view text, bool parse_special,
                                            TokenLimit limit, const StopCheck& stop) const;

  // Appends the tokens of bytes that continue a text: without BOS, a space in front, normalizing or
  // control tokens. REQUIRES: text.size() <= kMaxTextBytes.
  void EncodeContinuation(std::string_view text, std::vector<TokenId>* out) const;

  // The bytes of a whole text. Undoes Encode: the space that the model's rule put in front is taken
  // off again. Pieces of a text cannot be decoded apart and joined; for that there is Detokenizer.
  std::string Decode(std::span<const TokenId> tokens, DecodeOptions options = {}) const;

  // The bytes one token stands for, perhaps part of a character; a control token's text. Empty for
  // an id outside the vocabulary (a model may have more logits rows than tokens).
  std::string_view TokenBytes(TokenId id) const;
  // Control tokens and the unknown token: never ordinary text.
  bool IsControl(TokenId id) const;
  // The model is done: EOS, EOT and the control tokens with well-known names (<|im_end|>, ...).
  bool IsEndOfGeneration(TokenId id) const;
  std::span<const TokenId> end_of_generation() const { return end_of_generation_; }  // Sorted.

  // By the vocabulary's own spelling: "<|im_end|>", "\u0120the".
  std::optional<TokenId> Find(std::string_view text) const { return vocabulary_.Find(text); }

  size_t vocab_size() const { return vocabulary_.size(); }
  std::optional<TokenId> bos() const { return vocabulary_.bos(); }
  std::optional<TokenId> eos() const { return vocabulary_.eos(); }
  std::optional<TokenId> eot() const { return vocabulary_.eot(); }
  std::optional<TokenId> unk() const { return vocabulary_.unk(); }
  bool adds_bos() const { return vocabulary_.add_bos(); }
  // The model wants EOS after a text. Encode does not add it, because the model continues a prompt.
  bool adds_eos() const { return vocabulary_.add_eos(); }
  const TextFrame& frame() const { return frame_; }
  // Each stretch of text between control tokens is encoded with a space in front.
  bool adds_space_prefix() const { return vocabulary_.add_space_prefix(); }
  const Vocabulary& vocabulary() const { return vocabulary_; }
  // The tokens by their bytes. The first call builds it, which takes some 100 ms for 262,144 tokens.
  const TokenTrie& trie() const;

 private:
  struct Parts;  // What only the .cc needs.
  class Pass;

  Tokenizer(Vocabulary vocabulary, const TokenizerFields& fields);
  void FindEndOfGeneration(const TokenizerFields& fields);

  Vocabulary vocabulary_;
  std::unique_ptr<Parts> parts_;
  TextFrame frame_;
  std::vector<TokenId> end_of_generation_;  // Sorted.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_TOKENIZER_H_
