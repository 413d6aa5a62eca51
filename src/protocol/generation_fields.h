// The one reader of the fields that say how an answer is generated: its length, how its tokens are
// chosen, and its format. All protocols use it, so each such field works in each of them.
// Thread: pure function.
#ifndef KVASIR_PROTOCOL_GENERATION_FIELDS_H_
#define KVASIR_PROTOCOL_GENERATION_FIELDS_H_

#include "protocol/chat_request.h"
#include "protocol/request_fields.h"
#include "protocol/shared_fields.h"

namespace kvasir {

// Includes ReadDelivery. An error is left in `fields`.
void ReadGenerationFields(RequestFields& fields, const FieldNames& names,
                          const SchemaContext& context, GenerationParameters* out);

// Only the length, the ends and the sampler, whose defaults `out` must have. It is for Ollama's options,
// which have no ranges: a number that the sampler does not take becomes the nearest one that it takes.
void ReadSamplingFields(RequestFields& fields, const SchemaContext& context,
                        GenerationParameters* out);

// Only "truncate_prompt_tokens", for requests without an answer.
void ReadPromptLimit(RequestFields& fields, GenerationParameters* out);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_GENERATION_FIELDS_H_
