// ShownByTemplate: which conversations and schemas a chat template shows to the model.
//
// Templates refuse much that the vendors' APIs accept, and silently leave out more. No template
// says what, so small conversations are rendered with a marker in each text. A member is true if
// the prompt has all markers. history_fit.h and schema_fit.h rewrite only what is false here, so a
// template gets everything that it can show as the client sent it.
//
// Thread: a value.
#ifndef KVASIR_TEXT_CHAT_SHOWN_BY_TEMPLATE_H_
#define KVASIR_TEXT_CHAT_SHOWN_BY_TEMPLATE_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "text/chat/tool_arguments.h"

namespace kvasir {

class ChatTemplate;

struct ShownByTemplate {
  enum class Tools : uint8_t { kYes, kBesideSystemMessage, kNo };
  Tools tools = Tools::kYes;
  bool functions_variable = false;  // It needs the tools as JSON in "functions", and "datetime".
  bool with_tools = true;           // `tools` may be a list.
  bool without_tools = true;        // `tools` may be none.

  // Parts of the schemas of tools.
  bool references = true;
  bool any_of = true;
  bool one_of = true;
  bool type_lists = true;
  bool nested_schemas = true;
  bool item_schemas = true;  // The properties of the objects in an array.

  // Instructions.
  bool system_message = true;
  bool system_before_result = true;  // Also if the last message is not the user's.
  bool systems_in_a_row = true;
  bool developer_first = true;
  bool developer_later = true;
  // These three also mean that the prompt before the message stays as it is.
  bool late_system = true;
  bool system_within_turn = true;  // After the result of a tool.
  bool user_within_turn = true;

  // The order of speakers.
  bool without_user = true;
  bool assistant_first = true;
  bool users_in_a_row = true;
  bool assistants_in_a_row = true;
  bool user_after_result = true;
  bool empty_messages = true;
  bool other_roles = false;  // It writes a message of any role.

  // Calls and results.
  bool calls = true;    // "tool_calls" of the assistant.
  bool results = true;  // Messages with the role "tool".
  bool parallel_calls = true;
  bool words_with_calls = true;
  bool words_with_past_calls = true;  // Also after the answer that ends their turn.
  bool results_without_call = true;
  bool calls_at_the_end = true;
  bool repeated_ids = true;      // Some servers count from zero in each answer.
  bool foreign_ids = true;       // Others than nine letters and digits.
  bool bare_calls = true;        // Without "id" and "type".
  bool named_callers = true;     // A message with calls has a "name".
  bool broken_arguments = true;  // Text that is no JSON object.
  ToolArgumentForm arguments = ToolArgumentForm::kAsGiven;
  // If it shows no calls, but asks the model for a JSON list behind a marker: the literals around it.
  std::string_view call_list_open, call_list_close;

  // The member of a message that has its thoughts. "content": they are the first of its parts.
  std::string_view thoughts = "reasoning_content";
  bool thoughts_with_words = true;  // Both in a message with calls.

  // Content in parts.
  bool string_content = true;  // Otherwise all content must be a list of parts.
  // It shows no question that is a string, and so gets text parts with all of their members.
  bool part_members = false;
  std::string image_text;  // What it writes for an image of the user; may be empty.
  bool system_images = false;
  bool result_images = false;

  // `image_text` is a difference between two prompts, and so it may be rotated.
  bool WritesForImage(std::string_view text) const {
    return !text.empty() && (image_text + image_text).find(text) != std::string::npos;
  }
};

// Renders about forty small conversations, with small limits.
ShownByTemplate FindShownByTemplate(const ChatTemplate& parsed);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_SHOWN_BY_TEMPLATE_H_
