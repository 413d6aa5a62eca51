#include "protocol/error.h"

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json.h"
#include "base/json_shape.h"

namespace kvasir {

ApiError UnsupportedField(std::string_view param, std::string_view what) {
  ApiError error =
      BadField(param, "'{}': {} is not supported by this server; leave it out", param, what);
  error.code = "unsupported_parameter";
  return error;
}

ApiError ModelNotFound(std::string_view model, std::span<const std::string> served) {
  constexpr size_t kMaxShownNames = 20;
  std::string names;
  for (const std::string& name : served.first(std::min(served.size(), kMaxShownNames)))
    names += (names.empty() ? ": " : ", ") + name;
  if (served.size() > kMaxShownNames) names += ", and more";
  ApiError error =
      BadField("model",
               "There is no model '{}'; GET /v1/models lists the names that this server knows{}. "
               "Send one of them, or add this name with --served-model-name",
               model, names);
  error.status = 404;
  error.code = "model_not_found";
  return error;
}

ApiError InvalidApiKey() {
  ApiError error;
  error.status = 401;
  error.message = "Missing or incorrect API key; send it as 'Authorization: Bearer KEY'";
  error.code = "invalid_api_key";
  return error;
}

ApiError Overloaded(std::string_view message) {
  ApiError error;
  error.status = 429;
  error.message = std::string(message);
  error.type = "rate_limit_error";
  error.code = "rate_limit_exceeded";
  return error;
}

ApiError NotAvailable(std::string_view message) {
  ApiError error;
  error.status = 503;
  error.message = std::string(message);
  error.type = "unavailable_error";
  error.code = "unavailable";
  return error;
}

ApiError TimedOut() {
  ApiError error;
  error.status = 504;
  error.message = "The request did not finish before its deadline";
  error.type = "timeout_error";
  error.code = "timeout";
  return error;
}

ApiError ContextLengthExceeded(uint32_t context_tokens, uint64_t prompt_tokens,
                               uint64_t completion_tokens, std::string_view where, bool at_least) {
  const char* bound = at_least ? "at least " : "";
  // Clients of OpenAI match "maximum context length".
  ApiError error = BadField(
      where,
      "This model's maximum context length is {} tokens. However, you requested {}{} tokens ({}{} "
      "in the {}, {} in the completion). Please reduce the length of the {} or completion.",
      context_tokens, bound, prompt_tokens + completion_tokens, bound, prompt_tokens, where,
      completion_tokens, where);
  error.code = "context_length_exceeded";
  // A prompt that fills the context exactly leaves no room for an answer.
  error.overflow = {prompt_tokens, context_tokens - (prompt_tokens == context_tokens ? 1U : 0U)};
  return error;
}

ApiError ErrorFromStatus(const Status& status) {
  switch (status.code()) {
    case StatusCode::kInvalidArgument:
    case StatusCode::kOutOfRange:
      return BadField("", "{}", MessageOf(status));
    case StatusCode::kResourceExhausted:
      return Overloaded(MessageOf(status));
    case StatusCode::kUnavailable:
      return NotAvailable(MessageOf(status));
    case StatusCode::kDeadlineExceeded:
    case StatusCode::kCancelled:
      return TimedOut();
    default:
      break;
  }
  ApiError error;
  error.status = 500;
  error.message = std::string(MessageOf(status));
  error.type = "server_error";
  return error;
}

ApiError RefusedField(std::string_view param, std::string_view context, const Status& status) {
  if (status.code() == StatusCode::kCancelled) return ErrorFromStatus(status);
  return BadField(param, "{}: {}", context, MessageOf(status));
}

std::string FormatError(const ApiError& error) {
  Json body;
  body["message"] = error.message;
  body["type"] = error.type;
  body["param"] = nullptr;
  body["code"] = nullptr;
  if (error.param.has_value()) body["param"] = *error.param;
  if (error.code.has_value()) body["code"] = *error.code;
  Json root;
  root["error"] = std::move(body);
  // Messages may quote the request.
  return DumpJson(root);
}

ApiError ReadError(int status, std::string_view text) {
  const Json json = HasSaneShape(text) ? ReadJson(text) : Json();
  const Json& error = json.contains("error") ? json["error"] : json;
  if (error.is_string()) {  // Ollama's form has only the message.
    const std::string type = status == TimedOut().status ? TimedOut().type : "server_error";
    return {status, error.get<std::string>(), type, std::nullopt, std::nullopt, std::nullopt};
  }
  const auto member = [&error](const char* name) -> std::optional<std::string> {
    if (!error.contains(name) || error[name].is_null()) return std::nullopt;
    return error[name].is_string() ? error[name].get<std::string>() : DumpJson(error[name]);
  };
  return {status,
          member("message").value_or(fmt::format("The server has answered with status {}", status)),
          member("type").value_or("server_error"),
          member("param"),
          member("code"),
          std::nullopt};
}

}  // namespace kvasir
