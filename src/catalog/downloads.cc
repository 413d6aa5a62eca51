#include "catalog/downloads.h"

#include <algorithm>
#include <filesystem>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/repo_model.h"
#include "hub/vector_files.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

using ModelsByName = std::map<std::string, LocalModel>;

std::filesystem::path FinishedPathOf(const Download& download) {
  std::filesystem::path path = download.path;
  return download.finished() ? path : path.replace_extension();
}

// An interrupted `pull --force` leaves a partial download beside the whole file.
bool LacksFile(const Download& download) {
  return !download.finished() && VersionOfFile(FinishedPathOf(download)).empty();
}

std::filesystem::path BlobOf(const std::filesystem::path& file) {
  std::error_code error;
  return std::filesystem::weakly_canonical(file, error);
}

LocalModel& AddDownload(const Download& download, const std::string& name, ModelsByName& found) {
  LocalModel& model = found[name];
  model.kind = LocalModel::Kind::kDownload;
  model.name = model.short_name = name;
  model.bytes += download.bytes;
  model.downloads.push_back(download.path);
  return model;
}

void AddDownloadedFiles(const std::string& models_folder, ModelsByName& found) {
  for (const Download& download : ListDownloads(models_folder)) {
    const std::filesystem::path path = PartsOfFile(FinishedPathOf(download)).front();
    LocalModel& model = AddDownload(download, path.filename(), found);
    if (LacksFile(download)) model.is_finished = false;
    model.place = model.argument = model.input = model.files.path = path;
    std::error_code error;
    model.source = std::filesystem::absolute(path, error).lexically_normal();
    model.aliases = {model.source, model.name + ":ORIGINAL"};
  }
}

// Empty for the files of a hub folder.
std::string ListedTypeOf(const std::string& file) {
  if (!UpperCase(file).ends_with(".GGUF")) return "";
  if (IsEncoderGguf(file)) return "MMPROJ";
  return IsHeadGguf(file) ? "MTP" : TypeInFileName(file);
}

bool IsFolderWeights(const Download& download) {
  const std::optional<RepoFile> file = RepoFileAt(download.url);
  return download.url.ends_with(".safetensors") && !(file && IsVectorFile(file->path));
}

// What the names of one revision run without the hub.
struct RevisionInUse {
  std::string revision;
  std::set<std::string> types = {};            // The listed types of its whole models.
  std::set<std::filesystem::path> blobs = {};  // Its GGUF files.
  bool is_certain = true;                      // As in CachedModel.

  void Add(const std::string& file) {
    if (file.empty()) return;
    types.insert(ListedTypeOf(file));
    for (const std::filesystem::path& part : PartsOfFile(file)) blobs.insert(BlobOf(part));
  }
};

RevisionInUse FindInUse(const RepoName& name, const std::string& hub_cache) {
  RevisionInUse used = {name.revision};
  const std::vector<RepoFiles> snapshots = RepoFiles::InCache(name, hub_cache);
  if (snapshots.empty()) return used;
  if (FindCachedModel(snapshots, std::string(kSafetensorsType)).ok()) used.types.insert("");
  std::set<std::string> types = {UsualTypeOf(snapshots)};
  for (const RepoFiles& snapshot : snapshots) {
    for (const std::string& file : GgufModelsOf(snapshot)) types.insert(TypeInFileName(file));
  }
  for (const std::string& type : types) {
    const StatusOr<CachedModel> cached = ChooseCachedModel(snapshots, type);
    if (!cached.ok()) continue;
    used.is_certain &= cached->is_certain;
    if (!IsLanguageGguf(cached->path)) continue;
    const ModelPath model = WithCachedCompanions(cached->path, snapshots);
    for (const std::string& file : {model.path, model.encoder, model.head}) used.Add(file);
  }
  // These may be for a type that is not downloaded.
  for (const auto& [path, file] : snapshots.front().files()) {
    if (IsEncoderGguf(path) || IsHeadGguf(path)) used.Add(snapshots.front().folder() + "/" + path);
  }
  return used;
}

// Adds the entries of one repository.
class RepoScan {
 public:
  RepoScan(std::filesystem::path folder, const std::string& hub_cache, ModelsByName& found)
      : folder_(std::move(folder)),
        repo_(RepoOfCacheFolder(folder_.filename())),
        hub_cache_(hub_cache),
        found_(found) {}

  void Run() {
    const std::vector<Download> downloads = ListDownloads(folder_ / "blobs");
    if (repo_.empty() || downloads.empty()) return;
    for (const std::string& revision : RepoFiles::CachedRevisions(repo_, hub_cache_))
      revisions_.push_back(FindInUse({repo_, revision, ""}, hub_cache_));
    for (const Download& download : downloads) Add(download);
    if (found_.contains(repo_)) {
      NameOriginal(found_[repo_]);
      found_[repo_].lacks_weights = std::ranges::none_of(downloads, IsFolderWeights);
    }
    for (LocalModel* model : of_other_revisions_) AddAliases(*model);
  }

