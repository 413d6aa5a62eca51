// The parts of Ollama's API that need no loaded model. Servers, parents and routers answer them from
// their entries of GET /v1/models, whose member kCardMember has what only Ollama's clients ask for.
// Thread: pure functions.
#ifndef KVASIR_DOOR_OLLAMA_ROUTES_H_
#define KVASIR_DOOR_OLLAMA_ROUTES_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/json.h"
#include "http/parser.h"
#include "protocol/error.h"

namespace kvasir {

// What a request to /api/chat or /api/generate asks for.
enum class OllamaAsk : uint8_t {
  kNothing,  // It has another path.
  kChat,     // Also if the body is wrong, so that its reader says how.
  kCompletion,
  kLoad,
  kUnload,
};
// Parses no long values. O(length).
OllamaAsk OllamaAskOf(std::string_view path, std::string_view body);

// The "keep_alive" of a request below /api, as ParseKeepAlive reads it.
std::optional<TimeUs> OllamaKeepAliveOf(std::string_view path, std::string_view body);

// The "model" of a body, or else its older "name".
std::string OllamaModelOf(std::string_view body);

// The reply to kLoad or kUnload.
std::string FormatOllamaLoad(std::string_view path, const std::string& model, OllamaAsk ask);

struct OllamaAnswer {
  std::optional<ApiError> error = {};
  std::string body = {};
  std::string_view content_type = "application/json";
};
// For the routes of ApiEndpoint::kOllamaModels. Each member of an entry but "id" may be missing or wrong.
// `model` is the request's model, or what that stands for.
OllamaAnswer AnswerOllamaRoute(const HttpRequest& request, const std::string& model,
                               const Json& entries);

}  // namespace kvasir

#endif  // KVASIR_DOOR_OLLAMA_ROUTES_H_
