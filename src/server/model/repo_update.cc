#include "server/model/repo_update.h"

#include <algorithm>
#include <functional>
#include <vector>

#include "hub/encoder_folder.h"
#include "hub/repo_version.h"
#include "io/log.h"
#include "server/model/encoder_flags.h"
#include "server/model/hub_download.h"
#include "server/model/model_text.h"

namespace kvasir {
namespace {

// Fails if the version at `path` works less well than `cached`, which may be empty.
Status CheckUpdate(const std::string& path, const std::string& cached) {
  if (cached.empty()) return OkStatus();
  ModelVersion older(cached);
  const std::string problem = ModelVersion(path).RegressionFrom(older).value_or("");
  return problem.empty() ? OkStatus() : InvalidArgument("{}", problem);
}

bool HasImageFiles(const ModelPath& model) {
  const auto is_there = [&model](std::string_view name) {
    return PathExists(fmt::format("{}/{}", model.path, name));
  };
  return !model.encoder.empty() || std::ranges::any_of(kImageFileNames, is_there);
}

// AskForFiles for a model that is in the cache. A hub that is down delays no command that has not asked
// for retries. Once the hub has answered, `kvasir pull` downloads with all its patience.
StatusOr<RepoFiles> AskForUpdate(const RepoName& name, const PullOptions& options, bool quiet) {
  if (options.awaits_update && options.retries.has_value())
    return AskForFiles(name, options, quiet);
  StatusOr<RepoFiles> repo = AskForFiles(name, Impatient(options), quiet);
  if (repo.ok() && options.awaits_update) repo->SetPatience(options);
  return repo;
}

// One commit at the hub, and what a name wants of it.
struct Update {
  const RepoFiles& repo;
  std::string type;            // That of the name, or the usual one.
  std::string cached;          // The version that it would replace; empty if there is none.
  bool needs_encoder = false;  // That version reads images, so this one is incomplete without.

  // Spares the download of a bad version. If its headers cannot be had, the whole files will tell.
  Status CheckHeaders() const {
    if (cached.empty()) return OkStatus();
    ModelOutline outline;
    const StatusOr<std::string> path = OutlineRepoModel(repo, type, outline);
    if (path.ok()) return CheckUpdate(*path, cached);
    const bool ends = absl::IsCancelled(path.status()) || absl::IsDeadlineExceeded(path.status());
    return ends ? path.status() : OkStatus();
  }

  // Only Ctrl-C is an error, unless the encoder is needed.
  Status GetSettingsOfEncoder() const {
    const Status settings = GetImageSettings(repo);
    if (needs_encoder || absl::IsCancelled(settings)) return settings;
    WarnOfNoImages(WithPrefix(settings, "its encoder cannot be fetched"));
    return OkStatus();
  }

  StatusOr<ModelPath> Download(Companions with) const {
    KV_RETURN_IF_ERROR(CheckHeaders());
    ModelPath model;
    KV_ASSIGN_OR_RETURN(model.path, GetRepoModel(repo, type));
    KV_RETURN_IF_ERROR(CheckUpdate(model.path, cached));
    if (model.path != repo.folder()) {
      const std::string file = model.path.substr(repo.folder().size() + 1);
      if (with.encoder && needs_encoder)
        KV_RETURN_IF_ERROR(GetRepoCompanion(repo, Companion::kEncoder, file).status());
      KV_RETURN_IF_ERROR(GetCompanions(repo, file, with, &model));
    } else if (with.encoder) {
      KV_RETURN_IF_ERROR(GetSettingsOfEncoder());
    }
    KV_RETURN_IF_ERROR(RememberWithDownloads(repo));
    return model;
  }

