// Reads requests of OpenAI's Responses API.
//
// Nothing is stored between requests, so fields that refer to earlier responses are refused.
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
