// `kvasir serve A B C`: a router whose servers are its children (route/children/model_host.h).
#ifndef KVASIR_APP_SERVE_MODEL_PARENT_H_
#define KVASIR_APP_SERVE_MODEL_PARENT_H_

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "api/service.h"
#include "base/status.h"
#include "cli/file_watch.h"
#include "cli/key_flags.h"
#include "cli/metrics_port.h"
#include "cli/options.h"
#include "http/server.h"
#include "route/door.h"
#include "serve/model_catalog.h"

namespace kvasir {

class ModelParent {
 public:
  // The options that the parent shares with a single server.
  struct Door {
    HttpServer::Options http;
    ApiService::Options api;
    const KeyFlags& keys;
    const MetricsPort& metrics_port;
    bool on_gpu = false;
    float drain_timeout_s = 0;
  };
  struct Models {
    std::vector<std::pair<ParentLink, ModelPath>> named;  // For ModelCatalog::Add.
    ModelCatalog::Options catalog;                        // With `configure` and `preview`.
    std::string models_dir;
  };

  void Register(Options& options);
  bool offers_all() const { return all_; }
  bool is_wanted() const { return all_ || sleep_idle_s_ > 0; }

  // Serves until a signal.
  Status Run(Door door, Models models, FileWatch& files) const;

 private:
  RouteDoor::Options OptionsOf(const Door& door) const;

  bool all_ = false;
  std::optional<uint32_t> max_running_;
  float sleep_idle_s_ = -1;
};

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_MODEL_PARENT_H_
