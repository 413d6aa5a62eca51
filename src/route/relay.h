// Relays: passes requests to the engines that answer them soonest, and the answers back as they come.
//
// Answers are not changed, and requests only by a mark (route/client_mark.h). If a Kvasir server
// ends or drains, an equal one continues its answer (route/continuation.h). Otherwise a request is tried
// on another engine only while no byte of an answer has been sent to its client. An answer of known
// length is sent when it is complete. If its engine fails before that, another one can still answer.
// An error counts against its engine only if another engine then answers the same request, so that a
// request that fails everywhere puts no engine to rest.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_RELAY_H_
#define KVASIR_ROUTE_RELAY_H_

#include <cstdint>
#include <memory>
#include <unordered_set>
#include <vector>

#include "base/clock.h"
#include "base/prometheus_text.h"
#include "http/server.h"
#include "route/children/model_host.h"
#include "route/clears.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "route/request_book.h"
#include "route/response_homes.h"

namespace kvasir {

// How the requests of a route differ from the usual ones, which have model, prompt and salt in their
// body. The table of routes combines these bits.
using RelayRule = uint8_t;
inline constexpr RelayRule kNoPrompt = 1;         // No engine computes the text in the body.
inline constexpr RelayRule kSaltInQuery = 2;      // As for GET /v1/kv.
inline constexpr RelayRule kModelInPath = 4;      // The route's {id} is a model.
inline constexpr RelayRule kResponseInPath = 8;   // It begins with the id of a stored response.
inline constexpr RelayRule kStoresResponse = 16;  // Later requests may name the id in the reply.
inline constexpr RelayRule kOnOneEngine = 32;     // After 404 the other engines are tried.
inline constexpr RelayRule kFirstEngine = 64;     // All pages of a list come from one engine.
inline constexpr RelayRule kOnlyLooks = 128;      // The prompt is looked up, and not computed.

class Relays {
 public:
  // Requests get 429 if every engine would need longer than `first_token_limit_us`; 0: no limit.
  // With a `host`, a request waits until that has started the server of its model.
  Relays(Fleet& fleet, ModelLists& lists, const Clears& clears, TimeUs first_token_limit_us,
         ModelHost* host = nullptr)
      : fleet_(fleet),
        lists_(lists),
        clears_(clears),
        first_token_limit_us_(first_token_limit_us),
        host_(host) {}

  // Replies once, now or later, and notes in `routed` what happens.
  void Pass(std::shared_ptr<HttpExchange> exchange, RelayRule rule,
            std::shared_ptr<RoutedRequest> routed = std::make_shared<RoutedRequest>());

  // Moves the requests of a silent engine to others, as far as these can answer or continue them. If
  // the engine `hangs`, its other requests end too.
  void TakeRequestsFrom(uint32_t engine, bool hangs);

  // Looks again for engines that can continue the answers that wait for one.
  void OnTime();

  void AppendMetrics(PrometheusText* out) const;

 private:
  class Relay;

  Fleet& fleet_;
  ModelLists& lists_;
  const Clears& clears_;
  const TimeUs first_token_limit_us_;
  ModelHost* const host_;
  ResponseHomes homes_;
  // Requests whose reply is not complete. They share the set, because one that waits for an engine
  // may outlive this object when the router stops.
  using Open = std::unordered_set<Relay*>;
  const std::shared_ptr<Open> open_ = std::make_shared<Open>();
  std::vector<std::shared_ptr<Relay>> waiting_;
  uint64_t retries_ = 0;
  uint64_t refused_ = 0;
  uint64_t continued_ = 0;
  uint64_t unkept_ = 0;
  uint64_t lost_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_RELAY_H_
