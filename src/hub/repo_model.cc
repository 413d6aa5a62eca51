#include "hub/repo_model.h"

#include <fnmatch.h>

#include <algorithm>
#include <filesystem>
#include <set>
#include <tuple>
#include <vector>

#include "base/byte_size.h"
#include "base/strings.h"
#include "hub/adapted_folder.h"
#include "hub/encoder_folder.h"
#include "hub/family.h"
#include "hub/file_pieces.h"
#include "hub/folder_weights.h"
#include "hub/lora.h"
#include "hub/model_outline.h"
#include "hub/safetensors.h"
#include "hub/text_files.h"
#include "hub/vector_files.h"
#include "io/mapped_parts.h"
#include "io/text_file.h"
#include "model/config/quantize_plan.h"

namespace kvasir {
namespace {

// Such a word may also be in the name of a whole model, such as one that has its MTP layers.
bool MayBeAccessory(const std::string& path) {
  const auto words = {"MTP",       "DFLASH", "DSPARK",  "EAGLE",     "DRAFT",  "SPECULATOR",
                      "ASSISTANT", "VISION", "ENCODER", "PROJECTOR", "IMATRIX"};
  const std::string name = UpperCase(path);
  return std::ranges::any_of(
      words, [&](const char* word) { return name.find(word) != std::string::npos; });
}

struct GgufChoice {
  std::string path;  // Its first part, if it has several.
  std::string type;
  uint64_t bytes = 0;
};

std::vector<GgufChoice> GgufChoices(const RepoFiles& repo) {
  std::vector<GgufChoice> choices;
  for (const auto& [path, file] : repo.files()) {
    if (!IsLanguageGguf(path)) continue;
    const std::optional<PartName> part = ReadPartName(path);
    const std::string first = part ? NameOfPart(*part, 1) : path;
    if (choices.empty() || choices.back().path != first) {
      choices.push_back({first, TypeInFileName(path)});
    }
    choices.back().bytes += file.bytes;
  }
  // An accessory stands beside a model of its type, or is far smaller than each model.
  std::set<std::string> types;
  uint64_t least_bytes = UINT64_MAX;
  for (const GgufChoice& choice : choices) {
    if (MayBeAccessory(choice.path)) continue;
    types.insert(choice.type);
    least_bytes = std::min(least_bytes, choice.bytes);
  }
  std::erase_if(choices, [&](const GgufChoice& choice) {
    return !types.empty() && MayBeAccessory(choice.path) &&
           (types.contains(choice.type) || choice.bytes < least_bytes / 2);
  });
  return choices;
}

// A draft in BF16 can be as large as its ternary model, so only names count here. A word that all
// files have is a part of the model's name. A cache may hold only a draft, but then the repository's
// name lacks the method.
std::vector<GgufChoice> WithoutDrafts(std::vector<GgufChoice> choices, const RepoFiles& repo) {
  for (const std::string_view word :
       {"DFLASH", "DSPARK", "EAGLE3", "EAGLE", "DRAFT", "SPECULATOR"}) {
    const auto has_word = [pattern = fmt::format("*[!A-Z]{}*", word)](const GgufChoice& choice) {
      return fnmatch(pattern.c_str(), UpperCase("/" + choice.path).c_str(), 0) == 0;
    };
    const bool is_method = word == "DFLASH" || word == "DSPARK" || word == "EAGLE3";
    if (!std::ranges::all_of(choices, has_word) || (is_method && !has_word({repo.folder(), ""})))
      std::erase_if(choices, has_word);
  }
  return choices;
}

// 2 for Q2_K and UD-IQ2_M. Other quantized types count as 4, and floats as 16.
int BitsOf(const GgufChoice& choice) {
  const size_t at = choice.type.find('Q') + 1;
  if (at > 0 && choice.type[at] >= '1' && choice.type[at] <= '3') return choice.type[at] - '0';
  return choice.type.ends_with("16") || choice.type.ends_with("32") ? 16 : 4;
}

// For a repository without Q4_K_M. REQUIRES: there is a choice.
std::string NextBestType(const std::vector<GgufChoice>& choices) {
  // A model that is published only in one or two bits and in floats was trained for those bits.
  const bool is_ternary = std::ranges::all_of(choices, [](const GgufChoice& choice) {
    return BitsOf(choice) <= 2 || BitsOf(choice) == 16;
  });
  const auto rank = [is_ternary](const GgufChoice& choice) {
    const bool is_unreadable =
        fnmatch("@(TQ*|*PQ2_0*|Q2*_G128)", choice.type.c_str(), FNM_EXTMATCH) == 0;
    const bool is_coarse = BitsOf(choice) < 4;
    return std::tuple(is_unreadable, choice.type != "Q8_0", is_coarse != is_ternary,
                      is_coarse ? ~choice.bytes : choice.bytes);
  };
  return std::ranges::min(choices, {}, rank).type;
}

std::vector<GgufChoice> ChoicesOfType(const std::vector<GgufChoice>& choices,
                                      const std::string& type) {
  std::vector<std::string> spellings = {type, "UD-" + type};
  // Beside these, the file called Q2_0 has groups of 128, which cannot be read.
  if (type == "Q2_0") spellings.insert(spellings.begin(), {"Q2_0_G64", "Q2_G64"});
  for (const std::string& spelling : spellings) {
    std::vector<GgufChoice> found = choices;
    std::erase_if(found, [&](const GgufChoice& choice) { return choice.type != spelling; });
    if (!found.empty()) return found;
  }
  return {};
}

std::string ShowChoices(const std::vector<GgufChoice>& choices, std::string GgufChoice::*what) {
  return JoinTexts(choices, ", ", [what](const GgufChoice& choice) {
    return fmt::format("{} ({})", choice.*what, ShownBytes(choice.bytes));
  });
}

RepoModel GgufParts(const std::string& first) {
  RepoModel model = {first, {}};
  const std::optional<PartName> part = ReadPartName(first);
  for (uint32_t number = 2; part && number <= std::min(part->count, kMaxFileParts); ++number) {
    model.weights.push_back(NameOfPart(*part, number));
  }
  model.weights.push_back(first);
  return model;
}

StatusOr<std::string> GetTextOf(const RepoFiles& repo, const std::string& name) {
  KV_ASSIGN_OR_RETURN(const std::string path, repo.Get(name));
  return ReadText(path);
}

StatusOr<RepoModel> ChooseSafetensors(const RepoFiles& repo, const std::string& type) {
  KV_ASSIGN_OR_RETURN(const std::string config, GetTextOf(repo, "config.json"));
  KV_RETURN_IF_ERROR(CheckHubConfig(config));
  if (!type.empty()) KV_RETURN_IF_ERROR(CheckFolderType(repo.folder(), type));
  const auto is_there = [&](std::string_view name) {
    return repo.files().contains(std::string(name));
  };
  const auto* tokenizer = std::ranges::find_if(kTokenizerFileNames, is_there);
  if (tokenizer == std::end(kTokenizerFileNames)) tokenizer = kTokenizerFileNames;
  KV_RETURN_IF_ERROR(repo.Get(std::string(*tokenizer)).status());
  for (const std::string_view name : kTextFileNames) {
    if (is_there(name)) KV_RETURN_IF_ERROR(repo.Get(std::string(name)).status());
  }
  for (const auto& [path, file] : repo.files()) {
    if (is_there("modules.json") && IsVectorFile(path)) KV_RETURN_IF_ERROR(repo.Get(path).status());
  }
  constexpr const char* kIndex = "model.safetensors.index.json";
  if (is_there(kIndex)) KV_RETURN_IF_ERROR(repo.Get(kIndex).status());
  std::set<std::string> weights = {"model.safetensors"};
  if (!repo.files().contains("model.safetensors")) {
    KV_ASSIGN_OR_RETURN(const std::string text, GetTextOf(repo, kIndex));
    KV_ASSIGN_OR_RETURN(const auto index, ReadShardIndex(text));
    weights.clear();
    for (const auto& [tensor, file] : index) weights.insert(file);
  }
  return RepoModel{"", {weights.begin(), weights.end()}};
}

// `folder` is empty, or ends with a slash.
Status GetAdapterSettings(const RepoFiles& repo, const std::string& folder) {
  if (repo.files().contains(folder + "adapters.safetensors") &&
      !repo.files().contains(folder + kAdapterWeightsFile))
    return InvalidArgument("{}", kMlxRefusal);
  for (const auto& [path, file] : repo.files()) {
    if (!path.starts_with(folder)) continue;
    const std::string name = path.substr(folder.size());
    if (IsVectorFile(name) ||
        fnmatch("*.@(json|jinja)", name.c_str(), FNM_EXTMATCH | FNM_PATHNAME) == 0)
      KV_RETURN_IF_ERROR(repo.Get(path).status());
  }
  return OkStatus();
}

// The end of a message. Empty if no folder that begins with `start` has an adapter.
std::string AdviceOnAdapterFolders(const RepoFiles& repo, const std::string& start) {
  constexpr size_t kMaxShownFolders = 8;
  std::vector<std::string> folders;
  for (const auto& [path, file] : repo.files()) {
    if (path.starts_with(start) && path.ends_with(std::string("/") + kAdapterConfigFile) &&
        folders.size() < kMaxShownFolders)
      folders.push_back(path.substr(0, path.rfind('/')));
  }
  if (folders.empty()) return "";
  return "; write an adapter's folder after the repository's name, such as " +
         JoinTexts(folders, ", ");
}

}  // namespace

StatusOr<std::string> GetRepoAdapter(const RepoFiles& repo, const std::string& subfolder) {
  if (!repo.files().contains(subfolder + "/" + kAdapterConfigFile)) {
    const std::string below = AdviceOnAdapterFolders(repo, subfolder);
    return NotFound("the repository has no {}/{}{}", subfolder, kAdapterConfigFile,
                    below.empty() ? AdviceOnAdapterFolders(repo, "") : below);
  }
  KV_RETURN_IF_ERROR(GetAdapterSettings(repo, subfolder + "/"));
  KV_RETURN_IF_ERROR(repo.Get(subfolder + "/" + kAdapterWeightsFile).status());
  return repo.folder() + "/" + subfolder;
}

StatusOr<RepoModel> ChooseRepoModel(const RepoFiles& repo, const std::string& type) {
  const std::string gguf_type = type.empty() ? std::string(kDefaultGgufType) : type;
  const std::vector<GgufChoice> choices = WithoutDrafts(GgufChoices(repo), repo);
  const bool has_safetensors = repo.files().contains("model.safetensors") ||
                               repo.files().contains("model.safetensors.index.json");
  if (!has_safetensors && repo.files().contains(kAdapterConfigFile) &&
      (choices.empty() || type == kSafetensorsType)) {
    KV_RETURN_IF_ERROR(GetAdapterSettings(repo, ""));
    return RepoModel{"", {kAdapterWeightsFile}};
  }
  if (!has_safetensors && choices.empty()) {
    const std::string advice = AdviceOnAdapterFolders(repo, "");
    if (!advice.empty()) return InvalidArgument("it has adapters only in subfolders{}", advice);
  }
  // Four bits are too few for an encoder.
  if (type.empty() && repo.has_encoder_gguf()) {
    if (has_safetensors) return ChooseSafetensors(repo, "");
    for (const char* fine : {"Q8_0", "F16", "BF16", "F32"})
      if (!ChoicesOfType(choices, fine).empty()) return ChooseRepoModel(repo, fine);
  }
  const std::vector<GgufChoice> found = ChoicesOfType(choices, gguf_type);
  if (found.size() == 1) return GgufParts(found[0].path);
  if (found.size() > 1) {
    return InvalidArgument("several files have the type {}; name one as hf:OWNER/REPO/FILE: {}",
                           gguf_type, ShowChoices(found, &GgufChoice::path));
  }
  if (type == kSafetensorsType) return ChooseSafetensors(repo, "");
  if (has_safetensors &&
      (choices.empty() || type.empty() || type == "BF16" || FindQuantizeType(type) != nullptr)) {
    return ChooseSafetensors(repo, type);
  }
  for (const char* fine : {"Q8_0", "BF16", "F16"}) {
    if (type == "R8" && !ChoicesOfType(choices, fine).empty()) return ChooseRepoModel(repo, fine);
  }
  if (!choices.empty() && type == "R8") {
    return NotFound("R8 is made from a file in Q8_0, F16 or BF16; write one of these instead: {}",
                    ShowChoices(choices, &GgufChoice::type));
  }
  if (!choices.empty() && type.empty()) {
    const std::string next_best = NextBestType(choices);
    if (!next_best.empty()) return ChooseRepoModel(repo, next_best);
  }
  for (const auto& [path, file] : repo.files()) {
    const std::string whole = WholeOfPiece(path);
    if (whole.empty() || (!type.empty() && TypeInFileName(whole) != type)) continue;
    return Unimplemented("{} was cut into pieces; download them, and join them with `cat`", whole);
  }
  if (!choices.empty()) {
    return NotFound("no file has the type {}; write one of these after a colon: {}", gguf_type,
                    ShowChoices(choices, &GgufChoice::type));
  }
  if (repo.files().contains("pytorch_model.bin") ||
      repo.files().contains("pytorch_model.bin.index.json")) {
    return Unimplemented("it has neither a GGUF file nor model.safetensors; {}", kPickleAdvice);
  }
  return Unimplemented(
      "it has neither a GGUF file nor model.safetensors; choose another repository");
}

StatusOr<std::string> GetRepoModel(const RepoFiles& repo, const std::string& type) {
  KV_ASSIGN_OR_RETURN(const RepoModel model, ChooseRepoModel(repo, type));
  for (const std::string& file : model.weights) KV_RETURN_IF_ERROR(repo.Get(file).status());
  return model.file.empty() ? repo.folder() : repo.folder() + "/" + model.file;
}

StatusOr<std::string> OutlineRepoModel(const RepoFiles& repo, const std::string& type,
                                       ModelOutline& outline) {
  KV_ASSIGN_OR_RETURN(const RepoModel model, ChooseRepoModel(repo, type));
  const auto is_kept = [&repo](const std::string& file) { return repo.IsKept(file); };
  if (std::ranges::all_of(model.weights, is_kept)) return GetRepoModel(repo, type);
  KV_RETURN_IF_ERROR(repo.Outline(model.weights, outline));
  return model.file.empty() ? outline.folder() : outline.folder() + "/" + model.file;
}

std::vector<std::string> GgufModelsOf(const RepoFiles& repo) {
  std::vector<std::string> paths;
  for (const GgufChoice& choice : GgufChoices(repo)) paths.push_back(choice.path);
  return paths;
}

Status GetImageSettings(const RepoFiles& repo) {
  for (const std::string_view name : kImageFileNames) {
    if (!repo.files().contains(std::string(name))) continue;
    KV_RETURN_IF_ERROR(repo.Get(std::string(name)).status());
  }
  return OkStatus();
}

StatusOr<std::string> GetRepoCompanion(const RepoFiles& repo, Companion kind,
                                       const std::string& model, ModelOutline* outline) {
  std::map<std::string, uint64_t> bytes_by_path;
  for (const auto& [path, file] : repo.files()) bytes_by_path[path] = file.bytes;
  const std::string path = ChooseCompanion(kind, model, bytes_by_path).path;
  if (path.empty()) return path;
  return outline != nullptr ? repo.GetHeader(path, *outline) : repo.Get(path);
}

Status RememberWithDownloads(const RepoFiles& repo) {
  for (const auto& [path, file] : repo.files()) {
    // Not the weights of a folder, which would then look complete without its changed settings.
    const bool stands_alone =
        UpperCase(path).ends_with(".GGUF") || std::ranges::count(kImageFileNames, path) > 0;
    if (stands_alone && repo.IsKept(path)) repo.Get(path).IgnoreError();
  }
  return repo.Remember();
}

StatusOr<CachedModel> ChooseCachedModel(std::span<const RepoFiles> snapshots,
                                        const std::string& type) {
  Status first;
  std::vector<std::string> versions, unnamed;
  for (const RepoFiles& snapshot : snapshots) {
    const StatusOr<std::string> path = GetRepoModel(snapshot, type);
    if (path.ok()) (snapshot.is_unnamed() ? unnamed : versions).push_back(*path);
    first.Update(path.status());
  }
  // An unnamed snapshot may be another branch's model that the user has pulled by its commit. So it
  // only stands in if none of the branch's own versions can run at all.
  if (!versions.empty()) {
    CachedModel own = BestVersionOf(versions);
    if (unnamed.empty()) return own;
    const StatusOr<bool> is_broken = ModelVersion(own.path).IsBroken();
    own.is_certain &= is_broken.ok();
    if (!is_broken.value_or(false)) return own;
  }
  versions.insert(versions.end(), unnamed.begin(), unnamed.end());
  if (versions.empty()) return first.ok() ? NotFound("it is not in the hub's cache") : first;
  return BestVersionOf(versions);
}

StatusOr<std::string> FindCachedModel(std::span<const RepoFiles> snapshots,
                                      const std::string& type) {
  KV_ASSIGN_OR_RETURN(const CachedModel cached, ChooseCachedModel(snapshots, type));
  return cached.path;
}

std::string FindCachedCompanion(std::span<const RepoFiles> snapshots, Companion kind,
                                const std::string& model) {
  std::string newest;
  for (const RepoFiles& snapshot : snapshots) {
    std::string path = GetRepoCompanion(snapshot, kind, model).value_or("");
    if (!path.empty() && model.starts_with(snapshot.folder())) return path;
    if (newest.empty()) newest = path;
  }
  return newest;
}

ModelPath WithCachedCompanions(const std::string& path, std::span<const RepoFiles> snapshots) {
  if (!IsLanguageGguf(path)) return {path, ""};
  return {path, "", "", FindCachedCompanion(snapshots, Companion::kEncoder, path),
          FindCachedCompanion(snapshots, Companion::kHead, path)};
}

void RememberUsualType(const RepoFiles& repo, const std::string& path) {
  repo.SetUsualType(path == repo.folder() ? std::string(kSafetensorsType) : TypeInFileName(path));
}

std::string UsualTypeOf(std::span<const RepoFiles> snapshots) {
  if (snapshots.empty()) return "";
  std::string type = snapshots.front().UsualType();
  if (!type.empty() && FindCachedModel(snapshots, type).ok()) return type;
  type = kDefaultGgufType;
  return IsLanguageGguf(FindCachedModel(snapshots, type).value_or("")) ? type : "";
}

std::optional<RepoFile> RepoFileAt(const std::string& url) {
  const StatusOr<Url> parsed = ParseHttpUrl(url);
  if (!parsed.ok() || !parsed->text.starts_with(fmt::format("{}/", kHuggingFace))) return {};
  constexpr std::string_view kResolve = "/resolve/";
  std::string text = parsed->WithoutQuery().substr(kHuggingFace.size() + 1);
  const size_t at = text.find(kResolve);
  if (at == std::string::npos) return {};
  const size_t end = EndOfRepository(text.replace(at, kResolve.size(), "@"));
  const std::optional<RepoName> name = ParseRepoName("hf:" + text.substr(0, end));
  if (!name || end == text.size()) return {};
  return RepoFile{*name, PercentDecoded(text.substr(end + 1))};
}

std::optional<RepoFile> OriginOfDownload(const std::string& path,
                                         const std::string& models_folder) {
  for (const Download& download : ListDownloads(models_folder)) {
    std::error_code error;
    if (std::filesystem::equivalent(download.path, path, error)) return RepoFileAt(download.url);
  }
  return {};
}

std::optional<std::string> FindRepoDownload(const RepoName& name,
                                            const std::string& models_folder) {
  const std::string start =
      fmt::format("{}/{}/resolve/{}/", kHuggingFace, name.repo, WithEncodedSlashes(name.revision));
  for (const Download& download : ListDownloads(models_folder)) {
    if (download.finished() && download.url.starts_with(start) && IsLanguageGguf(download.url) &&
        TypeInFileName(download.url) == (name.type.empty() ? kDefaultGgufType : name.type) &&
        MappedParts::Open(download.path).ok()) {
      return download.path;
    }
  }
  return {};
}

}  // namespace kvasir
