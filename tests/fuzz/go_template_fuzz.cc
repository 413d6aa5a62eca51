// Any Go template with any chat: ParseGo and Render must return, within their limits, valid text whose
// runs cover it, or an error that says something.
//
// The input is the template, then, after the first zero byte, a JSON object with "messages" and "tools".
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/check.h"
#include "tests/fuzz/fuzz_target.h"
#include "text/chat/chat_template.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/utf8.h"

KVASIR_FUZZ_TARGET(go_template) {
  constexpr std::string_view kUsualChat = R"({"messages": [{"role": "system", "content": "s"},
    {"role": "user", "content": "é <|b|>"}, {"role": "assistant", "content": "a", "tool_calls":
    [{"function": {"name": "f", "arguments": {"p": [1.5, null]}}}]}, {"role": "tool", "content": "r"}],
    "tools": [{"function": {"name": "f", "parameters": {"properties": {"p": {"type": "array"}}}}}]})";
  const std::string_view input(reinterpret_cast<const char*>(data), size);
  const size_t split = std::min(input.find('\0'), input.size());
  const auto parsed = kvasir::ChatTemplate::ParseGo(std::string(input.substr(0, split)));
  if (!parsed.ok()) {
    KV_CHECK(!kvasir::MessageOf(parsed.status()).empty());
    return;
  }
  const auto body = kvasir::jinja::ParseJson(split < size ? input.substr(split + 1) : kUsualChat);
  if (!body.ok()) return;
  kvasir::ChatInput chat;
  if (const auto* messages = kvasir::FindMember(*body, "messages")) chat.messages = *messages;
  if (const auto* tools = kvasir::FindMember(*body, "tools")) chat.tools = *tools;
  chat.now = kvasir::ParseIsoTime("2026-01-02T03:04:05").value();
  // Small, so that the fuzzer's own limits of time and memory never judge first.
  const auto prompt =
      parsed->Render(chat, {.steps = 200'000, .value_bytes = 32 << 20, .output_bytes = 1 << 20});
  if (!prompt.ok()) {
    KV_CHECK(!kvasir::MessageOf(prompt.status()).empty());
    return;
  }
  prompt->CheckInvariants();
  KV_CHECK(!kvasir::FindInvalidUtf8(prompt->view()).has_value());
}
