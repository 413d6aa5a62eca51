#include "server/model/model_text.h"

#include <filesystem>
#include <string_view>
#include <vector>

#include "base/strings.h"
#include "catalog/ollama_store.h"
#include "catalog/resolve.h"
#include "hub/folder_weights.h"
#include "hub/repo_model.h"
#include "io/mapped_parts.h"
#include "server/model/model_flags.h"

namespace kvasir {

std::string TypeFor(WithoutType without_type, const std::string& folder) {
  return without_type == WithoutType::kFast ? "R8" : DefaultFolderType(folder);
}

bool PathExists(const std::string& path) {
  std::error_code error;
  return std::filesystem::exists(std::filesystem::symlink_status(path, error));
}

bool IsFolder(const std::string& path) {
  std::error_code error;
  return std::filesystem::is_directory(path, error);
}

std::string ShownName(const std::string& typed) { return typed.substr(0, typed.find('?')); }

std::pair<std::string, std::string> SplitType(const std::string& typed) {
  const std::string name = typed.substr(0, typed.rfind(':'));
  const bool has_type = ParseRepoName(name) || (IsFolder(name) && !LooksLikeUrl(typed));
  if (name == typed || PathExists(typed) || !has_type) return {typed, ""};
  return {name, UpperCase(typed.substr(name.size() + 1))};
}

Status WithNameAtHub(const Status& status, const RepoName& name, const std::string& typed) {
  if (absl::IsCancelled(status)) return status;
  // In "models/llama", the user has more likely mistyped a path.
  const bool may_be_path = IsFolder(name.repo.substr(0, name.repo.find('/')));
  return WithPrefix(
      status, may_be_path ? typed + " is no file or folder, and as a name at the hub" : typed);
}

std::optional<std::string> FileInHubCache(const std::string& url) {
  const std::optional<RepoFile> file = RepoFileAt(url);
  const StatusOr<HubAccess> hub = HubAccess::FromEnvironment();
  if (!url.starts_with("hf:") || !file || !hub.ok()) return {};
  for (const RepoFiles& snapshot : RepoFiles::InCache(file->name, hub->cache)) {
    const StatusOr<std::string> path = snapshot.Get(file->path);
    if (path.ok() && MappedParts::Open(*path).ok()) return *path;
  }
  return {};
}

std::string WithoutHubPage(const std::string& typed) {
  std::string_view rest = typed;
  const bool has_scheme = rest.starts_with("https://");
  if (has_scheme) rest.remove_prefix(8);
  const std::string_view host = rest.substr(0, rest.find('/'));
  if ((host != "huggingface.co" && host != "hf.co") || host == rest) return typed;
  rest = rest.substr(host.size() + 1, rest.find_first_of("?#") - host.size() - 1);
  if (rest.ends_with('/')) rest.remove_suffix(1);
  const std::string_view repo = rest.substr(0, EndOfRepository(rest));
  const std::string_view page = rest.substr(repo.size());
  if (!ParseRepoName(repo)) return typed;
  if (page.empty() || page == "/tree/main") return std::string(repo);
  if (page.starts_with("/tree/")) return fmt::format("{}@{}", repo, page.substr(6));
  if (page.starts_with("/blob/")) return fmt::format("hf:{}@{}", repo, page.substr(6));
  return typed;
}

std::optional<LocalModel> FindInCatalog(const std::string& typed, const std::string& models_dir,
                                        WithoutType without_type) {
  const StatusOr<HubAccess> hub = HubAccess::FromEnvironment();
  if (typed.empty() || !hub.ok()) return std::nullopt;
  const std::string usual_type = without_type == WithoutType::kFast ? "R8"
                                 : without_type == WithoutType::kOriginal
                                     ? std::string(kSafetensorsType)
                                     : "";
  const CatalogPlaces places = {ModelsFolder(models_dir), hub->cache, OllamaStores()};
  const std::string name = WithoutHubPage(typed);
  std::optional<LocalModel> model = ResolveToRun(name, usual_type, places);
  // Ollama's names may begin with hf.co.
  if (model.has_value() || name == typed) return model;
  const std::optional<RepoName> repo = ParseRepoName(name);
  const bool is_cached =
      repo && FindCachedModel(RepoFiles::InCache(*repo, hub->cache), repo->type).ok();
  return is_cached ? std::nullopt : ResolveToRun(typed, usual_type, places);
}

std::string SuggestionFor(const std::string& typed, const std::string& models_dir) {
  const StatusOr<HubAccess> hub = HubAccess::FromEnvironment();
  if (typed.empty() || LooksLikeUrl(typed) || !hub.ok()) return "";
  std::vector<std::string> names;
  for (const LocalModel& model : ScanOffers({ModelsFolder(models_dir), hub->cache, OllamaStores()}))
    names.push_back(model.has_namesake && !model.aliases.empty() ? model.aliases.front()
                                                                 : model.name);
  return SuggestModelName(typed, names);
}

Status WithSuggestion(const Status& status, const std::string& typed,
                      const std::string& models_dir) {
  if (!absl::IsNotFound(status) && !absl::IsPermissionDenied(status)) return status;
  return MakeStatus(status.code(),
                    std::string(MessageOf(status)) + SuggestionFor(typed, models_dir));
}

std::string WithoutRepacked(const std::string& typed) {
  const bool has_suffix = UpperCase(typed).ends_with(kRepackedSuffix) && !PathExists(typed);
  return has_suffix ? typed.substr(0, typed.rfind(':')) : typed;
}

}  // namespace kvasir
