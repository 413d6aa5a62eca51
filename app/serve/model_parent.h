// `kvasir serve A B C`: a router whose servers are its children (route/children/model_host.h).
#ifndef KVASIR_APP_SERVE_MODEL_PARENT_H_
#define KVASIR_APP_SERVE_MODEL_PARENT_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "api/service.h"
#include "base/status.h"
#include "cli/file_watch.h"
#include "cli/key_flags.h"
#include "cli/metrics_port.h"
#include "cli/options.h"
#include "http/server.h"
#include "serve/parent_link.h"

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

  void Register(Options& options);
  bool offers_all() const { return all_; }
  bool is_wanted() const { return all_ || sleep_idle_s_ > 0; }

  // With --all, adds the models of `kvasir list` that are not in `models` yet.
  Status AddKeptModels(const std::string& models_dir, std::vector<ParentLink>* models) const;
  // Serves until a signal. `models` have their arguments, models and names.
  Status Run(Door door, std::vector<ParentLink> models, FileWatch& files) const;

 private:
  bool all_ = false;
  std::optional<uint32_t> max_running_;
  float sleep_idle_s_ = -1;
};

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_MODEL_PARENT_H_
