// LoadRequest: one request of a benchmark, and its body in each protocol. Values.
//
// Source: the API references of OpenAI (chat, completions, responses) and Anthropic (messages).
#ifndef KVASIR_APP_BENCH_LOAD_REQUEST_H_
#define KVASIR_APP_BENCH_LOAD_REQUEST_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/json.h"

namespace kvasir {

enum class LoadEndpoint : uint8_t { kChat, kCompletions, kMessages, kResponses };

std::optional<LoadEndpoint> LoadEndpointNamed(std::string_view name);  // nullopt: unknown.
const char* PathOf(LoadEndpoint endpoint);

struct LoadTool {  // It has one parameter, the string "path".
  std::string name;
  std::string description;
};

struct LoadMessage {
  enum class Role : uint8_t { kUser, kAssistant, kTool };
  Role role = Role::kUser;
  std::string text;
  // The tool that the assistant calls after its text. Then the next message is the result.
  std::string called_tool = {};
  std::string thoughts = {};  // Before the text, if there is a call.
};

struct LoadRequest {
  std::string system;  // Empty: none.
  std::vector<LoadTool> tools;
  std::vector<LoadMessage> messages;
  bool may_call = true;
  uint32_t output_tokens = 0;
  // Not 0: in Anthropic's protocol, a billing header with this number precedes the system text.
  uint64_t billing_number = 0;
};

// The body for a greedy, streamed answer, without the name of the model. For completions, only the
// texts of the messages count.
Json BodyOf(const LoadRequest& request, LoadEndpoint endpoint);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_REQUEST_H_
