// FindDocumentEnd: where a long text probably ends, and a question about it begins.
//
// Scripts send both as one string. The question is taken to be the last paragraph, or else the last
// line, or else a last sentence that asks. A wrong guess changes no token; it only makes
// the next question compute more.
// Thread: any. Cost: reads a few hundred tokens.
#ifndef KVASIR_ENGINE_PROMPTS_DOCUMENT_END_H_
#define KVASIR_ENGINE_PROMPTS_DOCUMENT_END_H_

#include <cstdint>

#include "request/prompt.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

// PromptPlaces::document_tokens for a prompt that has its other places. It looks at the user's last
// message, or at a whole prompt without places. A client's mark there takes precedence.
uint32_t FindDocumentEnd(const Tokenizer& tokenizer, const Prompt& prompt);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PROMPTS_DOCUMENT_END_H_