  StatusOr<ModelPath> Outline(Companions with, ModelOutline& outline) const {
    KV_ASSIGN_OR_RETURN(const RepoModel files, ChooseRepoModel(repo, type));
    // An outline has only the settings that were downloaded before it.
    if (files.file.empty() && with.encoder) KV_RETURN_IF_ERROR(GetSettingsOfEncoder());
    ModelPath model;
    KV_ASSIGN_OR_RETURN(model.path, OutlineRepoModel(repo, type, outline));
    KV_RETURN_IF_ERROR(CheckUpdate(model.path, cached));
    if (!files.file.empty())
      KV_RETURN_IF_ERROR(GetCompanions(repo, files.file, with, &model, &outline));
    return model;
  }
};

// `repo` is the hub's answer, and `failure` says why its version is not taken.
std::string WhyCached(const CachedModel& cached, const StatusOr<RepoFiles>& repo,
                      const Status& failure) {
  const std::string problem(MessageOf(failure));
  if (repo.ok() && !cached.path.starts_with(repo->folder()))
    return WhyNotTaken(repo->folder(), failure);
  return cached.passed_over.empty() ? problem : problem + "; " + cached.passed_over;
}

// `take` gets the hub's version, or says why it cannot.
StatusOr<ChosenVersion> ChooseVersion(
    const RepoName& name, const PullOptions& options, bool quiet,
    const std::function<StatusOr<ModelPath>(const Update&)>& take) {
  const std::vector<RepoFiles> cache = RepoFiles::InCache(name, options.hub.cache);
  const std::string type = name.type.empty() && !options.force ? UsualTypeOf(cache) : name.type;
  if (!options.force) {
    if (const auto path = FindRepoDownload({name.repo, name.revision, type}, options.folder))
      return ChosenVersion{{*path, ""}};
  }
  const StatusOr<CachedModel> cached = ChooseCachedModel(cache, type);
  if (options.hub.offline && !cached.ok()) {
    if (!absl::IsNotFound(cached.status())) return cached.status();
    return WithPrefix(cached.status(), "HF_HUB_OFFLINE forbids downloads");
  }
  if (!options.hub.offline && (!cached.ok() || options.force)) {
    KV_ASSIGN_OR_RETURN(const RepoFiles repo, AskForFiles(name, options, quiet));
    KV_ASSIGN_OR_RETURN(const ModelPath model, take({repo, type, ""}));
    return ChosenVersion{model};
  }
  ChosenVersion version = {WithCachedCompanions(cached->path, cache), cached->passed_over};
  if (options.hub.offline) return version;
  const StatusOr<RepoFiles> repo = AskForUpdate(name, options, quiet);
  const StatusOr<ModelPath> newest =
      repo.ok() ? take({*repo, type, cached->path, HasImageFiles(version.model)}) : repo.status();
  if (newest.ok()) return ChosenVersion{*newest};
  if (absl::IsCancelled(newest.status())) return newest.status();
  version.why_cached = WhyCached(*cached, repo, newest.status());
  return version;
}

}  // namespace

void LogWhyCached(const std::string& name, const std::string& why) {
  if (!why.empty()) LogLine(fmt::format("{}: using the version in the cache: {}", name, why));
}

std::string WhyNotTaken(const std::string& path, const Status& failure) {
  const std::string problem(MessageOf(failure));
  const bool is_refused = absl::IsInvalidArgument(failure) || absl::IsUnimplemented(failure) ||
                          absl::IsNotFound(failure);
  if (is_refused && !CommitInPath(path).empty()) return PassedOverText(path, problem);
  return "the update has failed, and the next start tries it again: " + problem;
}

StatusOr<ModelPath> PullRepo(const RepoName& name, const PullOptions& options, bool quiet,
                             Companions with) {
  const auto download = [&](const Update& update) {
    StatusOr<ModelPath> model = update.Download(with);
    if (model.ok() && name.type.empty()) RememberUsualType(update.repo, model->path);
    return model;
  };
  KV_ASSIGN_OR_RETURN(const ChosenVersion version, ChooseVersion(name, options, quiet, download));
  LogWhyCached(name.repo, version.why_cached);
  return version.model;
}

StatusOr<std::string> PullSubfolder(const RepoFile& folder, const PullOptions& options,
                                    bool quiet) {
  Status missing = NotFound("it is not in the cache");
  std::vector<std::string> versions;
  for (const RepoFiles& snapshot : RepoFiles::InCache(folder.name, options.hub.cache)) {
    const StatusOr<std::string> path = GetRepoAdapter(snapshot, folder.path);
    if (path.ok()) versions.push_back(*path);
    missing = path.status();
  }
  const CachedModel cached = versions.empty() ? CachedModel() : BestVersionOf(versions);
  if (options.hub.offline) {
    if (versions.empty()) return WithPrefix(missing, "HF_HUB_OFFLINE forbids downloads");
    LogWhyCached(folder.name.repo, cached.passed_over);
    return cached.path;
  }
  const StatusOr<RepoFiles> repo = versions.empty() ? AskForFiles(folder.name, options, quiet)
                                                    : AskForUpdate(folder.name, options, quiet);
  StatusOr<std::string> newest = repo.ok() ? GetRepoAdapter(*repo, folder.path) : repo.status();
  const Status taken = newest.ok() ? CheckUpdate(*newest, cached.path) : newest.status();
  if (taken.ok()) KV_RETURN_IF_ERROR(RememberWithDownloads(*repo));
  if (taken.ok() || versions.empty() || absl::IsCancelled(taken)) return newest;
  LogWhyCached(folder.name.repo, WhyCached(cached, repo, taken));
  return cached.path;
}

StatusOr<ChosenVersion> OutlineRepoVersion(const RepoName& name, const PullOptions& options,
                                           Companions with, ModelOutline& outline) {
  return ChooseVersion(name, options, /*quiet=*/true,
                       [&](const Update& update) { return update.Outline(with, outline); });
}

}  // namespace kvasir
