#include "protocol/messages/reply.h"

#include <nlohmann/json.hpp>

#include "base/json.h"
#include "base/json_shape.h"

namespace kvasir {
namespace {

// Anthropic does not count tokens from the cache as input tokens.
Json MessageUsage(const UsageCounts& usage) {
  return {{"input_tokens", usage.prompt_tokens - usage.cached_tokens},
          {"cache_creation_input_tokens", 0},
          {"cache_read_input_tokens", usage.cached_tokens},
          {"output_tokens", usage.completion_tokens},
          {"output_tokens_details", {{"thinking_tokens", usage.reasoning_tokens}}}};
}

// It proves nothing, and is never checked. But frameworks drop a thinking block that has none.
constexpr const char* kThinkingSignature = "a3Zhc2ly";

Json MessageHead(const std::string& id, const std::string& model) {
  return {{"id", id},
          {"type", "message"},
          {"role", "assistant"},
          {"model", model},
          {"content", Json::array()},
          {"stop_reason", nullptr},
          {"stop_sequence", nullptr}};
}

const char* ErrorTypeOf(int status) {
  switch (status) {
    case 401:
      return "authentication_error";
    case 403:
      return "permission_error";
    case 404:
      return "not_found_error";
    case 429:
      return "rate_limit_error";
    case 503:
      return "overloaded_error";
    case 504:
      return "timeout_error";
    default:
      return status < 500 ? "invalid_request_error" : "api_error";
  }
}

}  // namespace

std::string FormatMessagesError(const ApiError& error) {
  std::string message = error.message;
  if (error.overflow.has_value()) {
    // Agents shorten their history when they find these words, by as much as the numbers say.
    message = fmt::format("prompt is too long: {} tokens > {} maximum. {}",
                          error.overflow->prompt_tokens, error.overflow->max_tokens, message);
  }
  const Json json = {{"type", "error"},
                     {"error", {{"type", ErrorTypeOf(error.status)}, {"message", message}}}};
  return DumpJson(json);
}

MessagesReply::MessagesReply(const Generation& generation)
    : BlockReply(generation),
      id_(fmt::format("msg_{:016x}", generation.random)),
      model_(generation.model_name),
      sources_(SourcesMember(generation.sources)),
      fills_context_(generation.fills_context) {}

void MessagesReply::ShowProgress(size_t /*prompt*/, const PromptProgress& progress) {
  stream().Send("ping", R"({"type":"ping")" + ProgressMember(progress) + "}");
}

void MessagesReply::KeepAlive() { stream().Send("ping", R"({"type":"ping"})"); }

// Opening a block for this purpose would leave an empty one if the answer goes on with another kind.
void MessagesReply::SendEmptyEvent() {
  if (block_open()) return OnText(blocks().back(), "");
  stream().Send("message_delta",
                R"({"type":"message_delta","delta":{"stop_reason":null,"stop_sequence":null},)"
                R"("usage":{"output_tokens":0}})");
}

std::string MessagesReply::StopReason() const {
  if (end().finish == FinishReason::kLength) {
    return fills_context_ ? "model_context_window_exceeded" : "max_tokens";
  }
  if (end().stop.has_value()) return "stop_sequence";
  return calls_tools() ? "tool_use" : "end_turn";
}

std::string MessagesReply::WithSources(std::string message) const {
  return message.insert(message.size() - 1, sources_);
}

std::string MessagesReply::Whole() const {
  Json json = MessageHead(id_, model_);
  for (const Block& block : blocks()) {
    Json content;
    if (block.kind == Kind::kText) {
      content = {{"type", "text"}, {"text", block.text}};
    } else if (block.kind == Kind::kReasoning) {
      content = {{"type", "thinking"}, {"thinking", block.text}, {"signature", kThinkingSignature}};
    } else {
      // Partial arguments are no JSON; the call stays visible.
      Json input =
          HasSaneShape(block.text) ? ReadJson(block.text) : Json({{"arguments", block.text}});
      if (!input.is_object()) input = Json::object();
      content = {{"type", "tool_use"}, {"id", block.id}, {"name", block.name}, {"input", input}};
    }
    json["content"].push_back(std::move(content));
  }
  json["stop_reason"] = StopReason();
  if (end().stop.has_value()) json["stop_sequence"] = *end().stop;
  json["usage"] = MessageUsage(end().usage);
  return WithSources(DumpJson(json));
}

void MessagesReply::OnOpen(uint64_t prompt_tokens) {
  Json message = MessageHead(id_, model_);
  // How much was cached is known when the answer begins; the last event corrects the counts.
  message["usage"] = MessageUsage({prompt_tokens, 0, 0});
  stream().Send("message_start",
                R"({"type":"message_start","message":)" + WithSources(DumpJson(message)) + '}');
}

void MessagesReply::OnBegin(const Block& block) {
  Json content;
  if (block.kind == Kind::kText) {
    content = {{"type", "text"}, {"text", ""}};
  } else if (block.kind == Kind::kReasoning) {
    content = {{"type", "thinking"}, {"thinking", ""}, {"signature", ""}};
  } else {
    content = {
        {"type", "tool_use"}, {"id", block.id}, {"name", block.name}, {"input", Json::object()}};
  }
  stream().Send("content_block_start", DumpJson({{"type", "content_block_start"},
                                                 {"index", blocks().size() - 1},
                                                 {"content_block", content}}));
}

void MessagesReply::OnText(const Block& block, std::string_view text) {
  const char* const kind = block.kind == Kind::kText ? R"("text_delta","text")"
                           : block.kind == Kind::kReasoning
                               ? R"("thinking_delta","thinking")"
                               : R"("input_json_delta","partial_json")";
  stream().Send(
      "content_block_delta",
      fmt::format(R"({{"type":"content_block_delta","index":{},"delta":{{"type":{}:{}}}}})",
                  blocks().size() - 1, kind, JsonString(text)));
}

void MessagesReply::OnEnd(const Block& block) {
  if (block.kind == Kind::kReasoning) {
    const Json delta = {{"type", "signature_delta"}, {"signature", kThinkingSignature}};
    stream().SendUncounted("content_block_delta", DumpJson({{"type", "content_block_delta"},
                                                            {"index", blocks().size() - 1},
                                                            {"delta", delta}}));
  }
  stream().Send("content_block_stop",
                DumpJson({{"type", "content_block_stop"}, {"index", blocks().size() - 1}}));
}

void MessagesReply::OnFinish() {
  Json delta = {{"stop_reason", StopReason()}, {"stop_sequence", nullptr}};
  if (end().stop.has_value()) delta["stop_sequence"] = *end().stop;
  stream().Send("message_delta", Explained(DumpJson({{"type", "message_delta"},
                                                     {"delta", delta},
                                                     {"usage", MessageUsage(end().usage)}})));
  stream().Send("message_stop", R"({"type":"message_stop"})");
}

}  // namespace kvasir
