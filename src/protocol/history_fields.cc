#include "protocol/history_fields.h"

#include <algorithm>
#include <optional>
#include <string>
#include <utility>

#include "text/chat/history_fit.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// Reads a field with one word for yes and one for no. Another "auto" leaves the default.
void ReadEitherWord(RequestFields& fields, const char* name, std::string_view yes,
                    std::string_view no, std::optional<bool>* out) {
  std::string word;
  if (!fields.ReadString(name, kMaxNameBytes, &word)) return;
  if (word == yes || word == no) {
    *out = word == yes;
  } else if (word != "auto") {
    fields.Fail(BadField(name, R"('{}' is '{}', must be "{}" or "{}")", name, word, yes, no));
  }
}

void KeepReasoningOfLast(int64_t turn_count, ChatInput* chat) {
  jinja::ValueList messages = chat->messages.items();
  bool has_reasoning = false;
  for (size_t i = messages.size(); i-- > 0;) {
    if (BeginsTurn(messages, i) && std::exchange(has_reasoning, false)) --turn_count;
    if (StringMember(messages[i], "reasoning_content").empty()) continue;
    has_reasoning = true;
    if (turn_count <= 0) messages[i] = WithoutMember(messages[i], "reasoning_content");
  }
  chat->messages = jinja::Value::Sequence(std::move(messages));
}

// Applies one of Anthropic's edits. False: it is not served.
bool ApplyContextEdit(RequestFields& fields, const jinja::Value& edit, ChatInput* chat) {
  const jinja::Value* const keep = FindMember(edit, "keep");
  if (!StringMember(edit, "type").starts_with("clear_thinking") || keep == nullptr) return false;
  if (StringMember(edit, "keep") != "all" && StringMember(*keep, "type") != "all") {
    const jinja::Value* const count = FindMember(*keep, "value");
    if (count == nullptr || !count->is(jinja::Kind::kInt) || count->as_int() < 1) {
      fields.Fail(
          BadField("context_management.edits",
                   R"(The 'keep' of clear_thinking must be "all", or have a "value" from 1)"));
      return false;
    }
    KeepReasoningOfLast(count->as_int(), chat);
  }
  chat->preserve_reasoning = true;
  return true;
}

void ReadPreservation(RequestFields& fields, ChatInput* chat) {
  if (const jinja::Value* const management = FindMember(fields.body(), "context_management")) {
    const auto edits = ArrayMember(*management, "edits");
    const auto apply = [&](const jinja::Value& edit) {
      return ApplyContextEdit(fields, edit, chat);
    };
    if (std::ranges::any_of(edits, apply) && edits.size() == 1) {
      fields.Accept("context_management");
    } else {
      fields.Ignore("context_management", "only an edit clear_thinking with 'keep' is applied");
    }
  }
  ReadEitherWord(fields, "reasoning.context", "all_turns", "current_turn",
                 &chat->preserve_reasoning);
  ReadEitherWord(fields, "thinking.keep", "all", "none", &chat->preserve_reasoning);
  for (const std::string_view name :
       {"thinking.clear_thinking", "preserve_thinking", "preserve_reasoning"}) {
    if (bool on = false; fields.ReadBool(name, &on))
      chat->preserve_reasoning = on == name.starts_with("preserve");
  }
}

}  // namespace

void ReadHistoryFields(RequestFields& fields, const SchemaContext& context, ChatPromptInput* out) {
  if (fields.error().has_value() || !out->chat.messages.is(jinja::Kind::kSequence)) return;
  ReadPreservation(fields, &out->chat);
  std::optional<bool> truncates;
  ReadEitherWord(fields, "truncation", "auto", "disabled", &truncates);
  out->truncates = truncates.value_or(context.truncates);
  // Routes that generate nothing must make the same cut, and they read no limit otherwise.
  out->answer_tokens = context.max_tokens;
  for (const char* name :
       {"n_predict", "max_tokens", "max_completion_tokens", "max_output_tokens"}) {
    const jinja::Value* const limit = FindMember(fields.body(), name);
    if (limit == nullptr || !limit->is_number() || limit->as_double() < 0) continue;
    out->answer_tokens = static_cast<uint32_t>(std::min<double>(limit->as_double(), INT32_MAX));
  }
}

}  // namespace kvasir
