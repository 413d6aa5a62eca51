#include "server/model/model_headers.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <vector>

#include "engine/loading/text_model.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/folder_weights.h"
#include "hub/repo_model.h"
#include "io/mapped_parts.h"
#include "io/terminal.h"
#include "model/config/encoders.h"
#include "model/draft/head_file.h"
#include "server/model/earlier_versions.h"
#include "server/model/hub_download.h"
#include "server/model/model_flags.h"
#include "server/model/model_room.h"
#include "server/model/model_text.h"
#include "server/model/repo_update.h"

namespace kvasir {
namespace {

// Whether the cache has a version that can be loaded as it is. PullRepo checks any newer one.
bool IsReadyInCache(const RepoName& name, const FetchOptions& options, WithoutType without_type) {
  const std::vector<RepoFiles> cache = RepoFiles::InCache(name, options.hub.cache);
  const std::string chosen = name.type.empty() ? UsualTypeOf(cache) : name.type;
  const StatusOr<std::string> cached = FindCachedModel(cache, chosen);
  if (!cached.ok()) return false;
  // Without a type, the hub may have a better choice than the cache.
  if (!IsFolder(*cached)) return !chosen.empty();
  const std::string type = TypeOfName(name, without_type, *cached);
  return IsAdapter(*cached) || ReadyInType({*cached, ""}, name.repo, type, options.folder) ||
         !EarlierVersionsOf(*cached, name, options, without_type).empty();
}

// Whether the file or folder `source` has yet to be downloaded or quantized. An adapter has no outline,
// because it must be merged with its base.
bool NeedsOutline(const std::string& source, const std::string& repo, const std::string& type,
                  const std::string& models_folder, const ModelOutline& outline) {
  if (IsAdapter(source)) return false;
  return outline.Contains(source) ||
         (IsFolder(source) && !ReadyInType({source, ""}, repo, type, models_folder));
}

// REQUIRES: NeedsOutline.
StatusOr<ModelPath> OutlineInType(const ModelPath& source, const std::string& type,
                                  ModelOutline& outline) {
  const std::string& folder = source.path;
  if (!IsFolder(folder) || IsStoredType(folder, type)) return source;
  KV_RETURN_IF_ERROR(CheckFolderType(folder, type));
  const StatusOr<std::string> path = outline.AddQuantized(folder, *FindQuantizeType(type));
  // A folder that cannot be quantized says why when it is opened.
  return path.ok() ? ModelPath{*path, folder} : source;
}

// A model for judging, or nullopt if it is left to FetchModel.
using MaybeOutlined = StatusOr<std::optional<ModelPath>>;

MaybeOutlined OutlineUrl(FetchOptions options, ModelOutline& outline) {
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
  if (FileInHubCache(options.url) || std::ranges::all_of(parts, is_downloaded)) return std::nullopt;
  const std::optional<PartName> part = ReadPartName(first);
  std::string name = "model.gguf";
  for (auto number = static_cast<uint32_t>(parts.size()); number > 0; --number) {
    options.url = parts[number - 1].native() + rest;
    if (part) name = NameOfPart({"model", number, part->count}, number);
    KV_RETURN_IF_ERROR(outline.AddRemote(name, options));
  }
  return ModelPath{outline.folder() + "/" + name, ""};
}

StatusOr<PullOptions> OptionsForHeaders(const std::string& typed, const std::string& models_dir) {
  PullOptions options;
  options.url = typed;
  options.folder = ModelsFolder(models_dir);
  options.logs_waits = true;
  options.progress = [](const FetchProgress&) { return !Interrupted().load(); };
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  return options;
}

MaybeOutlined OutlineToLoad(const std::string& typed, const std::string& models_dir,
                            WithoutType without_type, ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(PullOptions options, OptionsForHeaders(typed, models_dir));
  options.retries = 1;  // FetchModel is more patient.
  options.idle_timeout = kHubPatience;
  if (const auto [folder, type] = SplitType(typed); IsFolder(folder)) {
    if (!NeedsOutline(folder, "", type, options.folder, outline)) return std::nullopt;
    return OutlineInType({folder, ""}, type, outline);
  }
  if (const auto name = ParseRepoName(typed)) {
    if (IsReadyInCache(*name, options, without_type)) return std::nullopt;
    KV_ASSIGN_OR_RETURN(const ChosenVersion version,
                        OutlineRepoVersion(*name, options, /*with=*/{}, outline));
    const std::string type = TypeOfName(*name, without_type, version.model.path);
    if (!NeedsOutline(version.model.path, name->repo, type, options.folder, outline))
      return std::nullopt;
    return OutlineInType(version.model, type, outline);
  }
  // A link with a query may be valid only once.
  if (!LooksLikeUrl(typed) || !typed.ends_with(".gguf") || typed.find('?') != std::string::npos)
    return std::nullopt;
  return OutlineUrl(options, outline);
}

// This also returns a model that is ready, since FetchModel would ask the hub again, and might then
// download a new commit.
MaybeOutlined OutlineRepoToShow(const RepoName& name, const PullOptions& options,
                                WithoutType without_type, Companions with, ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(const ChosenVersion version,
                      OutlineRepoVersion(name, options, with, outline));
  if (IsAdapter(version.model.path)) return std::nullopt;
  LogWhyCached(name.repo, version.why_cached);
  const std::string type = TypeOfName(name, without_type, version.model.path);
  if (NeedsOutline(version.model.path, name.repo, type, options.folder, outline))
    return OutlineInType(version.model, type, outline);
  return InTypeOfName(version.model, name, options, /*quiet=*/false, without_type, with);
}

MaybeOutlined OutlineToShow(const std::string& typed, const std::string& models_dir,
                            WithoutType without_type, Companions with, ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(const PullOptions options, OptionsForHeaders(typed, models_dir));
  if (const std::optional<RepoName> name = ParseRepoName(typed)) {
    MaybeOutlined model = OutlineRepoToShow(*name, options, without_type, with, outline);
    return model.ok() ? model : WithNameAtHub(model.status(), *name, typed);
  }
  MaybeOutlined model = OutlineUrl(options, outline);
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
  const MaybeOutlined outlined =
      OutlineToLoad(WithoutHubPage(typed), models_dir, without_type, outline);
  if (absl::IsCancelled(outlined.status())) return outlined.status();
  if (absl::IsResourceExhausted(outlined.status()) && AreAddressesLimited())
    return WithPrefix(WithLimitOnHeaders(outlined.status()), ShownName(typed));
  std::optional<ModelPath> model = outlined.value_or(std::nullopt);
  if (!model.has_value()) return OkStatus();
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
  const MaybeOutlined model =
      OutlineToShow(name, models_dir, without_type, with, *outlined.outline);
  if (!model.ok()) return WithSuggestion(WithLimitOnHeaders(model.status()), typed, models_dir);
  if (!model->has_value()) {
    KV_RETURN_IF_ERROR(FetchModel(&outlined.model, models_dir, without_type));
  } else {
    outlined.model = **model;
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
