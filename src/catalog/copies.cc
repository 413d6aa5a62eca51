#include "catalog/copies.h"

#include <algorithm>
#include <map>
#include <set>
#include <tuple>

#include "catalog/renames.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

struct NotedCopy {
  LocalModel model;
  std::vector<CopySource> notes;
};

std::filesystem::file_time_type DateOfCopy(const NotedCopy& copy) {
  std::error_code error;
  return std::filesystem::last_write_time(copy.model.place, error);
}

void NameByVersion(LocalModel& model) {
  model.name += ":" + model.version;
  model.short_name += ":" + model.version;
  for (std::string& alias : model.aliases) alias += ":" + model.version;
}

// The copies that main runs because its own commit is passed over.
struct FallbackCopies {
  std::map<std::string, std::string> path_by_type;
  bool is_certain = true;  // As in CachedModel.
};

FallbackCopies FindFallbackCopies(const std::vector<NotedCopy>& copies, const std::string& repo,
                                  const CatalogPlaces& places) {
  const std::vector<RepoFiles> snapshots =
      RepoFiles::InCache({.repo = repo, .type = ""}, places.hub_cache);
  std::set<std::string> types;
  for (const NotedCopy& copy : copies) types.insert(copy.model.type);
  FallbackCopies fallbacks;
  for (const std::string& type : types) {
    // The type may lead to a GGUF file, while the name without one leads to the safetensors.
    for (const std::string& wanted : {type, std::string(kSafetensorsType)}) {
      const CachedModel cached = ChooseCachedModel(snapshots, wanted).value_or(CachedModel());
      fallbacks.is_certain &= cached.is_certain;
      if (cached.passed_over.empty()) continue;
      const std::string path = QuantizedCopy(places.models_folder, cached.path, repo, type).Path();
      if (!VersionOfFile(path).empty()) fallbacks.path_by_type.emplace(type, path);
    }
  }
  return fallbacks;
}

// A models folder that was moved or restored still names the snapshots of another hub cache.
bool IsMissingInCache(const std::string& source, const std::string& repo,
                      const std::string& hub_cache) {
  const size_t at = source.rfind("/snapshots/");
  if (hub_cache.empty() || at == std::string::npos) return false;
  const std::string own = hub_cache + "/" + CacheFolderOfRepo(repo) + source.substr(at);
  return !IsAdapter(own) && QuantizedCopy::LacksWeights(own);
}

// Each revision belongs to one copy of a type: main's to that of the commit that it runs, or else to
// the newest.
std::vector<LocalModel> NameRepoCopies(std::vector<NotedCopy> copies, const std::string& repo,
                                       const CatalogPlaces& places) {
  const std::string main = RepoName().revision;
  const std::string head =
      ReadText(places.hub_cache + "/" + CacheFolderOfRepo(repo) + "/refs/" + main).value_or("");
  const FallbackCopies fallbacks = FindFallbackCopies(copies, repo, places);
  const auto is_of_head = [&](const NotedCopy& copy) {
    const auto fallback = fallbacks.path_by_type.find(copy.model.type);
    if (fallback != fallbacks.path_by_type.end()) return fallback->second == copy.model.place;
    return IsCommit(head) && std::ranges::any_of(copy.notes, [&](const CopySource& note) {
             return CommitInPath(note.folder) == head;
           });
  };
  std::ranges::stable_sort(copies, std::greater(), [&](const NotedCopy& copy) {
    return std::pair(is_of_head(copy), DateOfCopy(copy));
  });
  std::set<std::string> taken;
  std::vector<LocalModel> models;
  for (const NotedCopy& copy : copies) {
    LocalModel& model = models.emplace_back(copy.model);
    const std::string folder = copy.notes.empty() ? "" : copy.notes.back().folder;
    const std::string adapter = AdapterOf(folder);
    model.source = repo;
    const bool has_weights = !QuantizedCopy::LacksWeights(folder);
    model.lacks_source = !has_weights || IsMissingInCache(adapter.empty() ? folder : adapter, repo,
                                                          places.hub_cache);
    std::vector<std::string> revisions = QuantizedCopy::RevisionsOf(model.place);
    // Releases before 0.6.0 noted no revisions.
    if (is_of_head(copy) || (revisions.empty() && has_weights)) revisions.push_back(main);
    if (fallbacks.path_by_type.contains(model.type) && !is_of_head(copy))
      std::erase(revisions, main);
    std::ranges::stable_partition(revisions, [&](const std::string& one) { return one == main; });
    if (revisions.empty()) revisions.push_back(CommitInPath(adapter.empty() ? folder : adapter));
    for (const std::string& revision : revisions) {
      const std::string name =
          revision == main ? model.short_name : fmt::format("{}@{}:{}", repo, revision, model.type);
      if (!revision.empty() && taken.insert(name).second) model.aliases.push_back(name);
    }
    model.owns_short_name = std::ranges::count(model.aliases, model.short_name) > 0;
    model.is_of_other_commit = !model.owns_short_name && fallbacks.is_certain;
    model.name = model.aliases.empty() ? fmt::format("{}@{}:{}", repo, model.version, model.type)
                                       : model.aliases.front();
    if (!model.aliases.empty() && !model.lacks_source) model.argument = "hf:" + model.name;
  }
  return models;
}

