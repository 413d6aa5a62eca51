// Request bodies for embeddings and classification, as typed values.
//
// Thread: pure functions.
// Source: OpenAI API reference, "Create embeddings".
#ifndef KVASIR_API_PROTOCOLS_OPENAI_EMBEDDING_REQUEST_H_
#define KVASIR_API_PROTOCOLS_OPENAI_EMBEDDING_REQUEST_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "api/error.h"
#include "api/protocols/chat_request.h"
#include "api/protocols/openai/embedding_reply.h"
#include "api/protocols/request_fields.h"

namespace kvasir {

inline constexpr size_t kMaxEmbeddingInputs = 2048;

struct EmbeddingRequest {
  GenerationParameters generation;
  std::vector<PromptInput> inputs;  // At least one.
  bool add_special = true;          // Texts get BOS and the appended tokens of the model.
  EmbeddingForm form;
  std::string prompt_name;  // Only encoders read these two; the second is for /classify.
  bool use_activation = true;
};

// Returns an error, or fills `out`.
std::optional<ApiError> ParseEmbeddingRequest(std::string_view body, const SchemaContext& context,
                                              EmbeddingRequest* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_OPENAI_EMBEDDING_REQUEST_H_
