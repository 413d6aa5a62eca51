// Detokenizer: the text of a token stream, piece by piece, as it is generated.
//
// A token may end in the middle of a character. Its last bytes are then held back until the rest of
// the character arrives, so every piece is valid UTF-8. Bytes that cannot become a character turn
// into U+FFFD. All pieces and Finish() together equal RepairUtf8(Decode()) of the whole stream.
//
// Invariant: at most 3 bytes are held back.
// Thread:    one at a time; the Tokenizer must outlive it.
#ifndef KVASIR_TEXT_TOKENIZER_DETOKENIZER_H_
#define KVASIR_TEXT_TOKENIZER_DETOKENIZER_H_

#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

struct DetokenizerOptions {
  bool special = false;  // Control tokens appear as their text; otherwise they yield nothing,
  std::vector<TokenId> shown = {};  // except for these.
  // The stream begins a text (or follows a control token), so that a model which encodes texts with
  // a space in front gets that space taken off. False when it continues text: "Hello" + " world".
  bool starts_text = false;
};

class Detokenizer {
 public:
  explicit Detokenizer(const Tokenizer* tokenizer, DetokenizerOptions options = {});

  // The text that `id` completes, often one token's, sometimes empty. Valid until the next call.
  // Allocates only when a token is longer than any before it.
  std::string_view Append(TokenId id);

  // What is held back, as U+FFFD; empty most of the time. The next Append begins a new stream.
  std::string_view Finish();

 private:
  const Tokenizer* tokenizer_;
  DetokenizerOptions options_;
  bool stretch_starts_;
  std::string held_;  // The beginning of a character.
  std::string out_;   // What the last call returned.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_DETOKENIZER_H_