void FollowRename(LocalModel& model, const std::string& models_folder) {
  const std::string folder = model.lacks_source ? RenamedPathOf(model.place, model.source) : "";
  if (folder.empty()) return;
  model.is_renamed = true;
  model.lacks_source = model.is_outdated = model.is_unproven = false;
  model.argument = folder + ":" + model.type;
  model.input = folder;
  model.conversion = model.type;
  const std::string copy = QuantizedCopy(models_folder, folder, "", model.type).Path();
  model.files = VersionOfFile(copy).empty() ? ModelPath{folder, ""} : ModelPath{copy, folder};
}

// Returns the entries of one folder's copies in one type, the current one first.
std::vector<LocalModel> NameVersions(std::vector<NotedCopy> copies, const std::string& path,
                                     bool has_namesake) {
  const std::string folder = copies.front().notes.front().folder;
  const std::string version = QuantizedCopy("", folder, "", "").version();
  const auto is_current = [&version](const NotedCopy& copy) {
    return std::ranges::count(copy.notes, version, &CopySource::version) > 0;
  };
  for (auto& [model, notes] : copies) {
    model.is_kept = std::ranges::any_of(notes, &CopySource::is_kept);
    model.noted_ns = notes.back().noted_ns;
    model.is_unproven = notes.back().is_unproven();
    model.has_failed = notes.back().state == CopySource::State::kFailed;
  }
  std::ranges::stable_sort(copies, std::greater(), [&](const NotedCopy& copy) {
    return std::tuple(is_current(copy), !copy.model.has_failed, copy.model.noted_ns);
  });
  std::vector<LocalModel> models;
  for (NotedCopy& copy : copies) {
    LocalModel& model = models.emplace_back(std::move(copy.model));
    model.source = folder;
    model.aliases = {path + ":" + model.type};
    model.has_namesake = has_namesake;
    if (has_namesake) model.name = model.aliases.front();
    model.is_superseded = models.size() > 1;
    if (!model.is_superseded) continue;
    model.is_removable = !model.is_shared && !model.is_kept && !models.front().is_unproven;
    model.files.lost_folder = folder;
    NameByVersion(model);
  }
  LocalModel& newest = models.front();
  newest.lacks_source = !is_current(copies.front()) && QuantizedCopy::LacksWeights(folder);
  if (newest.lacks_source) {
    newest.files.lost_folder = folder;
    return models;
  }
  newest.is_outdated = !is_current(copies.front());
  newest.argument = folder + ":" + newest.type;
  newest.input = folder;
  newest.conversion = newest.type;
  // A folder's settings, encoder and MTP layer are only in the folder.
  std::error_code error;
  if (std::filesystem::is_directory(folder, error)) newest.files.quantized_from = folder;
  if (newest.is_outdated) newest.files = {folder, ""};
  return models;
}

// Whether a copy of any type was made of later weights of the folder than all of `versions`.
bool HasLaterWeights(const std::vector<NotedCopy>& versions, const std::vector<NotedCopy>& copies) {
  CopySource last = versions.front().notes.front();
  for (const NotedCopy& copy : copies) {
    for (const CopySource& note : copy.notes) {
      if (note.state == CopySource::State::kFailed) continue;
      if (note.folder == last.folder && note.noted_ns > last.noted_ns) last = note;
    }
  }
  const auto is_last = [&last](const CopySource& note) {
    return note.version == last.version || (!note.content.empty() && note.content == last.content);
  };
  return std::ranges::none_of(
      versions, [&](const NotedCopy& copy) { return std::ranges::any_of(copy.notes, is_last); });
}

