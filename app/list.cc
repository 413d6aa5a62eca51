// kvasir list and kvasir rm: show and remove the models and the KV that Kvasir keeps.
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <set>
#include <string>
#include <vector>

#include "base/byte_size.h"
#include "base/control_characters.h"
#include "base/json.h"
#include "catalog/ollama_store.h"
#include "catalog/removal.h"
#include "catalog/resolve.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "io/hub_access.h"
#include "io/terminal.h"
#include "server/model/default_draft.h"
#include "server/model/model_flags.h"
#include "server/model/ollama_model.h"
#include "server/store_flags.h"
#include "store/disk/kv_by_model.h"

namespace kvasir {
namespace {

bool IsOllamas(const LocalModel& model) { return model.kind == LocalModel::Kind::kOllama; }

std::vector<std::string> MarksOf(const LocalModel& model) {
  const std::string moved = "moved to " + model.input;
  const std::pair<bool, std::string_view> all[] = {
      {model.kind == LocalModel::Kind::kOriginal && !model.lacks_weights, "original"},
      {model.lacks_weights, "settings only"},
      {IsOllamas(model), "Ollama"},
      {!model.is_finished, "unfinished"},
      {model.is_superseded, "superseded"},
      {model.is_kept && !model.lacks_source, "kept"},
      {model.has_failed, "computes NaN"},
      {model.is_of_other_commit, "other revision"},
      {model.is_shared, "shared"},
      {model.is_outdated, "source changed"},
      {model.lacks_source, "source gone"},
      {model.is_renamed, moved},
      {model.kind == LocalModel::Kind::kCopy && model.source == model.place, "source unknown"},
      {model.is_removable, "can be deleted"},
      {!model.problem.ok(), MessageOf(model.problem)}};
  std::vector<std::string> marks;
  for (const auto& [applies, mark] : all) {
    if (applies) marks.emplace_back(mark);
  }
  return marks;
}

// What both commands work on.
struct KeptFiles {
  std::string models_dir;
  std::string kv_disk = "auto";

  std::vector<LocalModel> models;
  std::string kv_directory;
  std::map<std::string, KvOfModel> kv;

  void Register(Options& options) {
    AddModelsDir(options, &models_dir);
    options.Add("--kv-disk", &kv_disk, "Where KV is saved, as for `kvasir serve`")
        .Type("auto[,SIZE]|off|DIR[,SIZE]")
        .ShowDefault();
  }

  Status Read() {
    KV_ASSIGN_OR_RETURN(const HubAccess hub, HubAccess::FromEnvironment());
    models = ScanCatalog({ModelsFolder(models_dir), hub.cache, OllamaStores()});
    if (const std::optional<LocalModel> draft = ListedDefaultDraft(models_dir))
      models.insert(std::ranges::find_if(models, IsOllamas), *draft);
    KV_ASSIGN_OR_RETURN(const DiskStore::Options disk, ParseKvDisk(kv_disk));
    kv_directory = disk.directory;
    if (kv_directory.empty()) return OkStatus();
    for (const auto& [name, own] : ListKvByModel(kv_directory)) {
      KvOfModel& listed = kv[name == kUnknownModel ? name : ListedNameOf(name, models)];
      listed.bytes += own.bytes;
      listed.blocks.insert(listed.blocks.end(), own.blocks.begin(), own.blocks.end());
    }
    return OkStatus();
  }

  // Only the default directory may be missing, because no KV was saved yet.
  Status CheckKvIsListed() const {
    std::error_code ignored;
    const bool is_unused = kv_directory == DefaultKvDirectory() &&
                           std::filesystem::symlink_status(kv_directory, ignored).type() ==
                               std::filesystem::file_type::not_found;
    return kv_directory.empty() || is_unused ? OkStatus() : CheckKvIsListable(kv_directory);
  }

