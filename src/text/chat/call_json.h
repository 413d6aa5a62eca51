// The JSON of tool calls: where it ends, while it is still being generated, and what it says.
//
// Small models make a few mistakes that leave no doubt about the meaning. These are corrected: line
// breaks inside strings, unknown escapes, and missing brackets at the end.
// Thread: CallJson one at a time; the functions are pure.
#ifndef KVASIR_TEXT_CHAT_CALL_JSON_H_
#define KVASIR_TEXT_CHAT_CALL_JSON_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/marker.h"

namespace kvasir {

// Collects an object or an array until its last bracket.
class CallJson {
 public:
  // With `has_name` the value should describe a whole call, otherwise its arguments. If an object's
  // first member cannot begin a call, reading stops early, so that the text can be shown.
  explicit CallJson(bool has_name) : check_key_(has_name) {}

  // Reads the text from `*at` on and moves `*at` behind what belongs to the value. Returns whether
  // the value is complete or given up. The first byte must be a bracket.
  bool Read(const MarkedText& marked, size_t* at);

  // The value so far. Only a JSON parser can tell whether it is valid.
  const std::string& text() const { return text_; }

 private:
  std::string text_;
  std::string missing_;  // The closing brackets that are still to come, the next one last.
  bool check_key_;
  bool in_string_ = false;
  bool escaped_ = false;
  size_t string_begin_ = 0;  // In the text that is read.
};

// Appends `text` as it stands between the quotes of a JSON string.
void AppendJsonCharacters(std::string_view text, std::string* json);

struct ToolCall {
  std::string name;
  std::string arguments;    // The text of a JSON object.
  bool is_explicit = true;  // It has a member for the arguments, and none that calls lack.
};

// `json` itself if it is an object, the object in it if it is a string, {} if it is null. nullopt if
// it is anything else.
std::optional<std::string> ReadToolArguments(std::string_view json);

// The calls that `json` describes: {"name", "arguments"}, also with "tool_name", "parameters" or
// `arguments_key`, or inside of "function", or an array of these. nullopt if it is anything else.
std::optional<std::vector<ToolCall>> ReadToolCalls(std::string_view json,
                                                   std::string_view arguments_key);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_JSON_H_
