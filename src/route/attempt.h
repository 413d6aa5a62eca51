// Attempt: one call to one engine. It passes the answer on as it comes, tells the fleet what it learns
// of the engine, and ends with an AttemptResult. An answer of known length is kept until it is complete,
// so that another engine can still answer instead.
// Owned by the events of its call. Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_ATTEMPT_H_
#define KVASIR_ROUTE_ATTEMPT_H_

#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "route/client_reply.h"
#include "route/decision.h"
#include "route/relay_request.h"

namespace kvasir {

class Attempt : public std::enable_shared_from_this<Attempt> {
 public:
  // They keep the request, the answer and the reply alive.
  struct Events {
    std::function<void()> on_continued;
    std::function<bool()> has_alternative;  // Otherwise an early error event goes to the client.
    std::function<void(AttemptResult result)> on_end;
  };

  Attempt(Fleet& fleet, RelayRequest& request, RelayedAnswer& answer, ClientReply& reply,
          RelayTarget target, Events events)
      : fleet_(fleet),
        request_(request),
        answer_(answer),
        reply_(reply),
        target_(std::move(target)),
        events_(std::move(events)) {}

  void Start(const EngineChooser::Choice& choice);
  // Closes the call, without on_end. After kDrained the engine waits for this.
  void Cancel();
  // Ends the attempt, because the engine is silent.
  void Abandon();

  const RelayTarget& target() const { return target_; }

 private:
  void Send();
  void OnHead(const HttpResponse& head);
  bool OnBody(const HttpResponse& head, std::string_view piece);
  std::string Unframe(std::string_view piece);
  void OnEnd(StatusOr<HttpResponse> response);
  Ending EndingOf(const HttpResponse& response) const;
  RouteUsage CountUsage();
  void Settle();
  void End(Ending ending, bool blames_engine, HttpResponse response = {});
  Fleet::Engine& engine() const { return fleet_.engine(target_.engine); }

  Fleet& fleet_;
  RelayRequest& request_;
  RelayedAnswer& answer_;
  ClientReply& reply_;
  RelayTarget target_;
  const Events events_;
  const bool continues_ = answer_.frames.possible();
  EngineChooser::Call call_;
  HttpUpstream::CallId call_id_ = 0;
  bool may_be_shorter_ = false;  // It was chosen before its context was known.
  bool mark_refused_ = false;
  bool collects_ = false;  // The answer goes into whole_.
  bool is_over_ = false;
  std::string whole_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_ATTEMPT_H_
