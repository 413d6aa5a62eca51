// Finds the passage of a long prompt that its last tokens ask about.
//
// An answer about a document mostly repeats and rewords one passage. So a draft model guesses better
// after reading that passage than after reading several times as much of the document's end.
// Thread: any. Cost: linear in the text.
#ifndef KVASIR_ENGINE_DRAFT_PASSAGE_H_
#define KVASIR_ENGINE_DRAFT_PASSAGE_H_

#include <cstddef>
#include <span>

#include "base/ids.h"

namespace kvasir {

// Returns the `length` consecutive tokens of `text` that best match `question`, or the last ones if
// no token matches. A token counts more if it is rare in the text. It also counts more near the
// question's end, because the caller does not know where the question really begins.
// REQUIRES: 0 < length <= text.size().
std::span<const TokenId> FindPassage(std::span<const TokenId> text,
                                     std::span<const TokenId> question, size_t length);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_PASSAGE_H_
