#include "text/chat/go_chat.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "text/chat/go_values.h"
#include "text/chat/members.h"
#include "text/go_template/eval.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr go::Field kGoMessageFields[] = {{"Role"},      {"Content"},  {"Thinking"},  {"Images"},
                                          {"ToolCalls"}, {"ToolName"}, {"ToolCallID"}};
constexpr std::string_view kGoMessageGap = "\n\n";

// Neighbouring messages of one role.
struct JoinedMessage {
  jinja::Value first;
  std::string_view role = StringMember(first, "role");
  TracedText content = {};
  jinja::ValueList calls = {};
};

void AppendGoContent(const jinja::Value& message, std::string_view image_marker, TracedText* out) {
  out->Append(GoStringOf(message, "content").text());
  for (const jinja::Value& part : ArrayMember(message, "content")) {
    if (StringMember(part, "type") != "image") {
      out->Append(GoStringOf(part, "text").text());
    } else if (image_marker == "<|image_pad|>") {
      // Qwen's Jinja templates write these two, whereas other models' come with the image.
      out->Append("<|vision_start|><|image_pad|><|vision_end|>", /*trusted=*/true);
    } else {
      out->Append(image_marker, /*trusted=*/true);
    }
  }
}

std::vector<JoinedMessage> JoinMessages(const GoChatInput& chat) {
  jinja::ValueList ordered = chat.messages.items();
  std::stable_partition(ordered.begin(), ordered.end(), [](const jinja::Value& message) {
    return FindMember(message, kShownFirst) != nullptr;
  });
  std::vector<JoinedMessage> joined;
  for (const jinja::Value& message : ordered) {
    const std::string_view role = StringMember(message, "role");
    if (joined.empty() || joined.back().role != role || role == "tool") {
      joined.push_back({message});
    } else {
      joined.back().content.Append(kGoMessageGap, /*trusted=*/false);
    }
    AppendGoContent(message, chat.image_marker, &joined.back().content);
    for (const jinja::Value& call : ArrayMember(message, "tool_calls")) {
      joined.back().calls.push_back(call);
    }
  }
  return joined;
}

// Adds the variables that every rendering has.
go::Value GoRoot(go::Value::Entries variables, const TracedText& response,
                 const GoChatInput& chat) {
  const bool thinks = chat.thinks.value_or(false);
  const TracedText level(std::string(thinks ? chat.think_level : ""), /*trusted=*/false);
  variables.emplace_back("Response", go::Value::String(response));
  variables.emplace_back("Think", go::Value::Bool(thinks));
  variables.emplace_back("ThinkLevel", go::Value::String(level));
  variables.emplace_back("IsThinkSet", go::Value::Bool(chat.thinks.has_value()));
  return go::Value::Map(std::move(variables));
}

Status RenderGoMessages(const go::Template& parsed, jinja::Runtime& runtime,
                        const GoChatInput& chat, TracedText* out) {
  TracedText system;
  std::string_view gap;
  std::vector<go::Value> messages;
  const go::Value no_images = go::Value::List({}).NullIfEmpty();
  for (JoinedMessage& message : JoinMessages(chat)) {
    if (message.role == "system") {
      system.Append(std::exchange(gap, kGoMessageGap), /*trusted=*/false);
      system.Append(message.content);
    }
    KV_RETURN_IF_ERROR(runtime.Spend(16));
    KV_RETURN_IF_ERROR(runtime.Allocate(16 * sizeof(go::Value) + message.content.size()));
    KV_ASSIGN_OR_RETURN(const go::Value calls, GoCallsOf(runtime, message.calls));
    const jinja::Value& first = message.first;
    messages.push_back(go::Value::Struct(
        kGoMessageFields, {GoStringOf(first, "role"), go::Value::String(std::move(message.content)),
                           GoStringOf(first, "reasoning_content"), no_images, calls,
                           GoStringOf(first, "name"), GoStringOf(first, "tool_call_id")}));
  }
  KV_ASSIGN_OR_RETURN(const go::Value tools, GoToolsOf(runtime, chat.tools));
  const go::Value root = GoRoot({{"System", go::Value::String(std::move(system))},
                                 {"Messages", go::Value::List(std::move(messages))},
                                 {"Tools", tools}},
                                {}, chat);
  return go::Execute(parsed, runtime, root, out);
}

