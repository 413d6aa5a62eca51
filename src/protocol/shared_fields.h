// Readers of the fields that several protocols have. Errors are left in `fields`.
// Thread: pure functions.
#ifndef KVASIR_PROTOCOL_SHARED_FIELDS_H_
#define KVASIR_PROTOCOL_SHARED_FIELDS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "protocol/answer_grammar.h"
#include "protocol/chat_request.h"
#include "protocol/request_fields.h"
#include "text/jinja/value.h"

namespace kvasir {

// What a protocol calls the fields that differ only in name.
struct FieldNames {
  const char* max_tokens = "max_tokens";
  const char* newer_max_tokens = nullptr;  // A second name, which wins. nullptr: there is none.
  const char* stop = "stop";               // nullptr: the protocol has no name of its own.
  const char* user = "user";
  int64_t least_max_tokens = 1;
  FormatField format = FormatField::kResponseFormat;
};

// The model, streaming, the user, the cache, priority and timeout.
void ReadDelivery(RequestFields& fields, const FieldNames& names, GenerationParameters* out);

// Whether a function that the model may call has a sound description, and a sound schema in its member
// `schema`. Templates print whatever they find, so a mistake would silently enter the prompt.
std::optional<ApiError> CheckFunction(const std::string& path, const jinja::Value& function,
                                      std::string_view schema);

// 400 if `object`, which is at `path`, has this member, and it is not true or false.
std::optional<ApiError> CheckBoolMember(const std::string& path, const jinja::Value& object,
                                        std::string_view name);

// Both make the answer a call: of any tool, or of the one with this name. REQUIRES: `out` has its
// tools.
void RequireAnyCall(RequestFields& fields, ChatPromptInput* out);
void RequireCallOf(RequestFields& fields, std::string_view name, ChatPromptInput* out);
// "parallel_tool_calls" and "tool_choice" of OpenAI's protocols. REQUIRES: `out` has its tools.
void ReadToolChoice(RequestFields& fields, ChatPromptInput* out);

// "chat_template_kwargs", "template_date", and "reasoning_effort" with its counterparts in all protocols.
void ReadTemplateVariables(RequestFields& fields, ChatPromptInput* out);
// Makes the answer continue the last message, as the field `asked_by` asks. REQUIRES: `out` has its
// messages.
void ContinueFinalMessage(RequestFields& fields, std::string_view asked_by, ChatPromptInput* out);
// Whether Ollama's rule applies: a final assistant message without calls is continued, unless the
// request has a field that decides.
bool ContinuesUnasked(const RequestFields& fields, const SchemaContext& context,
                      const jinja::Value& messages);

// 400 if the arguments of an earlier call are JSON that is too large for a template.
std::optional<ApiError> CheckArgumentText(const std::string& path, std::string_view arguments);

// 400: `member`, which FindMember found at `path`, is missing or is not what is `expected`.
ApiError WrongMember(const std::string& path, const jinja::Value* member,
                     std::string_view expected);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_SHARED_FIELDS_H_
