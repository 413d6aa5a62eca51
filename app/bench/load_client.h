// LoadClient: sends requests to one server, in OpenAI's or Anthropic's protocol, and records when each part of the
// streamed answer arrived.
//
// Relies only on what every such server does. Token counts and cached tokens are taken from the
// answer if the server reports them.
// Thread: one at a time; only Cancel may be called while Ask runs.
// Source: the OpenAI API reference (streaming, usage); llama.cpp's server README (timings).
#ifndef KVASIR_APP_BENCH_LOAD_CLIENT_H_
#define KVASIR_APP_BENCH_LOAD_CLIENT_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "bench/load_request.h"
#include "http/client.h"
#include "io/url.h"

namespace kvasir {

struct LoadTarget {
  Url url;  // Its path ends neither in "/" nor in "/v1".
  std::string model;
  std::string api_key;  // Empty: none is sent.
  LoadEndpoint endpoint = LoadEndpoint::kChat;
  bool ignore_eos = false;
  float timeout_s = 300.0f;  // For one request, up to its last byte.
};

// One request and its outcome. Times are seconds after the start of the round.
struct LoadRecord {
  double intended_s = 0.0;  // When it should have been sent; latency counts from here.
  double end_s = 0.0;
  std::vector<double> piece_s;  // Arrival of each piece of text, which is usually one token.
  bool has_usage = false;       // The server reported token counts.
  uint64_t prompt_tokens = 0;
  uint64_t output_tokens = 0;  // Without a report: the number of pieces.
  bool has_cached = false;
  uint64_t cached_tokens = 0;
  std::string error;     // The kind of failure: "connect", "HTTP 503", ...; empty: answered.
  std::string message;   // The server's or the system's message, shortened.
  uint32_t retries = 0;  // How often it was sent again, because the server was away.
  std::shared_ptr<const LoadRequest> request;  // An agent's, until FindIdealReuse.
  struct {
    uint64_t tokens = 0;
    uint64_t reused_tokens = 0;  // The part of cached_tokens that counts against `tokens`.
  } ideal;

  bool ok() const { return error.empty(); }
};

class LoadClient {
 public:
  explicit LoadClient(const LoadTarget& target);

  // Returns when the answer has ended or failed; `answer` gets its text.
  // `epoch_s` is the start of the round on the clock of NowSeconds.
  LoadRecord Ask(const LoadRequest& load, double epoch_s, double intended_s, std::string* answer);

  // Ends a running Ask with the error kCancelledError.
  void Cancel() { http_.Cancel(); }

  static constexpr std::string_view kCancelledError = "cancelled";

 private:
  const LoadTarget target_;
  HttpClient http_;
};

// Waits while the server answers 503, as servers do while they load a model. Asks GET /ready, or
// /health or /v1/models if the server does not know that path. OK also if the server cannot be
// reached, which the next request reports. kDeadlineExceeded after `target.timeout_s`.
Status AwaitReady(const LoadTarget& target);

// The first model that GET /v1/models lists. Every error is kUnavailable.
StatusOr<std::string> AskModelName(const LoadTarget& target);

// The number of tokens in `text`, if the server has POST /tokenize (llama-server, vLLM, Kvasir).
std::optional<uint64_t> AskTokenCount(const LoadTarget& target, const std::string& text);

// The prompt that the server makes of a chat, as its /tokenize says. Empty if it does not tell.
std::vector<uint64_t> AskPromptTokens(const LoadTarget& target, const LoadRequest& load);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_CLIENT_H_
