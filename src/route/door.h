// RouteDoor: the front door of several engines: an HTTP server that passes each request to the engine
// that answers it soonest, and the answer back as it comes.
//
// Requests and answers are not changed. A request is tried on another engine only while no byte of an
// answer has been sent to its client. An answer of known length is sent when it is complete. If its
// engine fails before that, another one can still answer.
// The router's own routes are its web page, /health, /metrics and /v1/models.
// What it knows (route/chooser.h) may be lost at any time: that costs cache hits, never a request.
// Thread: the server's only worker, unless noted otherwise.
#ifndef KVASIR_ROUTE_DOOR_H_
#define KVASIR_ROUTE_DOOR_H_

#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <unordered_set>
#include <vector>

#include "api/api_keys.h"
#include "base/clock.h"
#include "base/status.h"
#include "http/server.h"
#include "http/upstream.h"
#include "io/url.h"
#include "route/chooser.h"
#include "route/roster.h"

namespace kvasir {

class RouteDoor {
 public:
  struct Options {
    EngineChooser::Options chooser;
    std::vector<std::string> api_keys;  // Clients must use one of these. Empty: they need none.
    TimeUs first_token_limit_us = 0;    // 429 if every engine would need longer; 0: no limit.
    std::chrono::milliseconds check_timeout{2'000};  // For each health check.
    std::function<void(std::string_view line)> log;  // Changes of an engine's state.
  };
  explicit RouteDoor(Options options);
  ~RouteDoor();

  struct Engine {
    Url url;
    std::string key;  // Sent in place of the client's; empty: the client's is passed on.
  };
  // Reads "URL" or "URL KEY". Errors are kInvalidArgument and do not contain the key.
  static StatusOr<Engine> ParseEngine(std::string_view text);

  // The table for the HTTP server; handlers refer to this object.
  std::vector<HttpRoute> Routes();

  // Must be called between HttpServer::Create and HttpServer::Start.
  void Attach(HttpServer& server) { upstream_ = std::make_unique<HttpUpstream>(server); }

  // The rest may be called on any thread, until the server is stopped.

  // Replaces the list of engines. Engines that are no longer in it complete their requests.
  void SetEngines(std::vector<Engine> engines);
  // Checks engines and times. To be called several times a second.
  void OnTime();
  // Ends all calls to engines, so that the server can stop.
  void Close();

 private:
  class Relay;
  struct Counts {
    uint64_t requests = 0;
    uint64_t failures = 0;  // Requests that this engine did not answer.
    uint64_t prompt_tokens = 0;
    uint64_t cached_tokens = 0;
    uint64_t answer_tokens = 0;
  };

  void Ask(uint32_t engine, const std::string& path,
           std::function<void(StatusOr<HttpResponse>)> on_end);
  void Check(uint32_t engine, const std::string& path);
  void AskModels(uint32_t engine);
  void Failed(uint32_t engine, bool by_check, std::string_view reason);
  bool IsOnlyLate(uint32_t engine, const Status& status) const;
  void TakeRequestsFrom(uint32_t engine);
  void HandleModels(std::shared_ptr<HttpExchange> exchange);
  void HandleHealth(HttpExchange& exchange) const;
  void HandleMetrics(HttpExchange& exchange) const;

  const Options options_;
  const ApiKeys keys_;
  const std::string
      via_;  // The header Via of requests to engines, by which the router finds loops.
  const SteadyClock clock_;
  EngineChooser chooser_;
  EngineRoster roster_;
  std::vector<Engine> engines_;           // This and the next three are by engine number.
  std::vector<std::string> model_lists_;  // Replies to GET /v1/models.
  std::vector<Counts> counts_;
  std::vector<TimeUs> heard_at_;  // When each engine last sent a part of an answer.
  std::unique_ptr<HttpUpstream> upstream_;
  std::unordered_set<Relay*> relays_;  // Requests whose reply is not complete.
  uint64_t retries_ = 0;
  uint64_t refused_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_DOOR_H_
