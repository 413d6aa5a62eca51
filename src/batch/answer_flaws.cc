#include "batch/answer_flaws.h"

#include <string>

#include "wire/body_fields.h"

namespace kvasir {
namespace {

// `value` is JSON.
bool HasVisibleText(std::string_view value) {
  return Unquoted(value).value_or("").find_first_not_of(" \t\r\n") != std::string::npos;
}

bool HasTextOrCall(std::string_view message) {
  const auto has_object = [message](std::string_view name) {
    return MemberText(message, name).find('{') != std::string_view::npos;
  };
  return HasVisibleText(MemberText(message, "content")) || has_object("tool_calls") ||
         has_object("function_call");
}

// Reasoning items have texts too, but of other types.
bool ResponseHasTextOrCall(std::string_view output) {
  bool is_found = false;
  ForEachMember(output, [&](std::string_view name, std::string_view value) {
    is_found |= name == R"("type")" && value.ends_with(R"(_call")");
    if (name != R"("content")") return;
    bool is_output = false, has_text = false;
    ForEachMember(value, [&](std::string_view part_name, std::string_view part_value) {
      is_output |= part_name == R"("type")" && part_value == R"("output_text")";
      has_text |= part_name == R"("text")" && HasVisibleText(part_value);
    });
    is_found |= is_output && has_text;
  });
  return is_found;
}

}  // namespace

// A body with log-probabilities can be huge, so it is scanned and not parsed.
AnswerFlaws AnswerFlaws::In(std::string_view body) {
  if (UnquotedMember(body, "object") == "response") {
    return {.is_cut = UnquotedMember(MemberText(body, "incomplete_details"), "reason") ==
                      "max_output_tokens",
            .is_empty = !ResponseHasTextOrCall(MemberText(body, "output"))};
  }
  AnswerFlaws flaws;
  ForEachMember(MemberText(body, "choices"), [&](std::string_view name, std::string_view value) {
    flaws.is_cut |= name == R"("finish_reason")" && value == R"("length")";
    flaws.is_empty |= name == R"("text")" && !HasVisibleText(value);
    flaws.is_empty |= name == R"("message")" && !HasTextOrCall(value);
  });
  return flaws;
}

}  // namespace kvasir
