// The fields of a request that constrain its answer, as one grammar. docs/api/TOOLS.md lists them.
// Thread: pure functions.
#ifndef KVASIR_PROTOCOL_ANSWER_GRAMMAR_H_
#define KVASIR_PROTOCOL_ANSWER_GRAMMAR_H_

#include <cstdint>

#include "protocol/chat_request.h"
#include "protocol/request_fields.h"

namespace kvasir {

// Where a protocol asks for a format.
enum class FormatField : uint8_t {
  kResponseFormat,  // And the fields of vLLM and llama-server.
  kText,            // "text.format"
  kOutputConfig,    // "output_config.format"
  kOutputFormat,    // Its older name.
  kFormat,          // Ollama's "format".
};

// Sets the grammar and answer_schema of `out`, or leaves an error about the protocol's `own` field in
// `fields`. The other fields work too, but are ignored if they are wrong or another one has a format.
void ReadAnswerGrammar(RequestFields& fields, FormatField own, const SchemaContext& context,
                       GenerationParameters* out);

// Adds the keywords of `schema` that look misspelled to `out->misspelled`, up to a few.
void NoteMisspellings(const jinja::Value& schema, GenerationParameters* out);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_ANSWER_GRAMMAR_H_
