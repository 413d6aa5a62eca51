// RequestBook: logs and counts each request to the router when it ends, and keeps keys within their limits.
// Thread: the HTTP server's only worker. Requests may outlive the book.
#ifndef KVASIR_ROUTE_REQUEST_BOOK_H_
#define KVASIR_ROUTE_REQUEST_BOOK_H_

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/prometheus_text.h"
#include "door/api_keys.h"
#include "door/key_counts.h"
#include "door/key_meter.h"
#include "http/server.h"
#include "protocol/error.h"
#include "wire/body_fields.h"
#include "wire/reply_reader.h"

namespace kvasir {

// What becomes of one request. The relay adds to it as the request goes on.
struct RoutedRequest {
  std::string key_name;         // Empty: the router checks no keys, or this one is wrong.
  std::string key_group;        // That of its key in the router's key file, or empty.
  uint32_t tenant = 0;          // The number of its key; 0 without one.
  bool is_below_share = false;  // Other keys have more requests running.
  std::string server;           // The one that was tried last.
  uint32_t attempts = 0;
  uint64_t prompt_bytes = 0;  // For an estimate, if the server does not tell the tokens.
  TokenCounts tokens;
  uint64_t resumed_tokens =
      0;  // The part of tokens.generated that abandoned attempts have decoded.
  TimeUs first_token_at = kNever;  // On the steady clock.
  std::optional<ApiError> error;   // The router's own, also if a stream has begun with 200.
  KeyUse use;
  // These tell the server the key's limit on priority, and tell a child whose key it is.
  HttpHeaders added_headers;

  // At a parent.
  bool is_from_router = false;
  std::optional<BodyFields> fields;  // nullopt also if bookmarks precede the body.
  uint64_t client = 0;               // As for FairShare.
  PromptAccess prompt_access;
  std::optional<TimeUs> keep_us;         // How long its model is to stay loaded afterwards.
  std::shared_ptr<KeyMeter> load_meter;  // Set if the limits apply only to loading a model.

  void Expect(uint64_t bytes, uint64_t answer_tokens);
  // Reports may be partial, and each is about the whole request.
  void Note(const RouteUsage& usage);
  void NoteToken() { first_token_at = std::min(first_token_at, SteadyClock().Now()); }
};

class RequestBook {
 public:
  struct Options {
    std::function<void(const std::string& line)> log_request;  // May be empty.
    bool log_json = false;
    bool log_short = false;          // The log has FormatShortRecord's lines, for a terminal.
    bool servers_share_log = false;  // They are children, whose lines have the token counts.
  };
  explicit RequestBook(Options options);

  // Follows a request to its end. `route` is its path in the router's table, and outlives it. With a
  // `meter`, the request counts towards its key's limits, and has an error if these refuse it.
  std::shared_ptr<RoutedRequest> Open(HttpExchange& exchange, std::string_view route,
                                      std::string key_name, std::shared_ptr<KeyMeter> meter);
  // For a request that the HTTP server has answered itself.
  void AddRejection(const HttpRejection& rejection);

  // `key_names` and `only_key` are for KeyCounts::AppendTo.
  void AppendMetrics(std::span<const std::string> key_names,
                     const std::optional<std::string>& only_key, bool is_server,
                     PrometheusText* out) const;

 private:
  struct Totals;
  const std::shared_ptr<Totals> totals_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_REQUEST_BOOK_H_
