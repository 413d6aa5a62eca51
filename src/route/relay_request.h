// RelayRequest: a client's request as the relay has read it, and as each engine is to get it.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_ROUTE_RELAY_REQUEST_H_
#define KVASIR_ROUTE_RELAY_REQUEST_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "route/fleet.h"
#include "route/request_book.h"
#include "route/told_client.h"
#include "wire/body_fields.h"
#include "wire/reply_origin.h"

namespace kvasir {

// How the requests of a route differ from the usual ones, which have model, prompt and salt in their
// body. The table of routes combines these bits.
using RelayRule = uint8_t;
inline constexpr RelayRule kNoPrompt = 1;         // No engine computes the text in the body.
inline constexpr RelayRule kSaltInQuery = 2;      // As for GET /v1/kv.
inline constexpr RelayRule kModelInPath = 4;      // The route's {id} is a model.
inline constexpr RelayRule kResponseInPath = 8;   // It begins with the id of a stored response.
inline constexpr RelayRule kStoresResponse = 16;  // Later requests may name the id in the reply.
inline constexpr RelayRule kOnOneEngine = 32;     // After 404 the other engines are tried.
inline constexpr RelayRule kFirstEngine = 64;     // All pages of a list come from one engine.
inline constexpr RelayRule kOnlyLooks = 128;      // The prompt is looked up, and not computed.

// Whether the header stays on its side of the router.
bool IsOfConnection(std::string_view name);

// How one engine gets a request. It stays valid while that engine drains and its traits are forgotten.
struct RelayTarget {
  uint32_t engine = 0;
  bool is_kvasir = false;
  std::string setup_tag = {};  // The setup for which the mark was decided.
  std::string mark = {};       // Empty: the body goes unchanged.
  ToldClient client = {};
};

struct RelayRequest {
  // Reads `body` into the other members.
  void Read(const Fleet& fleet);
  // Makes it look for the engine that has its last referenced item, if it has one.
  void SeekItem();
  // A request that needs a mark and cannot carry it is refused.
  std::optional<ApiError> Aim(Fleet& fleet, uint32_t engine, RelayTarget* target) const;
  HttpClientRequest For(Fleet& fleet, const RelayTarget& target, std::string_view bookmarks) const;

  bool Has(RelayRule bits) const { return (rule & bits) != 0; }
  // Whether it has a prompt that any engine of its model could compute.
  bool is_inference() const { return routed->prompt_bytes > 0 && response_id.empty(); }

  const HttpRequest& http;
  const RelayRule rule;
  const std::shared_ptr<RoutedRequest> routed;
  std::string body;        // Freed when it cannot be sent again.
  std::string begun = {};  // The bookmarks that a router has sent to a parent.
  std::string client_key = std::string(ShownKey(http));
  std::optional<BodyFields> fields = {};
  RouteRequest route = {};
  std::string model = {};
  std::string weights = {};      // For kWeightsField; empty: any may answer.
  std::string response_id = {};  // A stored response that it refers to.
  bool needs_item = false;       // It refers only to an item of that response, and may do without.
  bool generates = false;
  std::optional<uint64_t> retry_age_us = {};  // For kRetryField, until an engine has decided on it.
  std::optional<ReplyOrigin> origin = {};     // For a stream that generates.
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_RELAY_REQUEST_H_