  uint64_t TotalBytes() const {
    uint64_t bytes = 0;
    std::set<std::string> shared;
    for (const LocalModel& model : models) {
      if (!IsOllamas(model) && (!model.is_shared || shared.insert(model.place).second))
        bytes += model.bytes;
    }
    for (const auto& [name, own] : kv) bytes += own.bytes;
    return bytes;
  }
};

class ListCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"list"}; }
  std::string description() const override {
    return "Show the models and the KV that Kvasir keeps on the disk";
  }

  void Register(Options& options) override {
    kept_.Register(options);
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(kept_.Read());
    WarnOfUnreadStores();
    for (LocalModel& model : kept_.models) {
      if (!IsOllamas(model)) continue;
      const StatusOr<LocalModel> servable = ServableOllamaModel(model, kept_.models_dir);
      if (servable.ok()) model = *servable;
      const Status problem = servable.ok() ? CheckOllamaModelChats(model) : servable.status();
      model.problem = WithPrefix(problem, "cannot be served");
    }
    json_ ? PrintJson() : PrintTable();
    return kExitOk;
  }

 private:
  void PrintJson() const {
    Json models = Json::array(), ollama = Json::array();
    for (const LocalModel& model : kept_.models) {
      const bool is_original = model.kind == LocalModel::Kind::kOriginal;
      (IsOllamas(model) ? ollama : models)
          .push_back({{"name", is_original ? model.short_name : model.name},
                      {"bytes", model.bytes},
                      {"place", model.place},
                      {"finished", model.is_finished},
                      {"source", model.source},
                      {"type", model.type},
                      {"version", model.version},
                      {"marks", MarksOf(model)}});
    }
    Json kv = Json::array();
    for (const auto& [name, own] : kept_.kv)
      kv.push_back({{"name", name}, {"bytes", own.bytes}, {"place", kept_.kv_directory}});
    PrintOut("{}\n", DumpJson({{"models", models},
                               {"ollama", ollama},
                               {"kv", kv},
                               {"total_bytes", kept_.TotalBytes()}}));
  }

  void PrintTable() const {
    if (kept_.models.empty()) PrintError("no models yet; `kvasir pull OWNER/REPO` downloads one\n");
    if (kept_.models.empty() && kept_.TotalBytes() == 0) return;
    TableRows rows;
    const auto add = [&rows](const std::string& name, uint64_t bytes, const std::string& rest) {
      rows.push_back({name, fmt::format("{:>9}{}", ShownBytes(bytes), rest)});
    };
    // On a terminal, the long paths of Kvasir's own files would only wrap.
    const bool shows_own_paths = !IsTerminal(STDOUT_FILENO);
    for (const LocalModel& model : kept_.models) {
      const bool is_own = !IsOllamas(model) && model.kind != LocalModel::Kind::kForeign;
      std::string rest = shows_own_paths || !is_own ? "  " + model.place : "";
      for (const std::string& mark : MarksOf(model)) rest += fmt::format(" ({})", mark);
      add(model.name, model.bytes, rest);
    }
    for (const auto& [name, own] : kept_.kv)
      add(name, own.bytes, fmt::format("  {} (KV)", kept_.kv_directory));
    add("total", kept_.TotalBytes(), "");
    PrintColumns(rows);
  }

  KeptFiles kept_;
  bool json_ = false;
};

class RemoveCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"rm"}; }
  std::string description() const override { return "Remove models, or their KV"; }
  std::string surplus_usage() const override { return " [NAME...]"; }

  void Register(Options& options) override {
    options.Add("NAME", &first_name_, "As `kvasir list` shows it; without :TYPE, all types")
        .Type("NAME")
        .Required()
        .CommandLineOnly();
    options.AddFlag("--kv", &removes_kv_, "Remove the models' saved KV, and keep the models")
        .CommandLineOnly();
    kept_.Register(options);
  }

  Status TakeSurplus(const std::vector<std::string>& words) override {
    names_ = words;
    return OkStatus();
  }

  StatusOr<int> Run() override {
    names_.insert(names_.begin(), first_name_);
    KV_RETURN_IF_ERROR(kept_.Read());
    if (removes_kv_) KV_RETURN_IF_ERROR(kept_.CheckKvIsListed());
    NameKv();
    for (const std::string& name : names_) KV_RETURN_IF_ERROR(Choose(name));
    KV_RETURN_IF_ERROR(RemoveModels());
    for (const std::string& name : chosen_kv_) KV_RETURN_IF_ERROR(HandleKv(name, kept_.kv[name]));
    if (removes_kv_ && chosen_kv_.empty()) PrintOut("no KV is saved under that name\n");
    if (removes_kv_) {
      PrintOut(
          "a running server keeps the KV in its memory, and may save it again; POST /v1/kv/clear "
          "erases that too\n");
    }
    return kExitOk;
  }

 private:
  // KV has the name of its model. A path may also be given by its last part.
  void NameKv() {
    for (const auto& [name, kv] : kept_.kv) {
      const std::string last = std::filesystem::path(name).filename();
      LocalModel& entry = kv_names_.emplace_back();
      entry.name = name;
      entry.source = name.substr(0, name.find(':', name.size() - last.size()));
      std::error_code error;
      if (entry.is_local() && !std::filesystem::exists(last, error)) entry.short_name = last;
      // A repository's name without a type means all its revisions.
      if (const size_t at = entry.source.find('@', entry.source.find('/'));
          !entry.is_local() && at != std::string::npos) {
        entry.short_name = entry.source.substr(0, at) + name.substr(entry.source.size());
        entry.source.resize(at);
        entry.owns_short_name = false;
      }
      const auto model = std::ranges::find(kept_.models, name, &LocalModel::name);
      if (model != kept_.models.end()) entry.aliases = model->aliases;
    }
  }

  // A mistake in any name removes nothing.
  Status Choose(const std::string& name) {
    const auto models = Resolve(name, kept_.models, Naming::kAllParts);
    const auto kv = Resolve(name, kv_names_, Naming::kAllParts);
    KV_RETURN_IF_ERROR(removes_kv_ ? kv.status() : models.status());
    const bool has_kv = kv.ok() && !kv->empty(), has_model = !models.ok() || !models->empty();
    if (has_kv) {
      for (const LocalModel* entry : *kv) chosen_kv_.insert(entry->name);
    }
    if (removes_kv_ && (has_kv || has_model)) return OkStatus();
    if (has_model && IsOllamas(*models->front())) {
      return InvalidArgument(
          "{}: it is one of Ollama's models, which Kvasir never changes; stop a Kvasir that has "
          "Ollama's port, start Ollama, and run `ollama rm {}`",
          name, models->front()->short_name);
    }
    if (has_model) {
      chosen_.insert(models->begin(), models->end());
      return OkStatus();
    }
    if (has_kv)
      return NotFound("{}: Kvasir keeps only its KV; `kvasir rm --kv` removes that", name);
    std::vector<std::string> known;
    for (const LocalModel& model : kept_.models) {
      known.push_back(model.name);
      // A repository's name removes all its types, which is too much if one was named.
      if (!model.is_local() && !IsOllamas(model) && name.find(':') == std::string::npos)
        known.push_back(model.source);
    }
    for (const LocalModel& entry : kv_names_) {
      if (removes_kv_) known.push_back(entry.name);
    }
    return NotFound("{}: Kvasir has {}; `kvasir list` shows the names{}", name,
                    removes_kv_ ? "no KV of it" : "not downloaded or quantized it",
                    SuggestModelName(name, known));
  }

  Status RemoveModels() const {
    for (const LocalModel* model : chosen_) {
      bool stays = false;
      for (const LocalModel& other : kept_.models) {
        if (other.kind != LocalModel::Kind::kCopy || chosen_.contains(&other)) continue;
        stays |= other.place == model->place;
        if (model->downloads.empty() || !DetachCopy(other.place, *model)) continue;
        PrintError(
            "warning: {} now lacks the vision encoder or MTP head of {}; `kvasir pull` "
            "restores that\n",
            other.name, model->name);
      }
      KV_RETURN_IF_ERROR(RemoveModel(*model));
      PrintOut("removed {} ({})\n", WithEscapedControls(model->name),
               stays ? "its file stays for another source" : ShownBytes(model->bytes));
    }
    return OkStatus();
  }

  Status HandleKv(const std::string& model, const KvOfModel& kv) const {
    const std::string shown = WithEscapedControls(model);
    if (!removes_kv_) {
      PrintOut("{} of its KV remain; `kvasir rm --kv {}{}` frees them\n", ShownBytes(kv.bytes),
               shown, kept_.kv_disk == "auto" ? "" : " --kv-disk " + kept_.kv_directory);
      return OkStatus();
    }
    KV_ASSIGN_OR_RETURN(const uint64_t bytes, RemoveKv(kept_.kv_directory, kv));
    PrintOut("removed the KV of {} ({})\n", shown, ShownBytes(bytes));
    if (bytes == kv.bytes) return OkStatus();
    PrintOut("{} stay for up to 30 days, because they may be stored responses of release 0.3.0\n",
             ShownBytes(kv.bytes - bytes));
    return OkStatus();
  }

  std::string first_name_;
  std::vector<std::string> names_;
  bool removes_kv_ = false;
  KeptFiles kept_;
  std::vector<LocalModel> kv_names_;
  std::set<const LocalModel*> chosen_;  // In the order of kept_.models.
  std::set<std::string> chosen_kv_;
};

}  // namespace

std::unique_ptr<Command> MakeListCommand() { return std::make_unique<ListCommand>(); }
std::unique_ptr<Command> MakeRemoveCommand() { return std::make_unique<RemoveCommand>(); }

}  // namespace kvasir