Status RenderGoTurns(const go::Template& parsed, jinja::Runtime& runtime, const GoChatInput& chat,
                     TracedText* out) {
  TracedText system, prompt, response;
  const auto render_turn = [&](size_t last_offset) -> Status {
    KV_RETURN_IF_ERROR(runtime.Spend(16));
    const go::Value root = GoRoot({{"System", go::Value::String(std::exchange(system, {}))},
                                   {"Prompt", go::Value::String(std::exchange(prompt, {}))}},
                                  response, chat);
    KV_RETURN_IF_ERROR(go::Execute(parsed, runtime, root, out, last_offset));
    if (!parsed.Mentions("Response")) out->Append(response);
    response = {};
    return OkStatus();
  };
  for (JoinedMessage& message : JoinMessages(chat)) {
    TracedText* const place = message.role == "system"      ? &system
                              : message.role == "user"      ? &prompt
                              : message.role == "assistant" ? &response
                                                            : nullptr;
    if (place == nullptr) continue;
    const bool begins_turn =
        (place != &response && !response.empty()) || (place == &system && !prompt.empty());
    if (begins_turn) KV_RETURN_IF_ERROR(render_turn(go::kMaxSourceBytes));
    *place = std::move(message.content);
  }
  const auto end = parsed.first_outputs.find("Response");
  return render_turn(end == parsed.first_outputs.end() ? go::kMaxSourceBytes : end->second);
}

// A template can cut a character in two, or spell the byte that marks images (image_marks.h).
TracedText WithValidUtf8(TracedText text) {
  if (!FindInvalidUtf8(text.view()).has_value()) return text;
  TracedText repaired;
  size_t begin = 0;
  for (const TracedText::Run& run : text.runs()) {
    repaired.Append(RepairUtf8(text.view().substr(begin, run.end - begin)), run.trusted);
    begin = run.end;
  }
  return repaired;
}

}  // namespace

jinja::Limits LimitsOfClients(size_t input_bytes, jinja::Limits limits) {
  const auto bytes = static_cast<int64_t>(input_bytes);
  limits.steps = std::min(limits.steps, 20'000 + bytes);
  limits.value_bytes = std::min(limits.value_bytes, (2 << 20) + 12 * bytes);
  limits.output_bytes = std::min(limits.output_bytes, (1 << 20) + 6 * input_bytes);
  return limits;
}

StatusOr<TracedText> RenderGoChat(const go::Template& parsed, jinja::Runtime& runtime,
                                  const GoChatInput& chat) {
  const auto render = parsed.Mentions("Messages") ? RenderGoMessages : RenderGoTurns;
  TracedText prompt;
  KV_RETURN_IF_ERROR(render(parsed, runtime, chat, &prompt));
  return WithValidUtf8(std::move(prompt));
}

StatusOr<TracedText> RenderGoInfill(const go::Template& parsed, jinja::Runtime& runtime,
                                    std::string_view prefix, std::string_view suffix) {
  const auto untrusted = [](std::string_view text) {
    return go::Value::String(TracedText(std::string(text), /*trusted=*/false));
  };
  const go::Value root =
      GoRoot({{"Prompt", untrusted(prefix)}, {"Suffix", untrusted(suffix)}}, {}, GoChatInput());
  TracedText prompt;
  KV_RETURN_IF_ERROR(go::Execute(parsed, runtime, root, &prompt));
  return WithValidUtf8(std::move(prompt));
}

}  // namespace kvasir
