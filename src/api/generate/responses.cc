// The handlers of the Responses API. api/stored does their work.
#include <memory>
#include <string>
#include <utility>

#include "api/cache/old_responses.h"
#include "api/handlers.h"

namespace kvasir {
namespace {

// Calls `handler` with the responses that the body names.
void WithHistory(const ApiCall& call, void (*handler)(const ApiCall&)) {
  ResponsesOf(call).LoadHistory(
      call.body(), /*generates=*/handler == HandleChat,
      [call, handler](const ResponseCall& loaded, ResponseHistory& history) {
        ApiCall next = call;
        next.history = &history;
        next.renewed_at = loaded.renewed_at;
        handler(next);
      });
}

}  // namespace

ResponseCall ResponsesOf(const ApiCall& call) {
  const ApiService::Options& options = call.service.options();
  const auto shared = std::make_shared<const ApiCall>(call);
  const auto reply = [shared](int status, std::string body) {
    const HttpCork cork(*shared->exchange);
    shared->exchange->Reply(status, "application/json", std::move(body));
    shared->Record(shared->RecordOf(shared->exchange->status()));
  };
  ResponseCall responses = {.shelf = call.service.responses(),
                            .keys = call.service.keys(),
                            .tenant = call.tenant,
                            .exchange = call.exchange,
                            .reply = reply,
                            .fail = [shared](const ApiError& error) { shared->Fail(error); },
                            .model = options.served_names.front(),
                            .is_child = !options.parent_pass.empty(),
                            .warn = options.warn,
                            .renewed_at = call.renewed_at};
  if (call.model != nullptr)
    responses.find_old = [shared](const auto&... arguments) {
      FindOldResponse(*shared, arguments...);
    };
  return responses;
}

void HandleResponse(const ApiCall& call) { WithHistory(call, HandleChat); }

void HandleResponseTokens(const ApiCall& call) { WithHistory(call, HandleInputTokens); }

void HandleGetResponse(const ApiCall& call) { ResponsesOf(call).Get(); }

void HandleDeleteResponse(const ApiCall& call) { ResponsesOf(call).Delete(); }

void HandleUnservedResponsePath(const ApiCall& call) { ResponsesOf(call).RefusePath(); }

}  // namespace kvasir
