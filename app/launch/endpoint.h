// Endpoint: a running server or router, and the model that an agent should use there.
//
// Thread: any; the calls block.
#ifndef KVASIR_APP_LAUNCH_ENDPOINT_H_
#define KVASIR_APP_LAUNCH_ENDPOINT_H_

#include <cstdint>
#include <string>

#include "base/json.h"
#include "base/status.h"

namespace kvasir {

inline constexpr const char* kUsualServerUrl = "http://127.0.0.1:8080";
inline constexpr const char* kOllamaUrl = "http://127.0.0.1:11434";  // For `serve --ollama`.

struct Endpoint {
  std::string url;            // Without /v1 and a final slash.
  std::string key;            // Empty: none.
  std::string loopback_host;  // The URL's host, if no proxy could reach it; otherwise empty.
};

struct OfferedModel {
  std::string name;
  uint64_t context_tokens = 0;
  bool has_vision = false;
};

// Errors name the options --url and --api-key.
StatusOr<Endpoint> ParseEndpoint(const std::string& url, const std::string& key);

// Sends a GET, or with a body a POST, which may wait for any time. Redirects are not followed.
// kFailedPrecondition: no server answers. kUnavailable: one has answered with that error code.
StatusOr<Json> AskEndpoint(const Endpoint& endpoint, const char* path, const std::string& body);
// The page /metrics; empty if this key cannot read it.
std::string MetricsOf(const Endpoint& endpoint);

// The model with this name. Without a name, it is the only model, or else the first loaded one.
// Waits until it is loaded, because its context length can depend on the free memory.
StatusOr<OfferedModel> AwaitModel(const Endpoint& endpoint, const std::string& name);

}  // namespace kvasir

#endif  // KVASIR_APP_LAUNCH_ENDPOINT_H_
