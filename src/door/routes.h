// The table of routes: the one place that knows what a path means.
//
// The server answers the routes of this table. The router, which passes on any path, asks the table
// for the protocol in which to write errors of its own. Thread: any.
#ifndef KVASIR_DOOR_ROUTES_H_
#define KVASIR_DOOR_ROUTES_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "http/server.h"
#include "protocol/protocol.h"

namespace kvasir {

// What a route does. api/dispatch.cc has a handler for each.
enum class ApiEndpoint : uint8_t {
  kChat,
  kResponse,
  kResponseTokens,
  kGetResponse,
  kDeleteResponse,
  kUnservedResponsePath,
  kCountTokens,
  kDecision,
  kCompletion,
  kInfill,
  kEmbeddings,
  kInfo,
  kClassify,
  kRerank,
  kModels,
  kModel,
  kDocuments,
  kAdapters,
  kTokenize,
  kTokenizerInfo,
  kDetokenize,
  kApplyTemplate,
  kMetrics,
  kRequests,
  kKvList,
  kKvLosses,
  kKvFind,
  kKvPin,
  kKvUnpin,
  kKvClear,
  kHealth,
  kReady,
  kVersion,
  kOllamaPrompt,
  kOllamaModels,
  kPage
};

struct ApiRoute {
  // A route without traits needs a key and the loaded model, and its requests are logged.
  enum Trait : uint8_t {
    kNoKey = 1,
    kWhileLoading = 2,  // The handler also runs before the model is loaded.
    kNotLogged = 4,     // Called every few seconds; lines about it would hide the other requests.
    kPage = 8,          // Exists only if the page is switched on.
    kImages = 16,       // The body may be larger by its images. MakePrompt checks the rest.
    kEncoders = 32,     // A text encoder serves it too, as it does those with the first two traits.
  };

  const char* method;
  const char* path;  // As HttpRoute::path. Also the label in metrics.
  ApiEndpoint endpoint;
  const Protocol* protocol;
  uint8_t traits = 0;

  bool has(Trait trait) const { return (traits & trait) != 0; }
};

std::span<const ApiRoute> ApiRoutes();

// The protocol of the longest route with which `path` begins. So paths that only other servers have,
// such as /v1/messages/batches, have a protocol too.
const Protocol& ProtocolOf(std::string_view path);
// The same, but for the list of models, which two protocols share, the client's headers decide.
const Protocol& ProtocolOf(const HttpRequest& request);

ApiError Forbidden(std::string_view message);

// 421 if the request is meant for a server with another setup tag. 403 if it names a client or
// continues an answer, and its key may not.
std::optional<ApiError> CheckRouterFields(const HttpRequest& request, std::string_view setup_tag,
                                          bool may_route);

// The refusal of HttpExchange::Hold as an error of the API.
ApiError ErrorOfHold(const HttpError& refusal);

// For HttpServer::Options::error_body.
std::optional<std::string> FormatRejection(std::string_view path, const HttpError& rejection);

}  // namespace kvasir

#endif  // KVASIR_DOOR_ROUTES_H_
