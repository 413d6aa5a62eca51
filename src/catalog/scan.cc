#include <algorithm>
#include <filesystem>
#include <map>
#include <set>
#include <tuple>
#include <utility>

#include "base/strings.h"
#include "catalog/catalog.h"
#include "catalog/copies.h"
#include "catalog/downloads.h"
#include "catalog/ollama_store.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"

namespace kvasir {
namespace {

bool LeadsToGguf(const RepoName& name, const std::string& hub_cache) {
  return IsLanguageGguf(
      FindCachedModel(RepoFiles::InCache(name, hub_cache), name.type).value_or(""));
}

// A repository's GGUF file and a copy of its safetensors have the same type. The name stays with the
// one that it runs, and the other gets a revision.
void SeparateNames(LocalModel& file, LocalModel& copy, const std::string& hub_cache) {
  const RepoName name = {.repo = file.source, .type = file.type};
  const bool runs_file = file.is_of_other_commit || LeadsToGguf(name, hub_cache);
  // Without a type, the repository's name may still run the copy.
  const bool is_usual = runs_file && !copy.is_of_other_commit &&
                        UsualTypeOf(RepoFiles::InCache(name, hub_cache)) == kSafetensorsType;
  LocalModel& other = runs_file ? copy : file;
  std::string revision = copy.version;
  if (!runs_file) {
    revision = std::filesystem::path(file.downloads.front()).stem();  // If no snapshot has it.
    for (const std::filesystem::path& snapshot : EntriesOf(file.place + "/snapshots")) {
      if (LeadsToGguf({file.source, snapshot.filename(), file.type}, hub_cache))
        revision = snapshot.filename();
    }
  }
  other.name = fmt::format("{}@{}:{}", other.source, revision, other.type);
  other.argument = runs_file ? copy.place : "hf:" + file.name;
  other.owns_short_name = false;
  other.is_of_other_commit = !is_usual;
  std::erase_if(other.aliases,
                [&](const std::string& alias) { return alias.starts_with(other.short_name); });
}

LocalModel RepackedEntry(const std::filesystem::path& file, const std::string& label) {
  const std::string name = label + kRepackedSuffix;
  LocalModel model = {.kind = LocalModel::Kind::kRepacked, .name = name, .short_name = name};
  std::error_code error;
  model.bytes = std::filesystem::file_size(file, error);
  if (error) model.bytes = 0;
  model.source = model.place = file;
  model.is_finished = file.extension() == ".weights";
  model.is_removable = true;
  return model;
}

// A repacked file follows its model and is named after it, so that removing the model removes both.
std::vector<LocalModel> WithRepacked(std::vector<LocalModel> models, const std::string& folder) {
  std::map<std::string, bool> has_owner;
  for (const std::filesystem::path& file : EntriesOf(folder + "/repacked")) {
    if (file.filename().native().find(".weights") != std::string::npos) has_owner[file] = false;
  }
  if (has_owner.empty()) return models;
  std::vector<LocalModel> all;
  for (const LocalModel& model : models) {
    all.push_back(model);
    for (const std::string& file :
         model.downloads.empty() ? std::vector{model.place} : model.downloads) {
      const auto found = has_owner.find(RepackedPath(folder, file));
      if (found == has_owner.end()) continue;
      found->second = true;
      LocalModel& repacked = all.emplace_back(RepackedEntry(found->first, model.short_name));
      repacked.source = model.source;
      repacked.owns_short_name = model.owns_short_name;
      repacked.is_shared = model.is_shared;
      if (model.kind != LocalModel::Kind::kOriginal) repacked.name = model.name + kRepackedSuffix;
      repacked.aliases = {model.name + kRepackedSuffix};
      for (const std::string& alias : model.aliases)
        repacked.aliases.push_back(alias + kRepackedSuffix);
    }
  }
  for (const auto& [file, is_owned] : has_owner) {
    const std::string name = std::filesystem::path(file).filename();
    if (!is_owned) all.push_back(RepackedEntry(file, name.substr(0, name.rfind('-'))));
  }
  return all;
}

// Only repacked files, and Ollama's models, can have the name of an earlier entry.
void MakeNamesUnique(std::vector<LocalModel>& models) {
  std::set<std::string> taken, served;
  for (LocalModel& model : models) {
    const bool is_ollamas = model.kind == LocalModel::Kind::kOllama;
    if (is_ollamas && served.contains(model.name)) model.owns_short_name = false;
    if (is_ollamas && taken.contains(LowerCase(model.name))) model.name = model.source;
    if (model.kind == LocalModel::Kind::kRepacked && taken.contains(LowerCase(model.name)))
      model.name += ":" + model.place.substr(model.place.rfind('-') + 1);
    taken.insert({LowerCase(model.name), LowerCase(model.served_name())});
    served.insert(model.served_name());
  }
}

// `folder` is the source that was asked for, or empty.
std::string SavedNameOfCopy(const std::filesystem::path& file, const std::string& folder,
                            const CatalogPlaces& places) {
  std::error_code error;
  for (const LocalModel& copy : ScanCatalog(places)) {
    if (copy.kind != LocalModel::Kind::kCopy ||
        !std::filesystem::equivalent(copy.place, file, error))
      continue;
    if (!copy.is_local() || copy.aliases.empty()) return copy.served_name();
    if (folder.empty() || copy.source == folder) return copy.aliases.front();
  }
  return QuantizedCopy::NameOf(file);
}

std::string SavedNameInRepo(const std::string& path, const std::string& repo,
                            const CatalogPlaces& places) {
  const bool is_file = IsLanguageGguf(path);
  const auto is_it = [&path](const std::string& download) {
    std::error_code error;
    return std::filesystem::equivalent(download, path, error);
  };
  for (const LocalModel& model : ScanCatalog(places)) {
    if (model.source != repo) continue;
    if (is_file ? std::ranges::any_of(model.downloads, is_it)
                : model.kind == LocalModel::Kind::kOriginal)
      return model.name;
  }
  return fmt::format("{}:{}", repo, is_file ? TypeInFileName(path) : StoredType(path));
}

}  // namespace

std::vector<LocalModel> ScanCatalog(const CatalogPlaces& places) {
  std::map<std::string, LocalModel> downloads = ScanDownloads(places);
  std::multimap<std::pair<std::string, bool>, LocalModel> sorted;
  for (const std::filesystem::path& copy_folder : EntriesOf(places.models_folder + "/quantized")) {
    for (LocalModel& copy : ScanCopies(copy_folder, places)) {
      const auto file = downloads.find(copy.name);
      if (file != downloads.end() && file->second.source == copy.source)
        SeparateNames(file->second, copy, places.hub_cache);
      const auto original = downloads.find(copy.source);
      if (original != downloads.end() && original->second.kind == LocalModel::Kind::kOriginal)
        original->second.is_removable |= copy.owns_short_name;
      sorted.emplace(std::pair(copy.short_name, !copy.owns_short_name), std::move(copy));
    }
  }
  for (auto& [name, model] : downloads)
    sorted.emplace(std::pair(model.short_name, !model.owns_short_name), std::move(model));
  std::vector<LocalModel> models;
  for (auto& [order, model] : sorted) models.push_back(std::move(model));
  models = WithRepacked(std::move(models), places.models_folder);
  std::erase_if(models, [](const LocalModel& model) { return model.bytes == 0; });
  std::ranges::move(FindOllamaModels(places.ollama_stores), std::back_inserter(models));
  MakeNamesUnique(models);
  return models;
}

std::string SavedNameOf(const ModelPath& model, const CatalogPlaces& places) {
  const std::string& path = model.path;
  if (model.preset.is_ollamas()) return model.shown();
  const std::string adapter = AdapterOf(path);
  const std::optional<PartName> part = ReadPartName(path);
  const std::string first = !adapter.empty() ? adapter : part ? NameOfPart(*part, 1) : path;
  std::error_code error;
  const std::filesystem::path whole =
      (std::filesystem::absolute(first, error) / "").lexically_normal().parent_path();
  if (QuantizedCopy::IsKept(whole, places.models_folder)) {
    const std::string folder =
        std::filesystem::weakly_canonical(model.quantized_from + model.lost_folder, error);
    return SavedNameOfCopy(whole, folder, places);
  }
  if (std::filesystem::equivalent(whole.parent_path(), places.models_folder, error))
    return whole.filename();
  for (const std::filesystem::path& folder : whole) {
    const std::string repo = RepoOfCacheFolder(folder);
    if (!repo.empty()) return SavedNameInRepo(path, repo, places);
  }
  return whole;
}

std::string ListedNameOf(const std::string& saved_name, const std::vector<LocalModel>& models) {
  if (std::ranges::count(models, saved_name, &LocalModel::name) > 0) return saved_name;
  for (const LocalModel& model : models) {
    // Release 0.6.0 saved the short names of local copies.
    if (std::ranges::count(model.aliases, saved_name) > 0 || model.served_name() == saved_name)
      return model.name;
  }
  return saved_name;
}

}  // namespace kvasir
