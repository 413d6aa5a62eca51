#include "server/model/model_headers.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <vector>

#include "engine/text_model.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "io/mapped_parts.h"
#include "io/terminal.h"
#include "model/config/encoders.h"
#include "model/draft/head_file.h"
#include "server/model/hub_download.h"
#include "server/model/model_flags.h"
#include "server/model/model_room.h"
#include "server/model/model_text.h"
#include "server/model/repo_update.h"

namespace kvasir {
namespace {

// Whether a folder on this machine needs no quantizing.
bool IsReadyInType(const std::string& folder, const std::string& repo, const std::string& type,
                   const std::string& models_folder) {
  return IsStoredType(folder, type) ||
         PathExists(QuantizedCopy(models_folder, folder, repo, type).Path());
}

// Whether the cache has a version that can be loaded as it is. PullRepo checks any newer one.
bool IsReadyInCache(const RepoName& name, const FetchOptions& options, WithoutType without_type) {
  const std::vector<RepoFiles> cache = RepoFiles::InCache(name, options.hub.cache);
  const std::string chosen = name.type.empty() ? UsualTypeOf(cache) : name.type;
  const StatusOr<std::string> cached = FindCachedModel(cache, chosen);
  if (!cached.ok()) return false;
  // Without a type, the hub may have a better choice than the cache.
  if (!IsFolder(*cached)) return !chosen.empty();
  const std::string type = name.type.empty() ? TypeFor(without_type, *cached) : name.type;
  return IsAdapter(*cached) || IsReadyInType(*cached, name.repo, type, options.folder);
}

// Each of these returns the path of the model in `outline`, or an empty one if it needs no outline.

StatusOr<ModelPath> OutlineInType(const std::string& folder, const std::string& repo,
                                  const std::string& type, const std::string& models_folder,
                                  ModelOutline& outline) {
  if (IsAdapter(folder)) return ModelPath();
  if (!outline.Contains(folder) && IsReadyInType(folder, repo, type, models_folder))
    return ModelPath();
  if (IsStoredType(folder, type)) return ModelPath{folder, ""};
  KV_RETURN_IF_ERROR(CheckFolderType(folder, type));
  const StatusOr<std::string> path = outline.AddQuantized(folder, *FindQuantizeType(type));
  // A folder that cannot be quantized says why when it is opened.
  return path.ok() ? ModelPath{*path, folder} : ModelPath{folder, ""};
}

// `model` is what OutlineRepoVersion has chosen.
StatusOr<ModelPath> OutlineInTypeOfName(const ModelPath& model, const RepoName& name,
                                        const FetchOptions& options, WithoutType without_type,
                                        ModelOutline& outline) {
  if (!IsFolder(model.path)) return outline.Contains(model.path) ? model : ModelPath();
  const std::string type = name.type.empty() ? TypeFor(without_type, model.path) : name.type;
  return OutlineInType(model.path, name.repo, type, options.folder, outline);
}

StatusOr<ModelPath> OutlineUrl(FetchOptions options, ModelOutline& outline) {
  const size_t query = std::min(options.url.find_first_of("?#"), options.url.size());
  const std::string first = options.url.substr(0, query), rest = options.url.substr(query);
  const std::vector<std::filesystem::path> parts = PartsOfFile(first);
  const std::vector<Download> downloads = ListDownloads(options.folder);
  const auto is_downloaded = [&](const std::filesystem::path& part) {
    const StatusOr<Url> url = ParseHttpUrl(part.native() + rest);
    return url.ok() && std::ranges::any_of(downloads, [&url](const Download& file) {
             return file.finished() && file.url == url->text;
           });
  };
  if (FileInHubCache(options.url) || std::ranges::all_of(parts, is_downloaded)) return ModelPath();
  const std::optional<PartName> part = ReadPartName(first);
  std::string name = "model.gguf";
  for (auto number = static_cast<uint32_t>(parts.size()); number > 0; --number) {
    options.url = parts[number - 1].native() + rest;
    if (part) name = NameOfPart({"model", number, part->count}, number);
    KV_RETURN_IF_ERROR(outline.AddRemote(name, options));
  }
  return ModelPath{outline.folder() + "/" + name, ""};
}

StatusOr<FetchOptions> OptionsForHeaders(const std::string& typed, const std::string& models_dir) {
  FetchOptions options;
  options.url = typed;
  options.folder = ModelsFolder(models_dir);
  options.logs_waits = true;
  options.progress = [](const FetchProgress&) { return !Interrupted().load(); };
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  return options;
}

StatusOr<ModelPath> OutlineToLoad(const std::string& typed, const std::string& models_dir,
                                  WithoutType without_type, ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(FetchOptions options, OptionsForHeaders(typed, models_dir));
  options.retries = 1;  // FetchModel is more patient.
  options.idle_timeout = kHubPatience;
  if (const auto [folder, type] = SplitType(typed); IsFolder(folder))
    return OutlineInType(folder, "", type, options.folder, outline);
  if (const auto name = ParseRepoName(typed)) {
    if (IsReadyInCache(*name, options, without_type)) return ModelPath();
    KV_ASSIGN_OR_RETURN(const ChosenVersion version,
                        OutlineRepoVersion(*name, options, /*with=*/{}, outline));
    return OutlineInTypeOfName(version.model, *name, options, without_type, outline);
  }
  // A link with a query may be valid only once.
  if (!LooksLikeUrl(typed) || !typed.ends_with(".gguf") || typed.find('?') != std::string::npos)
    return ModelPath();
  return OutlineUrl(options, outline);
}

// Unlike those above, this also returns a model that is ready, since FetchModel would ask the hub again,
// and might then download a new commit. The path is empty only for an adapter, which must be merged.
StatusOr<ModelPath> OutlineRepoToShow(const RepoName& name, const FetchOptions& options,
                                      WithoutType without_type, Companions with,
                                      ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(const ChosenVersion version,
                      OutlineRepoVersion(name, options, with, outline));
  if (IsAdapter(version.model.path)) return ModelPath();
  LogWhyCached(name, version.why_cached);
  KV_ASSIGN_OR_RETURN(ModelPath model,
                      OutlineInTypeOfName(version.model, name, options, without_type, outline));
  if (!model.path.empty()) return model;
  return InTypeOfName(version.model, name, options, /*quiet=*/false, without_type, with);
}

StatusOr<ModelPath> OutlineToShow(const std::string& typed, const std::string& models_dir,
                                  WithoutType without_type, Companions with,
                                  ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(const FetchOptions options, OptionsForHeaders(typed, models_dir));
  if (const std::optional<RepoName> name = ParseRepoName(typed)) {
    StatusOr<ModelPath> model = OutlineRepoToShow(*name, options, without_type, with, outline);
    return model.ok() ? model : WithNameAtHub(model.status(), *name, typed);
  }
  StatusOr<ModelPath> model = OutlineUrl(options, outline);
  if (!absl::IsUnimplemented(model.status())) return model;
  return Unimplemented("{}; download the whole file with `kvasir pull`", MessageOf(model.status()));
}

// Headers are mapped in files of their real size, so `ulimit -v` stops them as it would stop the model.
Status WithLimitOnHeaders(const Status& status) {
  if (!absl::IsResourceExhausted(status) || !AreAddressesLimited()) return status;
  return ResourceExhausted("{}; raise `ulimit -v`, or use a smaller model", MessageOf(status));
}

// What loading would find before it reads the weights.
Status CheckLoadable(const ModelSource& source) {
  if (DraftHeadFile::IsAloneIn(source.gguf())) return OkStatus();  // Its model will judge it.
  KV_RETURN_IF_ERROR(CheckModel(source.gguf()));
  KV_RETURN_IF_ERROR(TextModel::Load(source.gguf()).status());
  return CheckRoomFor(source);
}

}  // namespace

Status CheckBeforeFetching(const std::string& typed, const std::string& models_dir,
                           WithoutType without_type) {
  if (typed.empty() || PathExists(typed) || FindInCatalog(typed, models_dir, without_type))
    return OkStatus();
  ModelOutline outline;
  if (outline.folder().empty()) return OkStatus();
  CatchInterrupts();
  StatusOr<ModelPath> model =
      OutlineToLoad(WithoutHubPage(typed), models_dir, without_type, outline);
  if (absl::IsCancelled(model.status())) return model.status();
  if (absl::IsResourceExhausted(model.status()) && AreAddressesLimited())
    return WithPrefix(WithLimitOnHeaders(model.status()), ShownName(typed));
  if (!model.ok() || model->path.empty()) return OkStatus();
  model->typed = ShownName(typed);
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(*model));
  return source->Explain(CheckLoadable(*source));
}

