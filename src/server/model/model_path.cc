#include "server/model/model_path.h"

#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <functional>
#include <optional>
#include <string_view>
#include <utility>

#include "base/clock.h"
#include "base/strings.h"
#include "base/worker_team.h"
#include "catalog/ollama_store.h"
#include "catalog/removal.h"
#include "catalog/renames.h"
#include "catalog/replacement.h"
#include "catalog/resolve.h"
#include "catalog/shard_set.h"
#include "gguf/quoted_text.h"
#include "hub/adapted_folder.h"
#include "hub/folder_weights.h"
#include "hub/lora.h"
#include "hub/quantize.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "io/log.h"
#include "io/terminal.h"
#include "io/text_file.h"
#include "model/config/encoders.h"
#include "server/model/default_draft.h"
#include "server/model/device_choice.h"
#include "server/model/earlier_versions.h"
#include "server/model/encoder_flags.h"
#include "server/model/fetch_adapters.h"
#include "server/model/hub_download.h"
#include "server/model/model_headers.h"
#include "server/model/model_text.h"
#include "server/model/ollama_model.h"
#include "server/model/repo_update.h"

namespace kvasir {
namespace {

// The file of FILE:R8; empty if the text has another form.
std::string FileToConvert(const std::string& typed, const std::string& models_folder) {
  const size_t colon = typed.rfind(':');
  if (colon == std::string::npos || UpperCase(typed.substr(colon)) != ":R8" || PathExists(typed))
    return "";
  std::string file = typed.substr(0, colon);
  if (!PathExists(file) && file.find('/') == std::string::npos) file = models_folder + "/" + file;
  return PathExists(file) && !IsFolder(file) ? file : "";
}

// Returns the copy's path. `quantize` writes it, but only the first time.
StatusOr<std::string> GetCopy(
    const std::string& source, const std::string& repo, const std::string& type,
    const std::string& models_folder, bool quiet,
    const std::function<Status(const std::string& path, const QuantizeProgress&)>& quantize) {
  KV_ASSIGN_OR_RETURN(const ShardSet shards, ShardSet::Await(source, models_folder));
  const QuantizedCopy copy(models_folder, source, repo, type);
  StatusOr<std::string> kept = copy.Get([&](const std::string& path, const auto& has_lost_lock) {
    if (PathExists(path)) LogLine(fmt::format("warning: {} is damaged, so it is made again", path));
    if (!quiet) PrintError("quantizing to {}\n", path);
    ProgressBar bar("quantizing");
    const Status written = quantize(path, [&](double share) {
      if (!quiet) bar.Update(share);
      return !Interrupted().load() && !has_lost_lock();
    });
    return written.ok() ? shards.Confirm() : written;
  });
  if (kept.ok()) {
    // An earlier copy is whole, whatever has happened since.
    if (shards.Confirm().ok()) shards.NoteCopy(*kept);
  } else {
    RemoveEmptyCopyFolder(copy.Path());
  }
  return kept;
}

StatusOr<ModelPath> InType(const std::string& folder, const std::string& repo,
                           const std::string& type, const std::string& models_folder, bool quiet) {
  if (IsStoredType(folder, type)) return ModelPath{folder, ""};
  KV_RETURN_IF_ERROR(CheckFolderType(folder, type));
  const auto quantize = [&](const std::string& path, const QuantizeProgress& go_on) {
    return QuantizeModel(folder, *FindQuantizeType(type), path, WorkerTeam::UsableCores(), go_on);
  };
  KV_ASSIGN_OR_RETURN(const std::string path,
                      GetCopy(folder, repo, type, models_folder, quiet, quantize));
  return ModelPath{path, folder};
}

// The GGUF file `model` in R8, with the companions of the original.
StatusOr<ModelPath> InR8(ModelPath model, const std::string& repo, const std::string& models_folder,
                         bool quiet) {
  const std::string file = model.path;
  KV_ASSIGN_OR_RETURN(const bool is_converted, IsFileInR8(file));
  if (is_converted) return model;
  const auto beside = [&file](Companion kind) {
    const FoundCompanion found = FindCompanionBeside(kind, file);
    return found.is_certain ? found.path : "";
  };
  if (model.encoder.empty()) model.encoder = beside(Companion::kEncoder);
  if (model.head.empty()) model.head = beside(Companion::kHead);
  const auto convert = [&file](const std::string& path, const QuantizeProgress& go_on) {
    return ConvertFileToR8(file, path, WorkerTeam::UsableCores(), go_on);
  };
  KV_ASSIGN_OR_RETURN(model.path, GetCopy(file, repo, "R8", models_folder, quiet, convert));
  return model;
}

// [hf:]OWNER/REPO[@REVISION]/FOLDER. nullopt for a GGUF file, and for what may be a local path.
std::optional<RepoFile> SubfolderAt(std::string typed) {
  if (typed.ends_with('/')) typed.pop_back();
  const bool is_marked = typed.starts_with("hf:");
  if (UpperCase(typed).ends_with(".GGUF") ||
      (!is_marked && (LooksLikeUrl(typed) || PathExists(typed.substr(0, typed.find('/') + 1)))))
    return std::nullopt;
  return RepoFileAt(is_marked ? typed : "hf:" + typed);
}

// The base that an adapter's settings name. A snapshot in the trainer's hub cache means its repository.
std::string BaseNamedBy(const HubConfig& settings) {
  std::string base = settings.Text("base_model_name_or_path", "");
  if (IsFolder(base)) return base;
  const std::filesystem::path root = base.substr(0, base.rfind("/snapshots/"));
  const std::string repo = RepoOfCacheFolder(root.filename()), commit = CommitInPath(base);
  if (!repo.empty() && !commit.empty()) return repo + "@" + commit;
  return settings.Has("revision") ? base + "@" + settings.Text("revision") : base;
}

// Gets an adapter and its base, and returns their adapted folder. An empty `base` means the one that
// the adapter names. kUnimplemented: the two cannot be merged, but the adapter may run unmerged.
StatusOr<std::string> PullAdapted(const std::string& adapter, std::string base,
                                  const PullOptions& options, bool quiet, Companions with) {
  const auto pull = [&](const std::string& typed, bool needs_owner) -> StatusOr<ModelPath> {
    if (IsFolder(typed)) return ModelPath{typed, ""};
    std::optional<RepoName> name = ParseRepoName(typed, needs_owner);
    if (!name || !name->type.empty()) return NotFound("is no folder or repository of safetensors");
    name->type = kSafetensorsType;
    return PullRepo(*name, options, quiet, with);
  };
  const std::optional<RepoFile> subfolder = SubfolderAt(adapter);
  KV_ASSIGN_OR_RETURN(const std::string named,
                      subfolder ? PullSubfolder(*subfolder, options, quiet) : adapter);
  KV_ASSIGN_OR_RETURN(const ModelPath own, pull(named, /*needs_owner=*/true));
  KV_ASSIGN_OR_RETURN(const std::string text, ReadText(own.path + "/" + kAdapterConfigFile));
  KV_ASSIGN_OR_RETURN(const HubConfig config, ParseLoraConfig(text));
  const bool names_base = !base.empty();
  if (!names_base) base = BaseNamedBy(config);
  const StatusOr<ModelPath> found = pull(base, /*needs_owner=*/PathExists(base));
  auto path =
      found.ok() ? LinkAdaptedFolder(found->path, own.path, options.folder) : found.status();
  if (path.ok() || absl::IsCancelled(path.status()) || absl::IsInternal(path.status())) return path;
  // A name without an owner may be that of a file which `kvasir list` shows.
  const bool is_quantized = absl::IsNotFound(path.status()) ||
                            absl::IsUnimplemented(path.status()) ||
                            (!found.ok() && base.find('/') == base.npos);
  return MakeStatus(
      is_quantized && names_base ? StatusCode::kUnimplemented : StatusCode::kInvalidArgument,
      fmt::format("its base {}: {}; name the unquantized base, as in BASE --lora ADAPTER",
                  Quoted(ShownName(base), 200), MessageOf(path.status())));
}

// The folders that an adapter's or a base's name may have meant so far, the newest first.
std::vector<std::string> FoldersOfName(const std::string& typed, const std::string& hub_cache) {
  if (IsFolder(typed)) return {typed};
  const std::optional<RepoName> name = ParseRepoName(typed, /*needs_owner=*/false);
  const std::optional<RepoFile> place = name ? RepoFile{*name, ""} : SubfolderAt(typed);
  std::vector<std::string> folders;
  if (!place) return folders;
  for (const RepoFiles& snapshot : RepoFiles::InCache(place->name, hub_cache))
    folders.push_back(snapshot.folder() + "/" + place->path);
  return folders;
}

// The adapted folders that earlier commits of the adapter or of its base have left, the newest first.
std::vector<std::string> EarlierAdaptedFolders(const std::string& adapter, const std::string& base,
                                               const FetchOptions& options) {
  std::vector<std::string> folders;
  const std::vector<std::string> adapters = FoldersOfName(adapter, options.hub.cache);
  for (const std::string& own : adapters) {
    const StatusOr<HubConfig> config =
        HubConfig::Parse("", ReadText(own + "/" + kAdapterConfigFile).value_or(""));
    const std::string named = base.empty() && config.ok() ? BaseNamedBy(*config) : base;
    const std::vector<std::string> bases = FoldersOfName(named, options.hub.cache);
    for (const std::string& below : bases) {
      if (own == adapters.front() && below == bases.front()) continue;
      const std::string folder = AdaptedFolderOf(below, own, options.folder);
      if (IsFolder(folder)) folders.push_back(folder);
    }
  }
  return folders;
}

// Gives `adapted`, which PullAdapted has returned for `adapter` and `base`, a type.
StatusOr<ModelPath> AdaptedInType(const StatusOr<std::string>& adapted, const std::string& adapter,
                                  const std::string& base, const std::string& type,
                                  const FetchOptions& options, bool quiet,
                                  WithoutType without_type) {
  const RepoName name = {.repo = "", .type = type};  // Its files are not those of one repository.
  StatusOr<ModelPath> newest =
      adapted.ok()
          ? InType(*adapted, "", TypeOfName(name, without_type, *adapted), options.folder, quiet)
          : adapted.status();
  // With a named base, the newest adapter can still run unmerged.
  if (options.force || (absl::IsUnimplemented(newest.status()) && !base.empty())) return newest;
  std::vector<ModelPath> earlier;
  for (const std::string& folder : EarlierAdaptedFolders(adapter, base, options)) {
    const std::optional<ModelPath> ready =
        ReadyInType({folder, ""}, "", TypeOfName(name, without_type, folder), options.folder);
    if (ready && folder != adapted.value_or("")) earlier.push_back(*ready);
  }
  return NewestOrEarlier(std::move(newest), std::move(earlier), adapted.value_or(""),
                         ShownName(adapter), options.folder);
}

// For a name without a type. A person needs to hear it only when the copy is made.
void SayUsualType(const std::string& folder, const std::string& repo, const FetchOptions& options,
                  WithoutType without_type) {
  if (without_type == WithoutType::kOriginal || !IsFolder(folder)) return;
  const std::string type = TypeFor(without_type, folder);
  if (IsTerminal(STDERR_FILENO) &&
      PathExists(QuantizedCopy(options.folder, folder, repo, type).Path()))
    return;
  PrintError("using {}, which has faster prefill; {}:{} keeps the original weights\n", type,
             options.url, StoredType(folder));
}

StatusOr<ModelPath> PullName(const RepoName& name, const PullOptions& options, bool quiet,
                             WithoutType without_type, Companions with) {
  if (!options.sha256.empty() || !options.name.empty()) {
    return InvalidArgument("--sha256 and --name are for the URL of one file; leave them out");
  }
  KV_ASSIGN_OR_RETURN(const ModelPath newest, PullRepo(name, options, quiet, with));
  return InTypeOfName(newest, name, options, quiet, without_type, with);
}

StatusOr<ModelPath> PullUrlOrName(PullOptions options, bool quiet, WithoutType without_type,
                                  Companions with) {
  CatchInterrupts();
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  options.url = WithoutHubPage(options.url);
  const TimeUs start = SteadyClock().Now();
  ModelPath model;
  const std::optional<RepoName> name = ParseRepoName(options.url);
  if (name) {
    StatusOr<ModelPath> path = PullName(*name, options, quiet, without_type, with);
    if (!path.ok()) return WithNameAtHub(path.status(), *name, options.url);
    model = *std::move(path);
    if (QuantizedCopy::IsKept(model.path, options.folder))
      QuantizedCopy::NoteRevision(model.path, name->revision);
  } else {
    KV_ASSIGN_OR_RETURN(model.path, PullUrl(options, quiet));
  }
  if (options.has_begun->load() && (name || RepoFileAt(options.url)))
    model.download_us = SteadyClock().Now() - start;
  return model;
}

// For text that is no file, folder, name or URL: an error if its form shows what the user meant.
Status AdviseOnModelName(const std::string& typed) {
  const size_t colon = typed.rfind(':');
  if (colon != std::string::npos && PathExists(typed.substr(0, colon))) {
    return InvalidArgument(
        "{}: a file has its type already, and is converted only with :R8; leave out {}, or write "
        "another file with `kvasir quantize IN OUT TYPE`",
        typed, typed.substr(colon));
  }
  const bool is_sentence = typed.find_first_of(" ?") != std::string::npos &&
                           typed.find('/') >= typed.find(' ') && !typed.ends_with(".gguf");
  if (!is_sentence && !ParseRepoName(typed.ends_with('/') ? typed + "x" : "x/" + typed))
    return OkStatus();
  return NotFound(
      "{}: there is no such file or folder{}; a model at Hugging Face is called OWNER/REPO, such "
      "as "
      "HuggingFaceTB/SmolLM2-135M-Instruct, and `kvasir list` shows those on this machine",
      typed, is_sentence ? ", and the model comes first" : "");
}

Status FetchTyped(ModelPath* model, const std::string& models_dir, WithoutType without_type,
                  Companions with) {
  std::string* const path = &model->path;
  if (path->empty()) return OkStatus();
  if (const std::string file = FileToConvert(*path, ModelsFolder(models_dir));
      !file.empty() && model->lora.empty()) {
    const std::string shown = std::exchange(*path, file);
    KV_RETURN_IF_ERROR(FetchTyped(model, models_dir, without_type, with));
    CatchInterrupts();
    KV_ASSIGN_OR_RETURN(*model, InR8(*model, "", ModelsFolder(models_dir), /*quiet=*/false));
    model->typed = shown;
    return OkStatus();
  }
  const std::string typed = WithoutHubPage(*path);
  const auto add_companions = [&](bool may_download) {
    std::optional<RepoFile> file = RepoFileAt(typed);
    if (!file) file = OriginOfDownload(*path, ModelsFolder(models_dir));
    return file ? AddCompanionsOfFile(*file, may_download, with, model) : OkStatus();
  };
  const auto [name, type] = SplitType(typed);
  const std::vector<std::string> lora = model->lora;
  if (lora.size() > 1) return InvalidArgument("--lora takes one adapter; serve each as a model");
  const bool is_adapted = !lora.empty() || IsAdapter(name);
  if (PathExists(*path) && !is_adapted) return add_companions(/*may_download=*/false);
  const std::string shown = ShownName(*path);
  PullOptions options;
  options.url = typed;
  options.folder = ModelsFolder(models_dir);
  options.may_rename = true;
  const std::string pulled = options.folder + "/" + typed;
  if (is_adapted) {
    CatchInterrupts();
    KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
    const std::string adapter = lora.empty() ? name : WithoutHubPage(lora[0]);
    const std::string base = lora.empty() ? "" : name;
    StatusOr<std::string> both = PullAdapted(adapter, base, options, /*quiet=*/false, with);
    if (!both.ok()) both = WithPrefix(both.status(), ShownName(adapter));
    if (IsFolder(name)) without_type = WithoutType::kOriginal;
    KV_ASSIGN_OR_RETURN(
        *model, AdaptedInType(both, adapter, base, type, options, /*quiet=*/false, without_type));
  } else if (name != typed && IsFolder(name)) {
    CatchInterrupts();
    KV_ASSIGN_OR_RETURN(*model, InType(name, "", type, options.folder, /*quiet=*/false));
  } else if (const std::optional<std::string> cached = FileInHubCache(typed)) {
    *path = *cached;
  } else if (LooksLikeUrl(typed) || ParseRepoName(typed)) {
    KV_ASSIGN_OR_RETURN(*model, PullUrlOrName(options, /*quiet=*/false, without_type, with));
  } else if (typed.find('/') == std::string::npos && PathExists(pulled) && !IsFolder(pulled)) {
    *path = pulled;
  } else {
    return AdviseOnModelName(typed);
  }
  model->typed = shown;
  return add_companions(/*may_download=*/*path != pulled);
}

// For a copy that is not reached through its source.
Status CheckCopy(const std::string& path, const std::string& name, const std::string& models_dir) {
  if (!QuantizedCopy::IsKept(path, ModelsFolder(models_dir))) return OkStatus();
  std::error_code error;
  const std::string copy = std::filesystem::canonical(path, error);
  if (QuantizedCopy::IsIntact(copy)) return OkStatus();
  const std::string folder = QuantizedCopy::FolderOf(copy);
  if (!folder.empty() && !QuantizedCopy::LacksWeights(folder))
    return Internal("{}: this copy is damaged; name its source {} with a type to make it again",
                    name, folder);
  return Internal(
      "{}: its copy {} is damaged, and its source is gone; restore or pull that, or remove the "
      "copy with `kvasir rm`",
      name, copy);
}

// If none of the model's files loads, `kvasir inspect` can still show the first.
LocalModel ChooseAlternative(LocalModel model, const std::string& models_dir) {
  LocalModel chosen = ServableOllamaModel(model, models_dir).value_or(model);
  if (chosen.files.path == model.files.path) return chosen;
  model.alternatives.clear();
  LogOnce(fmt::format("{}: using {}, because its first GGUF file does not load: {}", model.name,
                      chosen.files.path,
                      MessageOf(ServableOllamaModel(model, models_dir).status())));
  return chosen;
}

Status FetchListed(const LocalModel& listed, ModelPath* model, const std::string& models_dir,
                   WithoutType without_type, Companions with) {
  KV_RETURN_IF_ERROR(WithPrefix(listed.problem, listed.name));
  const std::string typed = model->path;
  const bool is_ollamas = listed.kind == LocalModel::Kind::kOllama;
  if (is_ollamas) {
    KV_RETURN_IF_ERROR(
        WithPrefix(CheckLinkedWeights(listed, ModelsFolder(models_dir)), listed.name));
  }
  if (listed.has_namesake && UpperCase(typed) == UpperCase(listed.short_name)) {
    LogLine(fmt::format("{} means {}; `kvasir list` shows the other models of that name", typed,
                        listed.name));
  }
  const Status intact = CheckCopy(listed.argument, listed.name, models_dir);
  // The hub may still have the source of a damaged copy.
  if (!intact.ok() && !listed.is_local() && listed.lacks_source) {
    const Status pulled = FetchTyped(model, models_dir, without_type, with);
    return pulled.ok() || absl::IsCancelled(pulled) ? pulled : intact;
  }
  KV_RETURN_IF_ERROR(intact);
  if (listed.lacks_source && listed.is_local())
    LogLine(fmt::format("{} has no weights any more; using their last copy", listed.source));
  if (listed.is_renamed) LogLine(fmt::format("{} has moved to {}", listed.source, listed.input));
  if (listed.lacks_source && listed.is_outdated)
    LogLine(fmt::format("warning: a copy in another type has later weights than {}", listed.name));
  *model = listed.files;
  model->path = listed.argument;
  model->quantized_from.clear();
  KeepIfWithoutSource(*model, ModelsFolder(models_dir));
  KV_RETURN_IF_ERROR(FetchTyped(model, models_dir, without_type, with));
  model->typed = is_ollamas ? listed.name : typed;
  return OkStatus();
}

// The newest good copy of the folder that LINK:TYPE has last run, while its present target has not run.
// `present` is null if that has no copy.
const LocalModel* FindCopyOfLastTarget(const std::string& name, const LocalModel* present,
                                       const std::vector<LocalModel>& models,
                                       const std::string& models_dir) {
  const std::string target = LastLinkTargetOf(name, ModelsFolder(models_dir));
  if (target.empty()) return nullptr;
  if (present != nullptr &&
      (present->source == target || (!present->is_unproven && !present->is_outdated)))
    return nullptr;
  const std::string type = UpperCase(name.substr(name.rfind(':') + 1));
  const LocalModel* last = nullptr;
  for (const LocalModel& copy : models) {
    if (copy.kind != LocalModel::Kind::kCopy || copy.source != target || copy.type != type)
      continue;
    if (!copy.is_unproven && (last == nullptr || copy.noted_ns > last->noted_ns)) last = &copy;
  }
  return last;
}

}  // namespace

Status FetchModel(ModelPath* model, const std::string& models_dir, WithoutType without_type,
                  Companions with) {
  model->path = WithoutRepacked(model->path);
  const std::string typed = model->path;
  if (model->lora.empty()) {
    if (std::optional<LocalModel> listed = FindInCatalog(typed, models_dir, without_type)) {
      if (!listed->alternatives.empty()) listed = ChooseAlternative(*listed, models_dir);
      return FetchListed(*listed, model, models_dir, without_type, with);
    }
  }
  KV_RETURN_IF_ERROR(CheckCopy(typed, typed, models_dir));
  // A copy that stands in for unfinished or broken weights is still to be replaced.
  if (model->lost_folder.empty() || QuantizedCopy::LacksWeights(model->lost_folder))
    KeepIfWithoutSource(*model, ModelsFolder(models_dir));
  const Status status = FetchTyped(model, models_dir, without_type, with);
  if (!status.ok() || PathExists(model->path)) return WithSuggestion(status, typed, models_dir);
  const std::string suggestion = SuggestionFor(typed, models_dir);
  if (suggestion.empty()) return OkStatus();
  return NotFound("{}: there is no such file or folder{}", typed, suggestion);
}

bool UseLastCopy(ModelFlags& model, bool only_after_nan) {
  if (!model.lora.empty()) return false;
  std::string name = model.path;
  if (model.fast && IsFolder(name)) name += ":" + TypeFor(WithoutType::kFast, name);
  // An existing path goes before the short name of another one.
  if (std::error_code error; PathExists(name.substr(0, name.rfind(':'))))
    name = std::filesystem::absolute(name, error);
  const std::vector<LocalModel> models = ScanCatalog({ModelsFolder(model.models_dir), ""});
  // Under --all, a merged adapter is named by its adapted folder, which is only an argument.
  const auto is_it = [&name](const LocalModel& one) {
    return one.argument == name && !one.conversion.empty() && !one.is_renamed;
  };
  const auto listed = std::ranges::find_if(models, is_it);
  std::vector<const LocalModel*> named =
      Resolve(name, models, Naming::kOneModel).value_or(std::vector<const LocalModel*>());
  if (listed != models.end()) named.push_back(&*listed);
  const LocalModel* present = named.empty() ? nullptr : named.front();
  if (only_after_nan && (present == nullptr || !present->has_failed || present->is_outdated))
    return false;
  const LocalModel* last = FindCopyOfLastTarget(name, present, models, model.models_dir);
  if (last == nullptr && present != nullptr) last = FindLastCopy(*present, models);
  if (last == nullptr) return false;
  model.path = last->place;
  model.lost_folder = last->source;
  return true;
}

Status FetchModelToLoad(ModelPath* model, const std::string& models_dir, Companions with,
                        WithoutType without_type) {
  KV_RETURN_IF_ERROR(CheckBeforeFetching(model->path, models_dir, without_type));
  const std::string typed = model->path;
  KV_RETURN_IF_ERROR(FetchModel(model, models_dir, without_type, with));
  if (!model->preset.is_ollamas()) return OkStatus();
  const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(*model);
  if (source.ok() && CheckModel((*source)->gguf()).ok()) return OkStatus();
  // Loading would fail too, but could not name a replacement.
  const std::optional<LocalModel> listed = FindInCatalog(typed, models_dir, without_type);
  if (!listed.has_value()) return OkStatus();
  return WithPrefix(ServableOllamaModel(*listed, models_dir).status(), listed->name);
}

Status FetchModelToLoad(ModelFlags& model, Companions with) {
  const WithoutType type = model.fast ? WithoutType::kFast : WithoutType::kQuantized;
  // Unlike a repository, a folder without a type would be loaded as it is.
  if (type == WithoutType::kFast && IsFolder(model.path))
    model.path += ":" + TypeFor(type, model.path);
  if (model.is_staged) return FetchModel(&model, model.models_dir, type, with);
  return FetchModelToLoad(&model, model.models_dir, with, type);
}

StatusOr<ModelPath> InTypeOfName(const ModelPath& model, const RepoName& name,
                                 const PullOptions& options, bool quiet, WithoutType without_type,
                                 Companions with) {
  const std::string& path = model.path;
  const bool says_type = !quiet && name.type.empty();
  if (IsAdapter(path)) {
    const StatusOr<std::string> adapted = PullAdapted(path, "", options, quiet, with);
    if (says_type && adapted.ok()) SayUsualType(*adapted, "", options, without_type);
    const std::string adapter = fmt::format("hf:{}@{}", name.repo, name.revision);
    return AdaptedInType(adapted, adapter, "", name.type, options, quiet, without_type);
  }
  if (says_type) SayUsualType(path, name.repo, options, without_type);
  const std::string type = TypeOfName(name, without_type, path);
  StatusOr<ModelPath> newest = model;
  if (IsFolder(path)) {
    newest = InType(path, name.repo, type, options.folder, quiet);
  } else if (!type.empty()) {
    newest = InR8(model, name.repo, options.folder, quiet);
  }
  return NewestOrEarlier(std::move(newest), EarlierVersionsOf(path, name, options, without_type),
                         path, name.repo, options.folder);
}

StatusOr<ModelPath> PullModel(FetchOptions options, bool quiet, WithoutType without_type,
                              Companions with) {
  return PullUrlOrName({std::move(options), /*awaits_update=*/true}, quiet, without_type, with);
}

StatusOr<std::string> FetchHead(const std::string& typed, const std::string& model) {
  const std::optional<RepoName> name = ParseRepoName(WithoutHubPage(typed));
  ModelPath found;
  if (name && !PathExists(typed)) {
    KV_RETURN_IF_ERROR(
        AddCompanionsOfFile({*name, model}, /*may_download=*/true, {.head = true}, &found));
  }
  return found.head;
}

StatusOr<std::string> FetchAdapterFiles(const std::string& typed, const std::string& models_dir) {
  if (PathExists(typed)) return typed;
  PullOptions options;
  options.url = WithoutHubPage(typed);
  options.folder = ModelsFolder(models_dir);
  options.may_rename = true;
  KV_ASSIGN_OR_RETURN(options.hub, HubAccess::FromEnvironment());
  CatchInterrupts();
  if (const auto subfolder = SubfolderAt(options.url))
    return PullSubfolder(*subfolder, options, /*quiet=*/false);
  std::optional<RepoName> name = ParseRepoName(options.url);
  if (!name) {
    if (!LooksLikeUrl(options.url)) return NotFound("there is no such file or folder");
    const std::optional<std::string> cached = FileInHubCache(options.url);
    return cached.has_value() ? *cached : PullUrl(options, /*quiet=*/false);
  }
  // The PEFT folder comes first, because its conversion to GGUF loses some settings.
  const RepoName original = {name->repo, name->revision, std::string(kSafetensorsType)};
  const bool is_cached =
      FindCachedModel(RepoFiles::InCache(*name, options.hub.cache), name->type).ok();
  if (is_cached) options = {Impatient(options)};
  StatusOr<ModelPath> found = PullRepo(name->type.empty() ? original : *name, options, false, {});
  if (name->type.empty() &&
      (absl::IsNotFound(found.status()) || (is_cached && IsHubDown(found.status()))))
    found = PullRepo(*name, options, false, {});
  KV_RETURN_IF_ERROR(found.status());
  return found->path;
}

std::string NameOfModel(const std::string& typed, const std::string& path) {
  std::string name = WithoutHubPage(typed);
  if (typed != path && path.find("/blobs/sha256-") != path.npos) return typed;  // It is Ollama's.
  if (typed != path && ParseRepoName(name) && !IsFolder(typed.substr(0, typed.rfind(':'))))
    return name;
  const std::string folder = SplitType(typed).first;
  if (!IsFolder(folder)) {
    const bool is_listed = typed != path && !LooksLikeUrl(typed);
    const std::string last = typed.substr(typed.rfind('/') + 1);
    const std::string label = last.substr(0, last.find(':'));
    if (is_listed && label != last && UpperCase(typed).find(".GGUF") == typed.npos &&
        !PathExists(typed.substr(0, typed.rfind(':'))) && !PathExists(typed))
      return label;
    const bool is_converted = typed != path && UpperCase(typed).ends_with(":R8");
    return std::filesystem::path(is_converted ? typed.substr(0, typed.rfind(':')) : path).stem();
  }
  std::error_code error;
  const std::filesystem::path whole =
      (std::filesystem::absolute(folder, error) / "").lexically_normal();
  return whole.parent_path().filename();
}

std::string ExpectedNameOfModel(const std::string& typed) {
  const std::string name = WithoutHubPage(typed);
  if (LooksLikeUrl(name) && !ParseRepoName(name)) return ShownName(name);
  const bool is_file = !ParseRepoName(name) && typed.find(':') == std::string::npos;
  const std::string expected = NameOfModel(typed, is_file || PathExists(typed) ? typed : "");
  return expected.empty() ? typed : expected;
}

Status FetchWithEncoder(ModelFlags& model, bool with_head) {
  EncoderFlags& encoder = model.encoder_flags;
  const bool is_named = !encoder.path.empty();
  KV_RETURN_IF_ERROR(FetchWithAdapters(model, {!encoder.off && !is_named, with_head}));
  if (encoder.off || !is_named) return OkStatus();
  ModelPath named = {encoder.path, ""};
  KV_RETURN_IF_ERROR(
      WithPrefix(FetchModel(&named, model.models_dir, WithoutType::kOriginal), "--mmproj"));
  encoder.path = named.quantized_from.empty() ? named.path : named.quantized_from;
  return OkStatus();
}

Status FetchWithDraft(ModelFlags& model, SpeculationFlag& speculate) {
  ModelPath& draft = speculate.draft;
  if (!speculate.names_draft()) {
    const OpenNeeds needs = speculate.Needs();
    KV_RETURN_IF_ERROR(FetchWithEncoder(model, needs.own_head));
    if (!needs.default_draft) return OkStatus();
    return FetchDefaultDraft(model, model.models_dir, ExpectedProfile(model), /*quiet=*/false);
  }
  if (speculate.value() == Speculation::kOff) {
    return InvalidArgument("--draft does not go with --speculate off; leave one of them out");
  }
  const std::string typed = draft.path;
  const bool is_own_repo = model.path == typed || model.path.starts_with(typed + ":") ||
                           model.path.starts_with("hf:" + typed + "/");
  KV_RETURN_IF_ERROR(FetchWithEncoder(model, is_own_repo));
  // The model's own repository stands for its head, and so does one that has no whole model.
  if (is_own_repo && !model.head.empty()) draft.path = model.head;
  const Status fetched = FetchModelToLoad(&draft, model.models_dir);
  if (fetched.code() != StatusCode::kUnimplemented) return WithPrefix(fetched, "--draft");
  KV_ASSIGN_OR_RETURN(draft.path, FetchHead(typed, model.path));
  return draft.path.empty() ? WithPrefix(fetched, "--draft") : OkStatus();
}

}  // namespace kvasir
