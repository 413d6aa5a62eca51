// Turn: a message of a protocol whose messages are lists of blocks or items, sorted into what chat
// templates know. Turns and tools are written out here in the form that templates read.
//
// Views point into the parsed body of the request. Thread: pure functions. Cost: linear.
#ifndef KVASIR_API_PROTOCOLS_TURNS_H_
#define KVASIR_API_PROTOCOLS_TURNS_H_

#include <cstdint>
#include <initializer_list>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "api/error.h"
#include "text/jinja/value.h"

namespace kvasir {

struct Turn {
  enum class Role : uint8_t { kSystem, kUser, kAssistant, kTool };
  struct Call {
    std::string_view id;
    std::string_view name;
    jinja::Value arguments;  // An object, or its text.
  };

  Role role = Role::kUser;
  std::vector<std::string_view> texts = {};  // The content, in parts that line breaks will join.
  std::string thoughts = {};                 // Only the assistant's are shown,
  std::vector<Call> calls = {};              // and only its calls.
  std::string_view call_id = {};             // The call that a tool answers.
};

// Appends `content`, which is absent, a string, or an array of parts of one of `text_types`.
std::optional<ApiError> ReadTexts(const std::string& path, const jinja::Value* content,
                                  std::initializer_list<std::string_view> text_types,
                                  std::vector<std::string_view>* out);

// ChatInput::messages for these turns.
//
// Agents send several messages of the user in a row, and instructions anywhere. Many chat templates
// refuse that. So neighbouring messages of the user become one, as do instructions at the beginning,
// and later instructions become words of the user. The beginning of a conversation stays the same
// when it goes on, so that its KV is found again.
jinja::Value MessagesOf(std::span<const Turn> turns);

// Checks a function whose parameters are in its member `schema`, and appends it as an item of
// ChatInput::tools.
std::optional<ApiError> ReadFunction(const std::string& path, const jinja::Value& function,
                                     std::string_view schema, jinja::ValueList* out);

}  // namespace kvasir

#endif  // KVASIR_API_PROTOCOLS_TURNS_H_
