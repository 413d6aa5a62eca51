// Tokenizes, frames and truncates the texts of a request for a text encoder. They replace the
// prompts of `out` by a single one (Prompt::texts). Thread: the exchange's strand.
#ifndef KVASIR_API_VECTORS_ENCODER_TEXTS_H_
#define KVASIR_API_VECTORS_ENCODER_TEXTS_H_

#include "api/call.h"
#include "api/protocols/openai/embedding_request.h"
#include "api/protocols/rerank/rerank.h"

namespace kvasir {

std::optional<ApiError> FillEncoderTexts(const ApiCall& call, const EmbeddingRequest& request,
                                         Generation* out);
std::optional<ApiError> FillEncoderPairs(const ApiCall& call, const RerankRequest& request,
                                         Generation* out);

}  // namespace kvasir

#endif  // KVASIR_API_VECTORS_ENCODER_TEXTS_H_
