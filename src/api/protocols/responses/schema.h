// Reads requests of OpenAI's Responses API.
//
// Earlier responses come from SchemaContext::history.
// Thread: pure function.
// Source: OpenAI API reference, "Create a model response".
#ifndef KVASIR_API_PROTOCOLS_RESPONSES_SCHEMA_H_
#define KVASIR_API_PROTOCOLS_RESPONSES_SCHEMA_H_

#include <optional>
#include <string_view>

#include "api/error.h"
#include "api/protocols/chat_request.h"

namespace kvasir {

std::optional<ApiError> ParseResponsesRequest(std::string_view body, const SchemaContext& context,
                                              ChatRequest* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_RESPONSES_SCHEMA_H_
