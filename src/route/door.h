// RouteDoor: the front door of several engines. It has the router's table of routes, checks the keys
// of clients, and answers the routes that are about the router itself.
//
// All other requests go to the engines (route/relay.h, route/clears.h). What the router knows of
// their caches (route/chooser.h) may be lost at any time: that costs cache hits, never a request.
// Thread: the server's only worker, unless noted otherwise.
#ifndef KVASIR_ROUTE_DOOR_H_
#define KVASIR_ROUTE_DOOR_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "door/api_keys.h"
#include "http/server.h"
#include "route/clears.h"
#include "route/engine_address.h"
#include "route/fleet.h"
#include "route/health.h"
#include "route/load_watch.h"
#include "route/model_lists.h"
#include "route/relay.h"
#include "route/request_book.h"

namespace kvasir {

struct RecordNumbers;

class RouteDoor {
 public:
  struct Options : Fleet::Options, RequestBook::Options {
    TimeUs first_token_limit_us = 0;  // 429 if every engine would need longer; 0: no limit.
    std::string version;
    // With models, the engines are children of this process, and the page is that of a server.
    ModelHost::Options host;
    // A parent answers some requests without a child. For the others it calls `relay`.
    std::function<void(const std::shared_ptr<HttpExchange>&, RoutedRequest&,
                       const std::function<void()>& relay)>
        before_relay;
    // A parent may look for new models first. Then it calls `go_on`.
    std::function<void(const HttpRequest&, const std::function<void()>& go_on)> before_list;
    // A parent's stored responses, for /health and the metrics.
    std::function<RecordNumbers()> responses;
    bool page = true;
    bool greets_as_ollama = false;  // GET / does, unless the client accepts HTML.
  };
  // `clock` must outlive it.
  RouteDoor(const Options& options, const Clock& clock);

  // The table for the HTTP server; handlers refer to this object.
  std::vector<HttpRoute> Routes();

  // Must be called between HttpServer::Create and HttpServer::Start.
  void Attach(HttpServer& server) {
    server_ = &server;
    fleet_.Attach(server);
  }
  // For HttpServer::Options::on_rejection.
  void NoteRejection(const HttpRejection& rejection) { book_.AddRejection(rejection); }
  const ApiKeys& keys() const { return keys_; }
  AbandonedAnswers& abandoned() { return relays_.abandoned(); }
  ModelHost& host() { return *host_; }  // REQUIRES: there are models.

  // The rest may be called on any thread, until the server is stopped.

  // Replaces the list of engines. Engines that are no longer in it complete their requests.
  void SetEngines(std::vector<EngineAddress> engines);
  // As ApiKeys::Replace.
  void SetKeys(const std::vector<KeyEntry>& keys, const std::string& file_problem);
  // Calls `done` on the server's worker with all metrics.
  void ReadMetrics(std::function<void(std::string text)> done);
  // Checks engines and times. To be called several times a second.
  void OnTime();
  // These three are for ModelHost.
  void SignalChildren(int number);
  void StopChildren();
  bool has_children() const { return host_ != nullptr && !host_->has_stopped(); }
  // A parent hands its answers over, and must listen as long as a router may bring one back.
  void BeginDrain();
  bool must_listen() const { return must_listen_.load(); }
  // Ends all requests with an error.
  void CutRequests();
  // Ends all calls to engines, so that the server can stop.
  void Close();

 private:
  using Exchange = std::shared_ptr<HttpExchange>;
  struct Route;

  void Receive(const Route& route, const Exchange& exchange);
  void Dispatch(const Route& route, const Exchange& exchange);
  std::optional<ApiError> RefusalOf(const Route& route, const HttpRequest& request, bool has_key,
                                    bool may_route) const;
  // Sets the tenant to the key whose data goes. True if the request goes on to the parent; otherwise
  // it is refused, or the router has begun to clear.
  bool BeginClear(const Exchange& exchange, RoutedRequest* routed);
  // The entries of GET /v1/models that the request's client may see.
  void CollectModels(const HttpRequest& request, bool with_other_names,
                     const PromptLists::OnEntries& done);
  bool IsAdmin(const HttpRequest& request) const;
  void HandleModels(const Exchange& exchange);
  void HandleModel(const Exchange& exchange);
  void HandleOllamaModels(const Exchange& exchange);
  // False if the request is not one that only unloads a parent's model.
  bool UnloadIfAsked(HttpExchange& exchange, const RoutedRequest& routed);
  void HandleServers(const Exchange& exchange);
  void HandleRequests(const Exchange& exchange);
  void HandleHealth(const Exchange& exchange);
  void HandleReady(const Exchange& exchange);
  void HandleVersion(const Exchange& exchange);
  void HandleMetrics(const Exchange& exchange);
  void HandlePage(const Exchange& exchange);
  void CollectMetrics(const std::optional<std::string>& only_key, const PromptAccess& access,
                      const std::function<void(std::string text)>& done);
  std::string MetricsText(const std::optional<std::string>& only_key);
  uint32_t WorkingEngineCount() const;

  ApiKeys keys_;
  const std::function<RecordNumbers()> responses_;
  RequestBook book_;
  const std::string version_;
  const HttpServer* server_ = nullptr;
  Fleet fleet_;
  ModelLists lists_;
  PromptLists prompts_{fleet_, lists_};
  const bool page_;
  const bool greets_as_ollama_;
  const std::unique_ptr<ModelHost> host_;  // Null if the engines run by themselves.
  const std::string setup_tag_;            // A parent's.
  bool draining_ = false;
  std::atomic<bool> must_listen_{host_ != nullptr};
  const decltype(Options::before_relay) before_relay_;
  const decltype(Options::before_list) before_list_;
  Clears clears_;
  Relays relays_;
  HealthChecks health_;
  LoadWatch loads_;
};

}  // namespace kvasir

#endif  // KVASIR_ROUTE_DOOR_H_
