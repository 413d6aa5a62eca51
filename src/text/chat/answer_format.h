// AnswerFormat: how a model writes thoughts, text and tool calls into its answer. Values.
//
// A format is data: markers (text/marker.h) and a syntax of arguments. AnswerParser reads by it, and
// MakeCallGrammar writes by it. Most of it is found by rendering a probe through the model's chat
// template (answer_probe.h). A table in answer_format.cc has what templates do not show.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_ANSWER_FORMAT_H_
#define KVASIR_TEXT_CHAT_ANSWER_FORMAT_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"

namespace kvasir {

class ChatTemplate;
class Tokenizer;

inline constexpr std::string_view kToolCallOpen = "<tool_call>";
inline constexpr std::string_view kToolCallClose = "</tool_call>";

// Arguments that are written one by one, with `separator` between two of them:
//     key pad VALUE pad close
// This covers tags (<parameter=city>Oslo</parameter>), Python (city='Oslo') and Gemma 4
// (city:<|"|>Oslo<|"|>). Values other than strings are literals of JSON, Python or Gemma 4.
struct MemberSyntax {
  std::string key = {};  // Has a slot for the key, and perhaps one for the name of the type.
  std::string pad = {};  // White space that is no part of the value.
  std::string close = {};
  std::string separator = {};
  // Stands around a string. If it is empty, only the tool's schema tells 3 from "3".
  std::string quote = {};
  std::string string_type = {};  // What the slot for the type says of a string.
  std::string item = {};  // If not empty, objects and arrays are members too, items with this key.
  bool escapes = false;   // Backslashes in a string are escapes.
  bool cdata = false;     // A string may stand in <![CDATA[...]]>.
};

inline constexpr std::string_view kCdataOpen = "<![CDATA[";
inline constexpr std::string_view kCdataClose = "]]>";

// The calls of an answer are:
//     open head ARGUMENTS (between head ARGUMENTS)* close turn_end
struct CallForm {
  enum class Syntax : uint8_t {
    kJson,       // The arguments are a JSON object.
    kMembers,    // They are written as `members` says.
    kWholeJson,  // One JSON value describes whole calls (call_json.h). A name in `head` is ignored.
  };
  Syntax syntax = Syntax::kJson;
  std::string open = {};
  std::string head = {};                    // Begins with the slot for the name.
  std::optional<std::string> between = {};  // nullopt: there is only one call.
  std::string close = {};
  std::string turn_end = {};  // Usually a token that ends the answer, and so is never seen.
  MemberSyntax members = {};
  // A grammar allows this form. Others are what models write by mistake, and are only read.
  bool written = true;
  bool has_whole_json = false;  // The next form reads the same calls as kWholeJson.
  bool at_start = false;     // `open` is too common to count elsewhere than at the start of a part.
  bool sorted_keys = false;  // The model has learned JSON arguments in alphabetical order.
  std::string_view arguments_key = "arguments";  // For kWholeJson. A literal.
};

struct Enclosure {
  std::string open = {}, close = {};  // Empty: there is no such marker.
};

// The white space that a model writes around the markers of its thoughts.
struct ThoughtSpacing {
  std::string before_open = {}, after_open = {}, before_close = {}, after_close = {};
};

struct AnswerFormat {
  std::vector<CallForm> calls = {};  // The model's own form comes first.
  Enclosure thoughts = {};
  ThoughtSpacing spacing = {};
  Enclosure text = {};
  std::string preamble = {};  // Opens a text that announces calls, if text.open does not.
  // Thoughts, text and calls are messages of their own, in any order. `thoughts.close` then stands
  // between any two of them.
  bool channels = false;
  // The model writes the header of its first message too, so a prompt must end without one.
  bool writes_header = false;
  bool is_harmony = false;  // Without a grammar, headers are read by harmony.h.
};

// The format of the model with this chat template.
AnswerFormat FindAnswerFormat(const ChatTemplate& parsed);
// The same by the table alone.
AnswerFormat FindAnswerFormat(std::string_view template_source);

// Where the answer to a prompt begins. Many templates write its first marker themselves.
struct AnswerStart {
  bool in_thoughts = false;
  bool may_think = false;  // The answer may open thoughts.
  std::string written;     // The beginning of a call's marker, if the prompt ends with it.
};
AnswerStart FindAnswerStart(const AnswerFormat& format, std::string_view prompt_end);

// The beginning of `form.open` after which nothing but a call or another marker makes sense.
std::string_view TriggerOf(const AnswerFormat& format, const CallForm& form);
// Whether `form` begins with a tag, so that it cannot be mistaken for prose or code.
bool BeginsWithTag(const CallForm& form);
// Whether a call of this form ends open thoughts, if a grammar guarantees calls.
bool EndsThoughts(const CallForm& form);
// Whether the name of a tool stands in a JSON string, and so has escapes.
bool HasNameInJson(const CallForm& form);

// The control tokens in the markers of `format`. Control tokens are usually left out of an answer's
// text, but a parser needs these. `with_calls`: those of calls too, not only those of thoughts.
std::vector<TokenId> ControlTokensOf(const AnswerFormat& format, bool with_calls,
                                     const Tokenizer& tokenizer);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_ANSWER_FORMAT_H_
