// MakePrompt: PromptOfChat for a request, with its limits and its form of errors.
#ifndef KVASIR_API_PROMPT_MAKE_PROMPT_H_
#define KVASIR_API_PROMPT_MAKE_PROMPT_H_

#include <cstdint>
#include <ctime>
#include <optional>
#include <string>

#include "api/call.h"
#include "engine/prompts/prompt_of_chat.h"
#include "protocol/chat_request.h"

namespace kvasir {

// What the engine is to do with a chat's prompt, which decides how much of it is made.
enum class PromptUse : uint8_t {
  kText,     // Nothing: only the text is wanted.
  kTokens,   // Nothing: the tokens are wanted, however many they are.
  kLookUp,   // It is counted or searched for, so it must be able to fit the context.
  kCompute,  // It is computed, so it also has the places that the cache wants.
};

// `now` is local time. 400 when the model has no template, the template refuses the messages, their
// text is far too long, or an image of the open question is damaged or too large; with kCompute, also
// when the model would not get all of that question. Sets the `shown_messages` of `input`, and adds
// to its adjustments. Thread: any.
std::optional<ApiError> MakePrompt(const ServedModel& model, ChatPromptInput& input,
                                   const std::tm& now, PromptUse use, ImageReader::Options images,
                                   RenderedChat* out);

// The same with the call's named prompt, and within its memory budget, which then holds out->pixel_bytes. Without `cache_salt`,
// it neither uses nor leaves knowledge of its images. A header of the reply names what was omitted.
// Thread: the exchange's strand.
std::optional<ApiError> MakePrompt(const ApiCall& call, ChatPromptInput& input, PromptUse use,
                                   const std::optional<std::string>& cache_salt, RenderedChat* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROMPT_MAKE_PROMPT_H_
