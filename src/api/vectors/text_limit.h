// TextLimit: how many tokens a text to embed, classify or rank may have, and what becomes of a longer
// one. The request, the server and the model's folder all have a say. A value.
#ifndef KVASIR_API_VECTORS_TEXT_LIMIT_H_
#define KVASIR_API_VECTORS_TEXT_LIMIT_H_

#include <algorithm>
#include <cstdint>

#include "api/served_model.h"
#include "protocol/text_options.h"

namespace kvasir {

struct TextLimit {
  TextLimit(const ServedModel& model, const GenerationParameters& parameters,
            const TextOptions& options) {
    const VectorSettings& settings = model.text->vectors();
    tokens = model.TruncatedLength(parameters).value_or(model.context_tokens);
    is_folders = settings.max_tokens < tokens;
    tokens = std::min(tokens, settings.max_tokens);
    cuts = parameters.truncate_prompt_tokens != 0 || options.cuts.value_or(model.truncates);
    kept = options.cuts_left.value_or(settings.cuts_left) ? KeptEnd::kEnd : KeptEnd::kStart;
  }

  // Tokenizing may stop at this count. A refusal tells the size of a text, unless that is huge.
  size_t counted_tokens() const { return size_t{tokens} + (cuts ? 1 : 16384); }

  uint32_t tokens;  // With the special tokens.
  bool is_folders;  // A decoder's folder sets it below the context.
  bool cuts;        // Otherwise a longer text is refused.
  KeptEnd kept;
};

}  // namespace kvasir

#endif  // KVASIR_API_VECTORS_TEXT_LIMIT_H_
