#include "api/call.h"

#include <algorithm>
#include <utility>

#include "base/clock.h"
#include "base/unix_time.h"
#include "protocol/ollama/ollama.h"
#include "wire/fields.h"
#include "wire/frames.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

// A request counts if its client has got a reply, or the first token of a stream. Otherwise a client
// or router may send it again, and its prompt would count twice. An encoder has no cache.
bool CountsInSavings(const ApiCall& call, int status, const GenerationRecord& generation) {
  if (generation.summary.prompt_tokens == 0 || call.model->encoder != nullptr) return false;
  return status == 200 || (generation.stream && generation.summary.generated_tokens > 0);
}

EndedRequest EndedRequestOf(const ApiCall& call, int status, const GenerationRecord& generation,
                            const TokenCounts& tokens) {
  const std::string* agent = call.request().headers.Find("User-Agent");
  return {.tenant = call.tenant,
          .client = RouterClientOf(call.request()).id,
          .id = call.request().request_id,
          .ended_at_ms = static_cast<uint64_t>(UnixTimeUs() / 1000),
          .model = generation.model,
          .path = call.route.path,
          .user_agent = agent != nullptr ? *agent : "",
          .status = status,
          .savings = SavingsOf(generation, tokens)};
}

}  // namespace

std::string_view ApiCall::body() const {
  const std::string_view all = request().body;
  return all.substr(all.size() - std::min(all.size(), body_bytes));
}

std::string ApiCall::TakeBody() const {
  std::string all = exchange->TakeBody();
  all.erase(0, all.size() - std::min(all.size(), body_bytes));
  return all;
}

std::optional<ApiError> ApiCall::CheckModelName(const std::string& name) const {
  return named_prompt != nullptr ? std::nullopt : service.CheckModelName(name);
}

std::string ApiCall::ReplyName(const std::string& name) const {
  if (named_prompt == nullptr) return service.ReplyName(name);
  return named_prompt->IsCalled(name) || named_prompt->PathIn(name).has_value()
             ? name
             : named_prompt->name;
}

bool ApiCall::is_from_router() const {
  return request().headers.Find(kRouterField) != nullptr &&
         service.keys().account(tenant).may_route;
}

AnswerScopes ApiCall::ScopesOf(const std::string& cache_salt) const {
  return AnswerScopes::Of(service.SaltOf(tenant, ""), request(), cache_salt);
}

TimeUs ApiCall::Deadline(std::optional<double> timeout_s) const {
  const TimeUs start = request().received_us;
  const TimeUs allowed_us = service.options().request_timeout_us;
  const TimeUs deadline = allowed_us == 0 ? kNever : start + allowed_us;
  if (!timeout_s.has_value()) return deadline;
  return std::min(deadline, start + static_cast<TimeUs>(*timeout_s * 1e6));
}

StopCheck ApiCall::stop_check(std::optional<double> timeout_s) const {
  return [this, deadline = Deadline(timeout_s)] {
    return SteadyClock().Now() >= deadline || exchange->Abandoned();
  };
}

SchemaContext ApiCall::schema_context() const {
  SchemaContext context = model->schema_context();
  context.stop_check = [this](std::optional<double> timeout_s) { return stop_check(timeout_s); };
  context.only_counts = route.endpoint == ApiEndpoint::kCountTokens;
  context.follows_ollama = service.options().is_ollamas || IsOllama(*route.protocol);
  context.has_parent = !service.options().parent_pass.empty();
  context.keeps_model_name = documents != nullptr;
  context.history = history;
  context.fetched = fetched.get();
  return context;
}

std::optional<ApiError> ApiCall::CheckBodyBytes(size_t image_bytes) const {
  const size_t most = service.options().max_text_bytes;
  if (body_bytes <= image_bytes + most) return std::nullopt;
  ApiError error = BadField("", "Apart from images, the body is larger than {} bytes.", most);
  error.status = 413;
  error.code = "body_too_large";
  return error;
}

std::optional<ApiError> ApiCall::Hold(size_t bytes) const {
  const std::optional<HttpError> refusal = exchange->Hold(bytes + (fetched ? fetched->bytes : 0));
  if (!refusal.has_value()) return std::nullopt;
  return ErrorOfHold(*refusal);
}

ApiError ApiCall::WrongModel() const {
  if (model->encoder == nullptr)
    return BadField("model", "{} needs an encoder, but this model is a decoder", route.path);
  return BadField("model", "This model is an encoder for {}, and cannot serve this request to {}",
                  kEncoderPaths[Index(model->encoder->kind)], route.path);
}

void ApiCall::EndFetchUse() const {
  if (fetch_use != nullptr) fetch_use->End({});
}

void ApiCall::Reply(std::string body, std::string_view content_type) const {
  EndFetchUse();
  const HttpCork cork(*exchange);
  exchange->Reply(200, content_type, std::move(body));
  Record(RecordOf(exchange->status()));
}

void ApiCall::Fail(const ApiError& error) const {
  // Work that a stop check has ended fails as if its time were over.
  const bool left = error.status == TimedOut().status && exchange->Abandoned();
  RequestRecord record = RecordOf(left ? kClientLeftStatus : error.status);
  record.error = left ? kClientLeftMessage : error.message;
  if (retry != nullptr) service.abandoned().Keep(std::exchange(*retry, {}));
  const HttpCork cork(*exchange);
  SendError(error);
  Record(record);
}

void ApiCall::SendError(const ApiError& error) const {
  EndFetchUse();
  HttpHeaders headers;
  if (error.status == 429 || error.status == 503) headers.Add("Retry-After", "1");
  if (error.status == 401) headers.Add("WWW-Authenticate", "Bearer");
  if (error.code == "context_length_exceeded") headers.Add(kTooLongField, "1");
  exchange->Reply(error.status, "application/json", ProtocolOf(request()).error_body(error),
                  headers);
}

RequestRecord ApiCall::RecordOf(int status) const {
  RequestRecord record = BeginRecord(request(), status);
  record.key = key_name;
  return record;
}

void ApiCall::Record(const RequestRecord& record, const TokenCounts& charge) const {
  service.metrics().CountReply(route.path, record.status);
  if (route.has(ApiRoute::kNotLogged)) return;
  const RequestSummary summary = record.generation ? record.generation->summary : RequestSummary();
  if (record.status != kHandedOver) {  // The server that ends an answer counts all of it.
    const TokenCounts usage = {summary.prompt_tokens, summary.cached_tokens,
                               summary.generated_tokens};
    const TokenCounts tokens =
        record.resumed_tokens > 0 ? charge.After(record.resumed_tokens) : usage;
    service.metrics().keys().Add(key_name, record.status, tokens);
    if (record.generation.has_value() && CountsInSavings(*this, record.status, *record.generation))
      service.CountSavings(EndedRequestOf(*this, record.status, *record.generation, usage));
  }
  // A parent's own questions have no id. It logs the request for which it asks them.
  const bool is_parents =
      !service.options().parent_pass.empty() && request().headers.Find("X-Request-Id") == nullptr;
  if (!is_parents || !service.options().log_short) service.Log(record);
}

}  // namespace kvasir
