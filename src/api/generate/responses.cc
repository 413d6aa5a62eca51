// The handlers of the Responses API. api/stored does their work.
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "api/cache/old_responses.h"
#include "api/dispatch.h"
#include "api/handlers.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// A request that names no model goes on with that of its previous response.
std::optional<ApiError> KeepPreviousModel(ApiCall* call) {
  ResponseHistory& history = *call->history;
  if (!history.parsed_body.has_value() || !history.parsed_body->ok()) return std::nullopt;
  const jinja::Value& body = **history.parsed_body;
  const StoredResponse* const previous = history.Find(StringMember(body, "previous_response_id"));
  if (previous == nullptr || !NamesNoModel(body)) return std::nullopt;
  history.kept_model = previous->model();
  const std::optional<ApiError> error = ChooseKeptModel(call);
  if (error.has_value() && error->status != 404) return error;
  const bool is_served =
      call->named_prompt != nullptr || call->service.FindName(history.kept_model) != nullptr;
  if (error.has_value() || !is_served) return PreviousModelNotFound(history.kept_model);
  return std::nullopt;
}

// Calls `handler` with the responses that the body names.
void WithHistory(const ApiCall& call, void (*handler)(const ApiCall&)) {
  ResponsesOf(call).LoadHistory(
      call.body(), /*generates=*/handler == HandleChat,
      [call, handler](const ResponseCall& loaded, ResponseHistory& history) {
        ApiCall next = call;
        next.history = &history;
        next.renewed_at = loaded.renewed_at;
        if (const std::optional<ApiError> error = KeepPreviousModel(&next))
          return next.Fail(*error);
        WithDocument(next, handler);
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
