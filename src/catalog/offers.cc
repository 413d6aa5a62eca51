#include <algorithm>
#include <filesystem>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <utility>

#include "base/strings.h"
#include "catalog/catalog.h"
#include "catalog/ollama_store.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "model/draft/head_file.h"

namespace kvasir {
namespace {

class LocalSearch {
 public:
  explicit LocalSearch(const CatalogPlaces& places)
      : models_folder_(places.models_folder), hub_cache_(places.hub_cache) {
    for (const Download& download : ListDownloads(models_folder_))
      urls_[download.path] = download.url;
  }

  std::vector<LocalModel> Run(const std::vector<LocalModel>& catalog) {
    for (const LocalModel& kept : catalog) AddKept(kept);
    AddFolder("", 0);
    for (const std::filesystem::path& folder : EntriesOf(hub_cache_)) {
      const std::string repo = RepoOfCacheFolder(folder.filename());
      if (repo.empty()) continue;
      for (const std::string& revision : RepoFiles::CachedRevisions(repo, hub_cache_)) {
        AddRevision({repo, revision, ""});
      }
    }
    for (const LocalModel& model : catalog) {
      if (model.kind == Kind::kOllama) Add(model.served_name(), model);
    }
    return std::move(models_);
  }

 private:
  using Kind = LocalModel::Kind;
  static constexpr int kMaxDepth = 4;

  void Add(const std::string& name, LocalModel model) {
    if (!names_.insert(name).second) return;
    Visit(model.files.path);
    if (model.input.empty()) model.input = model.files.path;
    model.name = name;
    models_.push_back(std::move(model));
  }

  // Returns false if this path was met before.
  bool Visit(const std::filesystem::path& path) {
    return met_.insert(path.lexically_normal()).second;
  }

  void AddKept(LocalModel kept) {
    if (kept.kind == Kind::kRepacked || kept.kind == Kind::kOllama || kept.is_superseded) return;
    const std::string text = kept.served_name();
    if (const std::optional<RepoName> name = ParseRepoName("hf:" + text)) {
      if (IsCommit(name->revision)) return;
      AddName(kept, text, *name, RepoFiles::InCache(*name, hub_cache_));
      if (!kept.lacks_source) return;
      kept.argument = "hf:" + text;
      if (name->type == "Q8_0") kept.aliases.push_back(text.substr(0, text.rfind(':')));
      return Add(text, kept);
    }
    if (kept.kind == Kind::kCopy) return Add(text, kept);
    if (kept.is_finished && kept.is_local()) AddFile(text, kept.place, kept);
  }

  ModelPath FilesInType(const std::string& folder, const std::string& repo,
                        const std::string& type) const {
    const std::string copy = QuantizedCopy(models_folder_, folder, repo, type).Path();
    std::error_code error;
    return std::filesystem::exists(copy, error) ? ModelPath{copy, folder} : ModelPath{folder, ""};
  }

  void AddFile(const std::string& name, const std::filesystem::path& path, LocalModel model = {}) {
    std::vector<RepoFiles> snapshots;
    if (const auto url = urls_.find(path); url != urls_.end()) {
      if (const std::optional<RepoFile> origin = RepoFileAt(url->second))
        snapshots = RepoFiles::InCache(origin->name, hub_cache_);
    }
    model.argument = path;
    model.files = WithCachedCompanions(path, snapshots);
    model.aliases = {path.stem(), path.filename(), path.lexically_relative(models_folder_)};
    Add(name, std::move(model));
  }

  // `below` is relative to the models folder.
  void AddFolder(const std::filesystem::path& below, int depth) {
    std::error_code error;
    // Links may form a cycle.
    if (depth > kMaxDepth || !Visit(std::filesystem::canonical(models_folder_ / below, error) / ""))
      return;
    for (const std::filesystem::path& path : EntriesOf(models_folder_ / below)) {
      const std::string file = path.filename();
      const std::filesystem::path relative = below / file;
      if (file.starts_with('.') || relative == "quantized") continue;
      if (std::filesystem::is_directory(path, error)) {
        if (!std::filesystem::equivalent(path, hub_cache_ + "/" + file, error) ||
            RepoOfCacheFolder(file).empty()) {
          AddFolder(relative, depth + 1);
        }
        continue;
      }
      const std::optional<PartName> part = ReadPartName(relative.native());
      if (!UpperCase(file).ends_with(".GGUF") || (part && part->number != 1) || !Visit(path))
        continue;
      AddFile(part ? part->stem : (below / path.stem()).string(), path);
    }
  }

  void AddName(LocalModel model, const std::string& text, const RepoName& name,
               std::span<const RepoFiles> snapshots) {
    if (names_.contains(text)) return;
    const StatusOr<std::string> usual = FindCachedModel(snapshots, UsualTypeOf(snapshots));
    const StatusOr<std::string> path =
        name.type.empty() ? usual : FindCachedModel(snapshots, name.type);
    if (!path.ok()) return;
    const std::string type = name.type.empty() ? DefaultFolderType(*path) : name.type;
    const bool is_file = IsLanguageGguf(*path);
    model.argument = ParseRepoName(text) ? text : "hf:" + text;
    model.input = *path;
    model.conversion = (is_file ? name.type == "R8" : model.kind != Kind::kForeign) ? type : "";
    model.files =
        is_file ? WithCachedCompanions(*path, snapshots) : FilesInType(*path, name.repo, type);
    model.aliases.clear();
    if (!name.type.empty() && usual.value_or("") == *path)
      model.aliases = {text.substr(0, text.rfind(':'))};
    Add(text, std::move(model));
  }

  void AddRevision(RepoName name) {
    const std::string text =
        name.revision == RepoName().revision ? name.repo : name.repo + "@" + name.revision;
    const std::vector<RepoFiles> snapshots = RepoFiles::InCache(name, hub_cache_);
    for (const RepoFiles& snapshot : snapshots) {
      for (const std::string& file : GgufModelsOf(snapshot)) {
        name.type = TypeInFileName(file);
        const std::string typed = fmt::format("{}:{}", text, name.type);
        if (ParseRepoName(typed) && ChooseRepoModel(snapshot, name.type).ok()) {
          AddName({}, typed, name, snapshots);
        } else {  // Several files have this type.
          const std::string path = fmt::format("{}/{}", text, file);
          Add(path, {.argument = "hf:" + path,
                     .files = WithCachedCompanions(snapshot.folder() + "/" + file, snapshots)});
        }
      }
    }
    // In its own type, so that no request fills the disk with a copy of another program's download.
    const StatusOr<std::string> folder = FindCachedModel(snapshots, std::string(kSafetensorsType));
    if (!folder.ok() || names_.contains(text)) return;
    if (IsAdapter(*folder)) return;  // Its base may be missing.
    name.type = StoredType(*folder);
    AddName({}, text + ":" + name.type, name, snapshots);
  }

  const std::string& models_folder_;
  const std::string& hub_cache_;
  std::map<std::string, std::string> urls_;  // By the path of a download.
  std::set<std::string> names_;
  std::set<std::string> met_;
  std::vector<LocalModel> models_;
};

}  // namespace

std::vector<LocalModel> ScanOffers(const CatalogPlaces& places) {
  if (places.models_folder.empty()) return FindOllamaModels(places.ollama_stores);
  return LocalSearch(places).Run(ScanCatalog(places));
}

bool IsAccessory(const GgufFile& file) {
  const std::optional<std::string_view> type = file.FindString("general.type");
  return file.FindString("general.architecture") == "clip" || type == "adapter" ||
         type == "imatrix" || DraftHeadFile::IsAloneIn(file);
}

}  // namespace kvasir
