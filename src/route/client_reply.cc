#include "route/client_reply.h"

#include <utility>

#include "protocol/ollama/ollama.h"
#include "route/error_reply.h"
#include "route/relay_request.h"

namespace kvasir {
namespace {

// Server-sent comments say only that the server is alive.
bool IsComment(std::string_view piece) {
  return piece.starts_with(':') && piece.find("\ndata:") == std::string_view::npos &&
         piece.find("\nevent:") == std::string_view::npos;
}

HttpHeaders HeadersOf(const HttpResponse& head, const RoutedRequest& routed) {
  HttpHeaders headers;
  for (const auto& [name, value] : head.headers) {
    // A router that checks the keys gives this mark itself.
    if (!routed.key_name.empty() && EqualsIgnoreCase(name, kChatsField)) continue;
    if (!IsOfConnection(name) && !IsDecidedByServer(name)) headers.Add(name, value);
  }
  return headers;
}

}  // namespace

std::string_view ContentTypeOf(const HttpResponse& head) {
  const std::string* type = head.headers.Find("Content-Type");
  return type != nullptr ? std::string_view(*type) : std::string_view();
}

void ClientReply::Open(const HttpResponse& head) {
  if (is_open()) return;
  has_begun_ = is_framed_ = routed_.is_from_router && head.headers.Find(kAnswersField) != nullptr;
  is_whole_ = ContentTypeOf(head) == kWholeFramesType;
  exchange_.StartStream(head.status, ContentTypeOf(head), HeadersOf(head, routed_));
}

void ClientReply::Write(std::string_view data, int status, std::string_view bookmarks) {
  if (data.empty() && bookmarks.empty() && status == kMoreFrames) return;
  has_begun_ = has_begun_ || !IsComment(data);
  if (idle_.has_value()) {
    if (std::string events = idle_->Splice(data); !events.empty())
      exchange_.Write(std::move(events));
    return;
  }
  exchange_.Write(is_framed_ ? FormatFrame(status, bookmarks, data, routed_.tokens)
                             : std::string(data));
}

void ClientReply::WriteEmptyEvent(std::string_view model, const ReplyOrigin& origin) {
  const HttpRequest& request = exchange_.request();
  // Other engines choose their own ids.
  const std::string_view id = reader_.id();
  const bool has_other_id = !id.empty() && !IsOllama(ProtocolOf(request.path)) &&
                            !id.ends_with(fmt::format("{:016x}", origin.random));
  if (has_other_id || !TakesEmptyEvents(request)) return;
  if (!idle_.has_value())
    idle_.emplace(request.path, model, origin, has_begun_ ? reader_.event_count() : 0);
  std::string events = idle_->NextEvents();
  ReplyReader own;
  own.Read(events);
  idle_id_ = own.id();
  exchange_.Write(std::move(events));
}

void ClientReply::KeepAlive(const HttpResponse& head) {
  if (is_framed_) return exchange_.Write(FormatFrame(kMoreFrames, "", "", routed_.tokens));
  exchange_.KeepAlive(HeadersOf(head, routed_));
}

void ClientReply::Finish(HttpResponse response) {
  if (response.status < 200 || response.status > 599) {
    return Fail(NotAvailable("The server gave an answer that is not valid HTTP"));
  }
  if (is_open()) {
    if (has_begun_ || response.status / 100 == 2) return exchange_.Finish();
    return Fail(ReadError(response.status, response.body));
  }
  (void)exchange_.Hold(0);  // The reply is charged instead.
  exchange_.Reply(response.status, ContentTypeOf(response), std::move(response.body),
                  HeadersOf(response, routed_));
}

void ClientReply::Fail(const ApiError& error) {
  routed_.error = error;
  if (!is_open()) return ReplyRouteError(exchange_, error);
  // Dropping the exchange closes the connection. A router then continues the answer elsewhere, and
  // another client sees that a part is missing.
  if (is_framed_ ? error.status == 503 : has_begun_ && !reader_.is_between_events()) return;
  const Protocol& protocol = ProtocolOf(exchange_.request().path);
  std::string events = protocol.error_events(error, reader_.event_count());
  if (protocol.lost_reply_events != nullptr) {
    events += protocol.lost_reply_events(error, reader_.event_count() + 1,
                                         idle_.has_value() ? idle_id_ : reader_.id());
  }
  Write(is_whole_ ? protocol.error_body(error) : events, error.status);
  exchange_.Finish();
}

}  // namespace kvasir
