#include "protocol/open_question.h"

#include <algorithm>

#include "text/chat/members.h"

namespace kvasir {
namespace {

// A message from another agent counts too, because no person can correct it.
bool IsOrHoldsResult(const jinja::Value& message) {
  const std::string_view role = StringMember(message, "role"), type = StringMember(message, "type");
  const auto is_result = [](const jinja::Value& part) {
    return StringMember(part, "type") == "tool_result";
  };
  return role == "tool" || role == "function" || type.ends_with("_output") ||
         type == "agent_message" || std::ranges::any_of(ArrayMember(message, "content"), is_result);
}

// Some clients end a chat with an empty message, which is neither a question nor an answer.
bool SaysSomething(const jinja::Value& message) {
  const auto has = [&](const char* name) {
    const jinja::Value* const member = FindMember(message, name);
    return member != nullptr && IsTruthy(*member);
  };
  return has("content") || has("images") || has("audio") || has("tool_calls");
}

bool IsGivenAnswer(const jinja::Value& message) {
  if (StringMember(message, "role") == "assistant") return SaysSomething(message);
  const std::string_view type = StringMember(message, "type");
  return type.ends_with("_call") || type == "item_reference";
}

}  // namespace

void OpenQuestion::BeginMessage(const jinja::Value& message) {
  place_ = Place::kElsewhere;
  if (IsOrHoldsResult(message)) {
    *this = {};
    follows_result_ = true;
  } else if (StringMember(message, "role") == "user" && SaysSomething(message)) {
    place_ = follows_result_ ? Place::kBehindResult : Place::kQuestion;
    question_ = {};
    if (follows_answer_) unanswered_ = {};
    follows_result_ = follows_answer_ = false;
  } else if (IsGivenAnswer(message)) {
    follows_result_ = false;
    follows_answer_ = true;
  }
}

bool OpenQuestion::NoteAttachment() {
  // After parallel calls, an agent sends a message for the attachment of each result.
  if (place_ == Place::kBehindResult) follows_result_ = true;
  return place_ == Place::kQuestion;
}

void OpenQuestion::AddUnreadable(std::string_view path, std::string_view what,
                                 std::string_view why) {
  if (!NoteAttachment() || question_.refusal.has_value()) return;
  question_.refusal =
      BadField(path,
               "{} at {}, because {}. Remove it, or send its content as text, or as an "
               "image to a vision model",
               what == "An image" ? kImageRefusal : kFileRefusal, path, why);
  question_.refusal->code = "unreadable_attachment";
  if (!unanswered_.refusal.has_value()) unanswered_.refusal = question_.refusal;
}

void OpenQuestion::AddImage(std::string_view id) {
  if (!NoteAttachment()) return;
  question_.image_ids.emplace(id);
  unanswered_.image_ids.emplace(id);
}

}  // namespace kvasir
