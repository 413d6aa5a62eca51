// The fields of a request that constrain its answer, as one grammar. docs/HTTP_API.md lists them.
//
// Both functions set the grammar and answer_schema of `out`, or leave an error in `fields`.
// Thread: pure functions.
#ifndef KVASIR_API_PROMPT_ANSWER_GRAMMAR_H_
#define KVASIR_API_PROMPT_ANSWER_GRAMMAR_H_

#include <string>
#include <string_view>

#include "api/protocols/chat_request.h"
#include "api/protocols/request_fields.h"

namespace kvasir {

// Reads the fields of OpenAI's chat completions, vLLM and llama-server.
void ReadAnswerGrammar(RequestFields& fields, const SchemaContext& context,
                       GenerationParameters* out);

// Takes the format that a protocol's field `name` asks for. Its `type` is "text", "json_object" or
// "json_schema", and `schema`, which may be nullptr, is its member "schema".
void SetAnswerFormat(RequestFields& fields, const std::string& name, std::string_view type,
                     const jinja::Value* schema, const SchemaContext& context,
                     GenerationParameters* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_ANSWER_GRAMMAR_H_
