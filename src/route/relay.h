// Relays: passes requests to the engines that answer them soonest, and the answers back as they come.
//
// Each request goes through these stages, under one deadline:
//   admit     key and limits (door.h), body and deadline (relay_request.h)
//   resolve   which engines have its model (model_lists.h), or a child's start (children/model_host.h)
//   decide    send, continue, wait or give up (decision.h)
//   attempt   one call (attempt.h). Unless its reply is final, the request is resolved again.
// An error counts against its engine only if another engine then answers the same request, so that a
// request that fails everywhere ejects no engine.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_RELAY_H_
#define KVASIR_ROUTE_RELAY_H_

#include <cstdint>
#include <map>
#include <memory>
#include <vector>

#include "base/clock.h"
#include "base/prometheus_text.h"
#include "door/abandoned_answers.h"
#include "http/server.h"
#include "route/children/model_host.h"
#include "route/clears.h"
#include "route/fleet.h"
#include "route/model_lists.h"
#include "route/prompt_lists.h"
#include "route/relay_request.h"
#include "route/response_homes.h"

namespace kvasir {

class Relays {
 public:
  // Requests get 429 if every engine would need longer than `first_token_limit_us`; 0: no limit.
  // With a `host`, a request waits until that has started the server of its model.
  Relays(Fleet& fleet, ModelLists& lists, PromptLists& prompts, Clears& clears,
         TimeUs first_token_limit_us, ModelHost* host = nullptr)
      : fleet_(fleet),
        lists_(lists),
        prompts_(prompts),
        clears_(clears),
        first_token_limit_us_(first_token_limit_us),
        host_(host) {}

  // Replies once, now or later, and notes in `routed` what happens.
  void Pass(std::shared_ptr<HttpExchange> exchange, RelayRule rule,
            std::shared_ptr<RoutedRequest> routed = std::make_shared<RoutedRequest>());

  AbandonedAnswers& abandoned() { return abandoned_; }
  // Erases the abandoned answers that `clear`, the content of `request`, names for the key with this `identity`.
  void ClearAbandoned(const HttpRequest& request, const KvClearRequest& clear,
                      std::string_view identity);

  // Moves the requests of a silent engine to others, as far as these can answer or continue them. If
  // the engine `hangs`, its other requests end too.
  void TakeRequestsFrom(uint32_t engine, bool hangs);

  // Advances the requests that wait for an engine.
  void OnTime();

  // For a parent that drains: gives the answers of routers back to them, if their keys are still valid.
  void HandOver(const ApiKeys& keys);
  // Whether `request` returns such an answer, because no other server has taken it.
  bool TakesBack(const HttpRequest& request) const;
  // Ends the requests that would store a response for an account without a working key. Their engines
  // cannot know of that, and store nothing for a request that has been cut.
  void EndResponsesWithoutKey(const ApiKeys& keys);
  void FailAll(const ApiError& error);
  bool empty() const { return open_.empty(); }

  void AppendMetrics(PrometheusText* out);

 private:
  class Relay;
  std::vector<std::shared_ptr<Relay>> Snapshot() const;  // Ending a request changes open_.

  Fleet& fleet_;
  ModelLists& lists_;
  PromptLists& prompts_;
  Clears& clears_;
  const TimeUs first_token_limit_us_;
  ModelHost* const host_;
  ResponseHomes homes_;
  AbandonedAnswers abandoned_{fleet_.clock()};
  std::map<uint64_t, std::shared_ptr<Relay>> open_;  // In the order of their arrival.
  uint64_t arrivals_ = 0;
  uint64_t retries_ = 0;
  uint64_t refused_ = 0;
  uint64_t continued_ = 0;
  uint64_t moved_ = 0;
  uint64_t unkept_ = 0;
  uint64_t lost_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_RELAY_H_
