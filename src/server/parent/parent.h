// Parent: `kvasir serve A B C`, a router whose servers are its children (route/children/model_host.h).
//
// It owns the catalog of models, the children, and the responses of all models whose settings name no
// other store. Thread: one, which waits for SIGINT and SIGTERM.
#ifndef KVASIR_SERVER_PARENT_PARENT_H_
#define KVASIR_SERVER_PARENT_PARENT_H_

#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "route/door.h"
#include "server/parent/model_watch.h"
#include "server/parent/parent_prompts.h"
#include "server/parent/parent_requests.h"
#include "server/store_opener.h"

namespace kvasir {

class Parent {
 public:
  struct Options {
    // The settings of each model that the operator has named, and its files on this machine.
    std::vector<std::pair<ServerConfig, ModelPath>> named;
    std::vector<NamedPrompt> prompts;
    bool offers_all = false;
    bool is_ollama = false;  // It offers Ollama's models too, and greets as Ollama does.
    decltype(ModelCatalog::Options::configure) configure;  // If it searches.
    bool models_keep_responses = false;  // The settings of some name other stores.
    std::optional<uint32_t> max_running;
    float sleep_idle_s = -1;

    bool searches() const { return offers_all || is_ollama; }
  };

  // `config` has the settings that all models share.
  Parent(const ServerConfig& config, Options options)
      : config_(config), options_(std::move(options)), opener_(config.stores) {}

  // Finds the models, takes the port, and blocks the signals.
  Status Listen(const ClientAccess& access);
  // Begins to serve, and says so.
  void Start();
  // Serves until a signal. Then drains, and stops the children.
  void Run(FileWatch& files);

  RouteDoor& door() { return *door_; }
  const HttpServer& http() const { return *http_; }

 private:
  RouteDoor::Options DoorOptions(const ApiService::Options& api);
  Status OpenCatalog(RouteDoor::Options* door);

  const ServerConfig config_;
  const Options options_;
  StoreOpener opener_;
  SteadyClock clock_;
  std::optional<ModelCatalog> catalog_;
  std::shared_ptr<ResponseShelf> shelf_;
  std::optional<ParentRequests> requests_;
  std::unique_ptr<HttpServer> shelf_server_;
  const std::shared_ptr<NamedPrompts> named_prompts_ =
      std::make_shared<NamedPrompts>(options_.prompts);
  std::optional<RouteDoor> door_;
  std::optional<ParentPrompts> prompts_;
  std::unique_ptr<HttpServer> http_;
  std::optional<ModelWatch> watch_;  // If it searches. Its thread posts to http_.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_PARENT_H_