std::vector<LocalModel> NameLocalCopies(const std::vector<NotedCopy>& copies) {
  std::map<std::pair<std::string, std::string>, std::vector<NotedCopy>> by_folder_and_type;
  std::map<std::string, std::set<std::string>> folders_of_path;
  std::multimap<std::filesystem::file_time_type, LocalModel, std::greater<>> without_note;
  const auto path_of = [](const std::string& folder) {
    const std::string adapter = AdapterOf(folder);
    return adapter.empty() ? folder : adapter;
  };
  for (const NotedCopy& copy : copies) {
    std::map<std::string, std::vector<CopySource>> notes;
    for (const CopySource& note : copy.notes) notes[note.folder].push_back(note);
    if (notes.empty()) without_note.emplace(DateOfCopy(copy), copy.model);
    for (const auto& [folder, own] : notes) {
      NotedCopy& entry =
          by_folder_and_type[{folder, copy.model.type}].emplace_back(copy.model, own);
      entry.model.is_shared = notes.size() > 1;
      folders_of_path[path_of(folder)].insert(folder);
    }
  }
  std::multimap<int64_t, std::vector<LocalModel>> by_age;
  for (auto& [key, versions] : by_folder_and_type) {
    int64_t first_ns = INT64_MAX;
    for (const NotedCopy& copy : versions) first_ns = std::min(first_ns, copy.notes[0].first_ns);
    // One adapter may have been merged with several bases.
    const std::string path = path_of(key.first);
    const bool is_plain = folders_of_path[path].size() == 1;
    const bool has_namesake = !is_plain || folders_of_path.size() + without_note.size() > 1;
    std::vector<LocalModel> named =
        NameVersions(versions, is_plain ? path : key.first, has_namesake);
    if (named.front().lacks_source) named.front().is_outdated = HasLaterWeights(versions, copies);
    by_age.emplace(first_ns, std::move(named));
  }
  std::vector<LocalModel> models;
  for (auto& [age, versions] : by_age) std::ranges::move(versions, std::back_inserter(models));
  for (auto& [date, model] : without_note) {
    model.has_namesake = folders_of_path.size() + without_note.size() > 1;
    if (model.has_namesake) model.name += ":" + model.version;
    models.push_back(std::move(model));
  }
  std::set<std::string> taken;
  for (LocalModel& model : models) model.owns_short_name = taken.insert(model.short_name).second;
  return models;
}

}  // namespace

LocalModel AsLastCopy(LocalModel model) {
  model.argument = model.input = model.place;
  model.conversion.clear();
  model.files = {model.place, ""};
  model.files.lost_folder = model.source;
  model.lacks_source = true;
  return model;
}

const LocalModel* FindLastCopy(const LocalModel& model, const std::vector<LocalModel>& models) {
  if (model.is_superseded || (!model.is_unproven && (!model.is_outdated || model.lacks_source)))
    return nullptr;
  const LocalModel* last = nullptr;
  for (const LocalModel& other : models) {
    if (other.source != model.source || other.type != model.type || other.has_failed) continue;
    const bool is_earlier = other.is_superseded || other.is_outdated;
    if (is_earlier && (last == nullptr || other.noted_ns > last->noted_ns)) last = &other;
  }
  return last;
}

std::vector<LocalModel> ScanCopies(const std::filesystem::path& copy_folder,
                                   const CatalogPlaces& places) {
  std::vector<NotedCopy> copies;
  std::vector<LocalModel> unused;
  for (const std::filesystem::path& file : EntriesOf(copy_folder)) {
    if (!file.native().ends_with(".gguf")) continue;
    std::error_code error;
    LocalModel model = {.kind = LocalModel::Kind::kCopy, .name = QuantizedCopy::NameOf(file)};
    model.bytes = std::filesystem::file_size(file, error);
    if (error) continue;
    const std::string stem = file.stem();
    model.short_name = model.name;
    model.type = model.name.substr(model.name.rfind(':') + 1);
    model.version = stem.substr(stem.rfind('-') + 1);
    model.source = model.place = model.argument = model.input = model.files.path = file;
    std::vector<CopySource> notes = QuantizedCopy::SourcesOf(file);
    if (!notes.empty() || !QuantizedCopy::IsUnused(file)) {
      copies.push_back({std::move(model), std::move(notes)});
      continue;
    }
    model.source.clear();
    model.is_superseded = model.is_removable = true;
    NameByVersion(unused.emplace_back(std::move(model)));
  }
  const std::string repo = RepoOfCacheFolder(copy_folder.filename());
  std::vector<LocalModel> models =
      repo.empty() ? NameLocalCopies(copies) : NameRepoCopies(copies, repo, places);
  for (LocalModel& model : models) FollowRename(model, places.models_folder);
  std::ranges::move(unused, std::back_inserter(models));
  return models;
}

}  // namespace kvasir
