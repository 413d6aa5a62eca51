// ModelCatalog: the models that a parent offers. They are named on its command line, or found for --all.
//
// A model keeps its place and its names, also while its files are gone. Found names that mean the same
// weights with the same settings are one model.
// Thread: one at a time. Its methods read files, which may take long.
#ifndef KVASIR_SERVER_PARENT_MODEL_CATALOG_H_
#define KVASIR_SERVER_PARENT_MODEL_CATALOG_H_

#include <chrono>
#include <cstddef>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"
#include "catalog/catalog.h"
#include "route/children/model_host.h"
#include "server/parent_link.h"

namespace kvasir {

class ModelCatalog {
 public:
  using Date = std::chrono::system_clock::time_point;

  struct Options {
    ParentLink common;  // What all children get. Its `config` is the parent's own.
    // Both are for --all: the models on this machine, and the settings of one of them.
    std::function<std::vector<LocalModel>()> search = {};
    std::function<StatusOr<ServerConfig>(const LocalModel&)> configure = {};
    SwapLimits limits = {};
  };
  struct Changes {
    std::vector<HostedModel> models;   // New and changed ones, in order.
    ModelHost::Aliases aliases;        // All.
    ModelHost::Aliases refusals = {};  // All of Ollama's models that are left out, and why.
  };

  explicit ModelCatalog(Options options) : options_(std::move(options)) {}

  Status Add(const ServerConfig& config, const ModelPath& files);
  // REQUIRES: a model with this first name is offered.
  const ModelPath& FilesOf(const std::string& name) const;
  // Searches again, and returns what has changed since the last call. Logs why a file is left out.
  // The models in `loaded` keep their version until the new files are whole and have stopped changing.
  Changes Update(const std::set<std::string>& loaded = {}, Date now = {});

 private:
  struct Entry {
    ParentLink link;
    ModelPath files;
    HostedModel offer;
    std::weak_ptr<ChildDescriptors> descriptors = {};  // The host owns them.
    std::unique_ptr<Descriptor> held_copy = nullptr;
    bool has_changed = true;
    std::string found_name = {};    // Set if the scan finds a named model's files.
    std::string first_target = {};  // Where its path has led at the start.
    bool has_left_target = false;
  };
  struct Found {
    std::string stamp;    // Changes when its files do. Empty: they are gone.
    std::string version;  // These four describe the files that have this stamp.
    std::string source;
    std::string place;
    Date changed_at;
    std::string broken_stamp;  // Files with this stamp cannot replace the loaded ones.
    std::string meaning;       // The source that the log has named.
    std::optional<ServerConfig> config;
    std::string identity;              // Equal for the names of one model.
    std::optional<size_t> entry;       // Its own. nullopt: it has never had one.
    std::optional<size_t> offered_as;  // The entry that answers for it now.
    bool was_reported = false;
    std::string refusal;
  };

  StatusOr<HostedModel> OfferOf(Entry& entry);
  void DivideMemory();
  void Search(const std::set<std::string>& loaded, Date now);
  void SeparateMovedLinks(const std::vector<LocalModel>& models);
  void WithdrawMissing(const std::vector<LocalModel>& models);
  void Renew(const LocalModel& model, std::string stamp, Found& found);
  Status Examine(LocalModel model, Found& found);
  std::optional<size_t> FindNamed(const LocalModel& model, const std::string& version);
  void Withdraw(Found& found);
  void UpdateAliases(const std::vector<LocalModel>& models);

  const Options options_;
  std::vector<Entry> entries_;
  std::map<std::string, Found> found_;  // By LocalModel::name.
  std::map<std::string, size_t> entry_of_identity_;
  ModelHost::Aliases aliases_;
  std::optional<size_t> named_count_;  // The entries before the first search.
};

// The error for the model `typed`, whose name another one has.
Status DuplicateModelName(const std::string& name, const std::string& typed);

// For `kvasir serve *.gguf`: leaves out encoders, heads and further parts, unless nothing would be left.
std::vector<std::string> OnlyWholeModels(const std::vector<std::string>& arguments);

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_MODEL_CATALOG_H_
