#include "batch/row_sender.h"

#include <chrono>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json_shape.h"
#include "io/text_lines.h"
#include "protocol/error.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

RowAttempt Unanswered(Setback setback, std::string_view reason) {
  return {{.error_code = "no_response", .error_message = std::string(reason)}, setback};
}

RowAttempt AttemptOf(HttpResponse reply) {
  RowAttempt attempt = {{reply.status}};
  if (const std::string* id = reply.headers.Find("X-Request-Id")) attempt.result.request_id = *id;
  if (const std::string* tags = reply.headers.Find(kModelField)) attempt.result.tags = *tags;
  if (const std::string* parts = reply.headers.Find(kOmittedField)) attempt.result.omitted = *parts;
  const std::string* const document = reply.headers.Find(kDocumentField);
  if (reply.status == 200) {
    if (document != nullptr) attempt.result.document = *document;
    // A slow reply gets its status, and spaces, before it can fail.
    std::erase_if(reply.body, [](char c) { return c == '\n' || c == '\r'; });
    const std::string_view body = WithoutBlanks(reply.body);
    if (!body.starts_with('{') || FindJsonError(body).has_value())
      return Unanswered(Setback::kCut, "the reply is not a complete JSON object");
    attempt.result.body = body;
    return attempt;
  }
  const ApiError error = ReadError(reply.status, reply.body);
  attempt.result.error_code = error.code.value_or(error.type);
  attempt.result.error_message = error.message;
  if (reply.status == 429) attempt.setback = Setback::kBusy;
  if (reply.status == 408 || reply.status == 502 || reply.status == 503)
    attempt.setback = Setback::kDeclined;
  if (document != nullptr && *document == kDocumentsAreUnread) attempt.setback = Setback::kUnread;
  attempt.retry_after_s = NumberIn(reply.headers, "Retry-After").value_or(0);
  return attempt;
}

}  // namespace

RowSender::RowSender(const BatchServer& server)
    : server_(server),
      headers_{{"Content-Type", "application/json"}, {kBatchField, "1"}},
      questions_(server.url,
                 {.idle_timeout = std::chrono::minutes(1), .uses_proxy = server.uses_proxy}),
      rows_(server.url, {.idle_timeout = std::chrono::milliseconds::max(),
                         .max_body_bytes = size_t{1} << 30,
                         .uses_proxy = server.uses_proxy}) {
  if (!server.key.empty()) headers_.Add("Authorization", "Bearer " + server.key);
}

StatusOr<Json> RowSender::ListModels(std::string_view counted_model) {
  HttpClientRequest request = {"GET", "", headers_, ""};
  request.headers.Add("Connection", "close");
  request.headers.Add(kRouterField, "0");  // So the list shows the weights.
  StatusOr<HttpResponse> reply;
  std::string query = counted_model.empty() ? "" : "?model=";
  for (const char c : counted_model) query += fmt::format("%{:02X}", static_cast<unsigned char>(c));
  for (const std::string& path : {std::string("/ready"), "/v1/models" + query}) {
    request.target = path;
    reply = questions_.Send(request);
    if (!reply.ok()) return MakeStatus(StatusCode::kUnavailable, MessageOf(reply.status()));
    if (reply->status == 401) return RefusedKey();
    if (reply->status == 502 || reply->status == 503)
      return MakeStatus(StatusCode::kUnavailable, server_.url + " is not ready");
  }
  server_count_ = NumberIn(reply->headers, kServersField);
  return HasSaneShape(reply->body) ? ReadJson(reply->body) : Json();
}

StatusOr<RowAttempt> RowSender::Probe(std::string_view model, std::string_view lora) {
  Json body = {{"content", "a"}, {"model", model}};
  if (!lora.empty() && HasSaneShape(lora)) body["lora"] = ReadJson(lora);
  return Send("/tokenize", DumpJson(body));
}

StatusOr<RowAttempt> RowSender::Send(std::string_view path, const std::string& body) {
  StatusOr<HttpResponse> reply = rows_.Send({"POST", std::string(path), headers_, body});
  if (!reply.ok()) {
    return Unanswered(rows_.has_connected() ? Setback::kCut : Setback::kNoServer,
                      MessageOf(reply.status()));
  }
  if (reply->status == 401) return RefusedKey();
  return AttemptOf(*std::move(reply));
}

void RowSender::Cancel() {
  questions_.Cancel();
  rows_.Cancel();
}

Status RowSender::RefusedKey() const {
  return MakeStatus(StatusCode::kPermissionDenied,
                    "{} {}; give one of its keys with KVASIR_API_KEY or --api-key", server_.url,
                    server_.key.empty() ? "needs a key" : "refuses this key");
}

}  // namespace kvasir
