// RunEncoder: encodes a stretch of text that has no control or user-defined tokens in it. Each
// model of tokenizers has its implementation: BpeEncoder, SpmEncoder and PieceEncoder.
//
// Thread: implementations are immutable after creation; the scratch belongs to one call at a time.
#ifndef KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_
#define KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_

#include <cstddef>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "text/tokenizer/bpe_merge.h"

namespace kvasir {

class RunEncoder {
 public:
  virtual ~RunEncoder() = default;

  // Appends the tokens of `run` to `*out`; any bytes are accepted. The result depends on `run`
  // only, but is incomplete if scratch->stopped() is true afterwards.
  virtual void Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const = 0;

  // The rest serves windows of long texts (text_window.h).

  // True only if any run may be encoded in two parts between these two characters.
  virtual bool Separates(std::string_view before, std::string_view after) const = 0;
  // True only if `text`, which nothing Separates, lies in one word of any run that holds it. The
  // word's tokens on either side of any of their borders must be what EncodeWord gives that side.
  virtual bool IsInOneWord(std::string_view text) const = 0;
  virtual void EncodeWord(std::string_view word, BpeMerge* scratch,
                          std::vector<TokenId>* out) const = 0;
  // The most bytes of a word that one token covers.
  size_t max_token_bytes() const { return max_token_bytes_; }

 protected:
  size_t max_token_bytes_ = 4;  // An unknown character has up to four.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_RUN_ENCODER_H_
