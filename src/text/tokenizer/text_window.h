// Tokenizing one end of a long text, with exactly the tokens that the whole text has there.
//
// A window is the start or the end of a text. Its other edge is open: unknown text lies beyond it.
// Each stage of the tokenizer drops the part of the window that this text could change. The tokens
// that remain are certain. If they are too few, the caller tries a larger window.
//
// Thread: pure functions.
#ifndef KVASIR_TEXT_TOKENIZER_TEXT_WINDOW_H_
#define KVASIR_TEXT_TOKENIZER_TEXT_WINDOW_H_

#include <cstddef>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "text/tokenizer/bpe_merge.h"
#include "text/tokenizer/run_encoder.h"
#include "text/tokenizer/special_tokens.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

// A window of at most `bytes`, in which `specials` match as they do in `text`. It is empty if there
// is none of about that size. REQUIRES: bytes <= text.size().
std::string_view WindowOf(std::string_view text, size_t bytes, KeptEnd kept,
                          const SpecialTokens& specials);

// Drops the part of a normalized window that the whole text may normalize differently.
std::string_view WithoutOpenEdge(std::string_view normalized, KeptEnd kept);

// Appends the certain tokens of `window`. If it cuts a long word, up to `spare_bytes` more are
// encoded to find the certain tokens of that word.
void EncodeWindow(std::string_view window, KeptEnd kept, const RunEncoder& encoder,
                  size_t spare_bytes, BpeMerge* scratch, std::vector<TokenId>* out);

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_TEXT_WINDOW_H_
