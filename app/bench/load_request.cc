#include "bench/load_request.h"

#include <fmt/core.h>

#include <nlohmann/json.hpp>

namespace kvasir {
namespace {

using LoadRole = LoadMessage::Role;

// In the order of LoadEndpoint.
constexpr struct {
  std::string_view name;
  const char* path;
} kEndpoints[] = {{"chat", "/v1/chat/completions"},
                  {"completions", "/v1/completions"},
                  {"messages", "/v1/messages"},
                  {"responses", "/v1/responses"}};

// Both are those of the call in message `index`.
std::string CallIdAt(size_t index) { return fmt::format("call{:05}", index); }
std::string ArgumentsAt(size_t index) {
  // With the blank that templates write, so that all protocols lead to the same prompt.
  return fmt::format(R"({{"path": "src/file{}.py"}})", index);
}

Json Said(const LoadMessage& message) {
  return {{"role", message.role == LoadRole::kAssistant ? "assistant" : "user"},
          {"content", message.text}};
}

Json Described(const LoadTool& tool, const char* schema_key) {
  const Json path = {{"type", "string"}, {"description", "The file to work on."}};
  const Json schema = {
      {"type", "object"}, {"properties", {{"path", path}}}, {"required", Json::array({"path"})}};
  return {{"name", tool.name}, {"description", tool.description}, {schema_key, schema}};
}

Json CompletionsBody(const LoadRequest& request) {
  std::string prompt;
  for (const LoadMessage& message : request.messages) {
    if (&message != &request.messages.front()) prompt += '\n';
    prompt += message.text;
  }
  return {{"prompt", prompt}};
}

Json ChatBody(const LoadRequest& request) {
  Json body;
  for (const LoadTool& tool : request.tools) {
    body["tools"].push_back({{"type", "function"}, {"function", Described(tool, "parameters")}});
  }
  if (!request.may_call) body["tool_choice"] = "none";
  Json& list = body["messages"];
  if (!request.system.empty()) list.push_back({{"role", "system"}, {"content", request.system}});
  for (size_t i = 0; i < request.messages.size(); ++i) {
    const LoadMessage& message = request.messages[i];
    if (message.role == LoadRole::kTool) {
      list.push_back(
          {{"role", "tool"}, {"tool_call_id", CallIdAt(i - 1)}, {"content", message.text}});
      continue;
    }
    list.push_back(Said(message));
    if (message.called_tool.empty()) continue;
    list.back()["reasoning_content"] = message.thoughts;
    const Json function = {{"name", message.called_tool}, {"arguments", ArgumentsAt(i)}};
    list.back()["tool_calls"].push_back(
        {{"id", CallIdAt(i)}, {"type", "function"}, {"function", function}});
  }
  return body;
}

Json MessagesBody(const LoadRequest& request) {
  const auto text = [](const std::string& words) {
    return Json{{"type", "text"}, {"text", words}};
  };
  Json body;
  if (request.billing_number != 0) {
    body["system"].push_back(text(fmt::format(
        "x-anthropic-billing-header: cc_entrypoint=cli; cch={:05x};", request.billing_number)));
  }
  if (!request.system.empty()) body["system"].push_back(text(request.system));
  for (const LoadTool& tool : request.tools)
    body["tools"].push_back(Described(tool, "input_schema"));
  if (!request.may_call) body["tool_choice"] = {{"type", "none"}};
  for (size_t i = 0; i < request.messages.size(); ++i) {
    const LoadMessage& message = request.messages[i];
    Json said = Said(message);
    Json& content = said["content"];
    if (message.role == LoadRole::kTool) {
      content = Json::array();
      content.push_back(
          {{"type", "tool_result"}, {"tool_use_id", CallIdAt(i - 1)}, {"content", message.text}});
    } else if (!message.called_tool.empty()) {
      content = Json::array();
      content.push_back({{"type", "thinking"}, {"thinking", message.thoughts}, {"signature", ""}});
      content.push_back(text(message.text));
      content.push_back({{"type", "tool_use"},
                         {"id", CallIdAt(i)},
                         {"name", message.called_tool},
                         {"input", ReadJson(ArgumentsAt(i))}});
    }
    body["messages"].push_back(said);
  }
  return body;
}

Json ResponsesBody(const LoadRequest& request) {
  Json body = {{"store", false}};
  if (!request.system.empty()) body["instructions"] = request.system;
  for (const LoadTool& tool : request.tools) {
    body["tools"].emplace_back(Described(tool, "parameters"))["type"] = "function";
  }
  if (!request.may_call) body["tool_choice"] = "none";
  Json& list = body["input"];
  for (size_t i = 0; i < request.messages.size(); ++i) {
    const LoadMessage& message = request.messages[i];
    if (message.role == LoadRole::kTool) {
      list.push_back({{"type", "function_call_output"},
                      {"call_id", CallIdAt(i - 1)},
                      {"output", message.text}});
      continue;
    }
    if (!message.called_tool.empty()) {
      const Json part = {{"type", "reasoning_text"}, {"text", message.thoughts}};
      list.push_back(
          {{"type", "reasoning"}, {"summary", Json::array()}, {"content", Json::array({part})}});
    }
    list.emplace_back(Said(message))["type"] = "message";
    if (message.called_tool.empty()) continue;
    list.push_back({{"type", "function_call"},
                    {"call_id", CallIdAt(i)},
                    {"name", message.called_tool},
                    {"arguments", ArgumentsAt(i)}});
  }
  return body;
}

}  // namespace

std::optional<LoadEndpoint> LoadEndpointNamed(std::string_view name) {
  for (const auto& entry : kEndpoints) {
    if (entry.name == name) return static_cast<LoadEndpoint>(&entry - kEndpoints);
  }
  return std::nullopt;
}

const char* PathOf(LoadEndpoint endpoint) { return kEndpoints[static_cast<size_t>(endpoint)].path; }

Json BodyOf(const LoadRequest& request, LoadEndpoint endpoint) {
  using enum LoadEndpoint;
  Json body = endpoint == kChat          ? ChatBody(request)
              : endpoint == kCompletions ? CompletionsBody(request)
              : endpoint == kMessages    ? MessagesBody(request)
                                         : ResponsesBody(request);
  body[endpoint == kResponses ? "max_output_tokens" : "max_tokens"] = request.output_tokens;
  body["temperature"] = 0;
  body["stream"] = true;
  if (endpoint == kChat || endpoint == kCompletions) body["stream_options"]["include_usage"] = true;
  return body;
}

}  // namespace kvasir