 private:
  void Add(const Download& download) {
    const std::string type = ListedTypeOf(download.url), revision = OtherRevisionOf(download, type);
    const std::string usual_name = type.empty() ? repo_ : repo_ + ":" + type;
    const std::string shown_type = type.empty() ? "ORIGINAL" : type;
    // An empty entry would not be listed, and so could not be removed.
    const bool is_apart = !revision.empty() && download.bytes > 0;
    const std::string name =
        is_apart ? fmt::format("{}@{}:{}", repo_, revision, shown_type) : usual_name;
    LocalModel& model = AddDownload(download, name, found_);
    if (LacksFile(download) && (revision.empty() || is_apart)) model.is_finished = false;
    model.source = repo_;
    model.type = type;
    model.place = folder_;
    model.argument = "hf:" + name;
    // With this alias, removing a type removes all its versions.
    model.aliases = {usual_name + ":ORIGINAL"};
    if (!is_apart) return;
    model.short_name = repo_ + ":" + shown_type;
    model.owns_short_name = false;
    model.is_of_other_commit = true;
    of_other_revisions_.insert(&model);
  }

  // Empty if the download belongs to the entry without a revision. That has the files that main runs,
  // or else those of the other branches, or else all files of the type.
  std::string OtherRevisionOf(const Download& download, const std::string& type) const {
    const auto has_type = [&type](const RevisionInUse& one) { return one.types.contains(type); };
    const auto first = std::ranges::find_if(revisions_, has_type);
    const std::optional<RepoFile> origin = RepoFileAt(download.url);
    if (first == revisions_.end() || !origin) return "";
    if (LacksFile(download)) return origin->name.revision;
    if (type.empty() || !std::ranges::all_of(revisions_, &RevisionInUse::is_certain)) return "";
    const std::filesystem::path blob = BlobOf(FinishedPathOf(download));
    const auto has_blob = [&blob](const RevisionInUse& one) { return one.blobs.contains(blob); };
    const auto user = std::ranges::find_if(revisions_, has_blob);
    if (user == revisions_.end()) return origin->name.revision;
    const std::string main = RepoName().revision;
    return first->revision == main && user->revision != main ? user->revision : "";
  }

  void NameOriginal(LocalModel& original) const {
    original.kind = LocalModel::Kind::kOriginal;
    const RepoName main = {.repo = repo_, .type = std::string(kSafetensorsType)};
    std::vector<std::filesystem::path> snapshots;
    if (const auto runs = FindCachedModel(RepoFiles::InCache(main, hub_cache_), main.type);
        runs.ok())
      snapshots.emplace_back(*runs);
    const std::string head = ReadText(folder_ / "refs" / main.revision).value_or("");
    if (IsCommit(head)) snapshots.push_back(folder_ / "snapshots" / head);
    std::ranges::copy(EntriesOf(folder_ / "snapshots"), std::back_inserter(snapshots));
    for (const std::filesystem::path& snapshot : snapshots) {
      if (original.type.empty() && !VersionOfFile(snapshot / "config.json").empty())
        original.type = StoredType(original.argument = snapshot);
    }
    // The repository may also have a GGUF file of that type.
    const std::string typed = repo_ + ":" + original.type;
    const auto is_gguf = [&typed](const LocalModel* other) { return other->short_name == typed; };
    const bool has_type = !original.type.empty() && !found_.contains(typed) &&
                          std::ranges::none_of(of_other_revisions_, is_gguf);
    original.name = has_type ? typed : original.aliases.front();
  }

  // The entry is named after the commit that it was downloaded from. Later ones may have the same files.
  void AddAliases(LocalModel& model) const {
    if (model.type.empty() && found_.contains(repo_)) model.aliases.push_back(found_[repo_].name);
    for (const std::filesystem::path& commit : EntriesOf(folder_ / "snapshots")) {
      std::set<std::filesystem::path> blobs;
      for (const RepoFiles& snapshot :
           RepoFiles::InCache({repo_, commit.filename(), ""}, hub_cache_)) {
        for (const auto& [path, file] : snapshot.files()) blobs.insert(BlobOf(commit / path));
      }
      const auto is_there = [&blobs](const std::string& file) {
        return blobs.contains(BlobOf(file));
      };
      if (std::ranges::all_of(model.downloads, is_there))
        model.aliases.push_back(
            fmt::format("{}@{}:{}", repo_, commit.filename().native(), model.type));
    }
  }

  const std::filesystem::path folder_;
  const std::string repo_;
  const std::string& hub_cache_;
  ModelsByName& found_;
  std::vector<RevisionInUse> revisions_;  // Main comes first.
  std::set<LocalModel*> of_other_revisions_;
};

}  // namespace

std::map<std::string, LocalModel> ScanDownloads(const CatalogPlaces& places) {
  ModelsByName found;
  AddDownloadedFiles(places.models_folder, found);
  for (const std::filesystem::path& folder : EntriesOf(places.hub_cache))
    RepoScan(folder, places.hub_cache, found).Run();
  return found;
}

}  // namespace kvasir
