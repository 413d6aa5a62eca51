#include "route/request_book.h"

#include <map>
#include <utility>

#include "door/metrics.h"
#include "door/request_log.h"
#include "door/routes.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

constexpr uint64_t kUsualTokenBytes = 4;

// The route that a server has for this request; nullptr if it has none.
const ApiRoute* ServerRouteOf(const HttpRequest& request) {
  for (const ApiRoute& route : ApiRoutes()) {
    if (request.path == route.path) return &route;
  }
  return nullptr;
}

}  // namespace

void RoutedRequest::Expect(uint64_t bytes, uint64_t answer_tokens) {
  prompt_bytes = bytes;
  use.Reserve({bytes / kUsualTokenBytes, 0, answer_tokens});
}

void RoutedRequest::Note(const RouteUsage& usage) {
  tokens.prompt = std::max(tokens.prompt, usage.prompt_tokens);
  tokens.cached = std::max(tokens.cached, usage.cached_tokens.value_or(0));
  tokens.generated = std::max(tokens.generated, usage.answer_tokens);
  TokenCounts expected = tokens;
  if (tokens.prompt == 0) expected.prompt = prompt_bytes / kUsualTokenBytes;
  use.Reserve(expected.After(resumed_tokens));
}

struct RequestBook::Totals {
  Options options;
  std::map<std::pair<std::string_view, int>, uint64_t> replies;  // By route and status.
  Histogram first_token;
  Histogram duration;
  KeyCounts keys;
  std::map<std::string, uint64_t> running;  // By the key's name; never 0.
  uint64_t running_count = 0;

  void Log(const RequestRecord& record) const {
    if (!options.log_request) return;
    options.log_request(options.log_short ? FormatShortRecord(record)
                                          : FormatRecord(record, options.log_json));
  }

  void End(const HttpExchange& exchange, std::string_view route, RoutedRequest& routed) {
    const HttpRequest& request = exchange.request();
    RequestRecord record = BeginRecord(request, exchange.status());
    if (routed.error.has_value()) {
      record.status = routed.error->status;
      record.error = routed.error->message;
    } else if (!exchange.complete()) {
      record.status = kClientLeftStatus;
      record.error = kClientLeftMessage;
    }
    record.key = routed.key_name;
    record.resumed_tokens = routed.resumed_tokens;
    if (routed.attempts > 0) record.relay = {routed.server, routed.attempts, routed.tokens};
    routed.tokens = routed.tokens.After(routed.resumed_tokens);  // The key has paid for the rest.
    if (routed.prompt_bytes > 0 && routed.first_token_at != kNever && exchange.status() == 200) {
      first_token.Observe(static_cast<double>(routed.first_token_at - request.received_us) * 1e-6);
      duration.Observe(record.total_ms * 1e-3);
    }
    const ApiRoute* known = ServerRouteOf(request);
    ++replies[{known != nullptr ? known->path : route, record.status}];
    const bool is_of_page = route == "/page/{id}" || route == "/servers";  // An open page polls.
    if (known != nullptr ? known->has(ApiRoute::kNotLogged) : is_of_page) return;
    if (record.status != kHandedOver) keys.Add(routed.key_name, record.status, routed.tokens);
    if (options.log_short && options.servers_share_log) {
      if (record.relay.has_value() && !routed.error.has_value()) return;
      record.relay.reset();
    }
    // Otherwise, sums over the log would count every token twice.
    if (options.servers_share_log && record.relay.has_value()) record.relay->tokens.reset();
    Log(record);
  }
};

RequestBook::RequestBook(Options options) : totals_(std::make_shared<Totals>()) {
  totals_->options = std::move(options);
}

std::shared_ptr<RoutedRequest> RequestBook::Open(HttpExchange& exchange, std::string_view route,
                                                 std::string key_name,
                                                 std::shared_ptr<KeyMeter> meter) {
  auto routed = std::make_shared<RoutedRequest>();
  routed->key_name = std::move(key_name);
  const bool metered = meter != nullptr;
  if (metered) {
    const uint64_t own_count = totals_->running[routed->key_name]++;
    routed->is_below_share = own_count * totals_->running.size() < totals_->running_count++;
  }
  routed->error = routed->use.Begin(std::move(meter), {}, &exchange.reply_headers());
  exchange.OnEnd([totals = totals_, route, routed, metered](const HttpExchange& ended) {
    // A client that leaves or times out has used the server too.
    const bool worked = ended.status() == 200 ||
                        ((ended.status() == 0 || ended.status() == 504) && routed->attempts > 0);
    if (worked && routed->tokens.prompt == 0) {
      routed->tokens.prompt = routed->prompt_bytes / kUsualTokenBytes;
    }
    routed->use.End(routed->tokens.After(routed->resumed_tokens));
    if (metered) {
      --totals->running_count;
      if (--totals->running[routed->key_name] == 0) totals->running.erase(routed->key_name);
    }
    totals->End(ended, route, *routed);
  });
  return routed;
}

void RequestBook::AddRejection(const HttpRejection& rejection) {
  ++totals_->replies[{"none", rejection.status}];
  totals_->Log(RecordOfRejection(rejection));
}

void RequestBook::AppendMetrics(std::span<const std::string> key_names,
                                const std::optional<std::string>& only_key, bool is_server,
                                PrometheusText* out) const {
  out->Begin("kvasir_route_replies_total", MetricType::kCounter, "Replies by route and status");
  for (const auto& [key, count] : totals_->replies) {
    out->Sample(count, {{"route", std::string(key.first)}, {"status", std::to_string(key.second)}});
  }
  totals_->first_token.AppendTo(
      "kvasir_route_first_token_seconds",
      "Time to first token (TTFT), or to the whole reply if it is not streamed", {}, out);
  totals_->duration.AppendTo("kvasir_route_request_seconds", "End-to-end request latency", {}, out);
  totals_->keys.AppendTo("kvasir_route_key", key_names, only_key, out);
  if (is_server) totals_->keys.AppendTo("kvasir_api_key", key_names, only_key, out);
}

}  // namespace kvasir
