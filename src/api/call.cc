#include "api/call.h"

#include <utility>

#include "api/body_translation.h"
#include "base/clock.h"

namespace kvasir {

void ApiCall::Reply(std::string body, std::string_view content_type) const {
  const RequestRecord record = RecordOf(200);
  exchange->Reply(200, content_type, std::move(body));
  Record(record);
}

void ApiCall::Fail(const ApiError& given) const {
  const ApiError error = InTermsOf(route.path, given);
  HttpHeaders headers;
  if (error.status == 429 || error.status == 503) headers.Add("Retry-After", "1");
  if (error.status == 401) headers.Add("WWW-Authenticate", "Bearer");
  RequestRecord record = RecordOf(error.status);
  record.error = error.message;
  exchange->Reply(error.status, "application/json", route.protocol->error_body(error), headers);
  Record(record);
}

RequestRecord ApiCall::RecordOf(int status) const {
  RequestRecord record;
  record.request_id = request().request_id;
  record.peer = request().peer;
  record.method = request().method;
  record.path = request().path;
  record.status = status;
  record.total_ms = static_cast<double>(SteadyClock().Now() - request().received_us) / 1000.0;
  return record;
}

void ApiCall::Record(const RequestRecord& record) const {
  service.metrics().CountReply(route.path, record.status);
  if (route.has(ApiRoute::kNotLogged)) return;
  service.options().log(FormatRecord(record, service.options().log_json));
}

}  // namespace kvasir
