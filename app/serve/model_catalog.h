// ModelCatalog: the models that a parent offers. They are named on its command line, or found for --all.
//
// A model keeps its place, its names and its port, also while its files are gone.
// Thread: one at a time. Its methods read files, which may take long.
#ifndef KVASIR_APP_SERVE_MODEL_CATALOG_H_
#define KVASIR_APP_SERVE_MODEL_CATALOG_H_

#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"
#include "hub/local_models.h"
#include "route/children/model_host.h"
#include "serve/parent_link.h"

namespace kvasir {

class ModelCatalog {
 public:
  struct Options {
    // Adds the model's settings to a link that has `typed`, `model` and `names`.
    std::function<Status(ParentLink* link)> configure;
    std::function<ModelPreview(const ParentLink& link, const ModelPath& files)> preview;
    std::function<std::vector<LocalModel>()> search = {};  // Empty without --all.
    std::string pass = {};
    SwapLimits limits = {};
  };
  struct Changes {
    std::vector<std::pair<ParentLink, OfferedModel>> models;  // New and changed ones, in order.
    ModelHost::Aliases aliases;                               // All.
  };

  explicit ModelCatalog(Options options) : options_(std::move(options)) {}

  Status Add(ParentLink link, const ModelPath& files);
  // Searches again, and returns what has changed since the last call. Logs why a file is left out.
  Changes Update();

 private:
  struct Entry {
    ParentLink link;
    ModelPath files;
    OfferedModel offer;
    std::unique_ptr<Descriptor> port;
    std::unique_ptr<Descriptor> held_copy = nullptr;
    bool has_changed = true;
  };
  struct Found {
    std::string stamp;            // Changes when its files do. Empty: they are gone.
    std::optional<size_t> entry;  // nullopt: it was never offered.
    std::string offered_as;       // Empty: it is not offered now.
    bool was_reported = false;
  };

  void Search();
  Status Examine(const LocalModel& model, Found& found);
  void Withdraw(Found& found);
  void UpdateAliases(const std::vector<LocalModel>& models);

  const Options options_;
  std::vector<Entry> entries_;
  std::map<std::string, Found> found_;  // By LocalModel::name.
  ModelHost::Aliases aliases_;
  std::optional<size_t> named_count_;  // The entries before the first search.
};

// For `kvasir serve *.gguf`: leaves out encoders, heads and further parts, unless nothing would be left.
std::vector<std::string> OnlyWholeModels(const std::vector<std::string>& arguments);

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_MODEL_CATALOG_H_