StatusOr<OutlinedModel> FetchHeaders(const std::string& argument, const std::string& models_dir,
                                     WithoutType without_type, Companions with) {
  const std::string typed = WithoutRepacked(argument), name = WithoutHubPage(typed);
  OutlinedModel outlined = {nullptr, {typed, ""}};
  // FOLDER:TYPE needs no download, and scripts use it to quantize a folder in advance.
  const bool is_local = PathExists(typed) || PathExists(typed.substr(0, typed.rfind(':'))) ||
                        (!ParseRepoName(name) && !LooksLikeUrl(name)) ||
                        FindInCatalog(typed, models_dir, without_type);
  if (is_local) {
    KV_RETURN_IF_ERROR(FetchModel(&outlined.model, models_dir, without_type));
    return outlined;
  }
  outlined.outline = std::make_unique<ModelOutline>();
  CatchInterrupts();
  const StatusOr<ModelPath> model =
      OutlineToShow(name, models_dir, without_type, with, *outlined.outline);
  if (!model.ok()) return WithSuggestion(WithLimitOnHeaders(model.status()), typed, models_dir);
  if (model->path.empty()) {
    KV_RETURN_IF_ERROR(FetchModel(&outlined.model, models_dir, without_type));
  } else {
    outlined.model = *model;
    outlined.model.typed = ShownName(typed);
  }
  std::optional<RepoFile> file = RepoFileAt(name);
  if (!file) file = OriginOfDownload(outlined.model.path, ModelsFolder(models_dir));
  if (file) {
    KV_RETURN_IF_ERROR(AddCompanionsOfFile(*file, /*may_download=*/true, with, &outlined.model,
                                           outlined.outline.get()));
  }
  return outlined;
}

}  // namespace kvasir
