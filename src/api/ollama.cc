// The routes of Ollama's API that choose a handler by their body, or need none.
#include <nlohmann/json.hpp>

#include "api/handlers.h"
#include "door/ollama_routes.h"

namespace kvasir {

// A single server keeps its model, and a parent answers a request to unload itself.
void HandleOllamaPrompt(const ApiCall& call) {
  const OllamaAsk ask = OllamaAskOf(call.route.path, call.body());
  if (ask != OllamaAsk::kUnload && call.model->encoder != nullptr)
    return call.Fail(call.WrongModel());
  if (ask == OllamaAsk::kChat) return HandleChat(call);
  if (auto error = call.CheckBodyBytes(0)) return call.Fail(*error);
  if (ask == OllamaAsk::kCompletion) return HandleCompletion(call);
  const std::string name = OllamaModelOf(call.body());
  if (auto error = call.CheckModelName(name)) return call.Fail(*error);
  call.Reply(FormatOllamaLoad(call.route.path, call.ReplyName(name), ask));
}

void HandleOllamaModels(const ApiCall& call) {
  const OllamaAnswer answer =
      AnswerOllamaRoute(call.request(), OllamaModelOf(call.body()), ModelEntries(call));
  answer.error.has_value() ? call.Fail(*answer.error)
                           : call.Reply(answer.body, answer.content_type);
}

}  // namespace kvasir
