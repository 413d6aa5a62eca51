#include "server/model/earlier_versions.h"

#include <set>
#include <utility>

#include "hub/folder_weights.h"
#include "hub/quantize.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "hub/repo_version.h"
#include "server/model/model_text.h"
#include "server/model/repo_update.h"

namespace kvasir {

std::string TypeOfName(const RepoName& name, WithoutType without_type, const std::string& source) {
  if (!IsFolder(source)) return name.type == "R8" ? name.type : "";
  if (!name.type.empty()) return name.type;
  return without_type == WithoutType::kOriginal ? StoredType(source)
                                                : TypeFor(without_type, source);
}

std::optional<ModelPath> ReadyInType(ModelPath source, const std::string& repo,
                                     const std::string& type, const std::string& models_folder) {
  const bool is_folder = IsFolder(source.path);
  if (type.empty() || (is_folder && IsStoredType(source.path, type))) return source;
  const std::string copy = QuantizedCopy(models_folder, source.path, repo, type).Path();
  if (PathExists(copy)) {
    if (is_folder) source.quantized_from = source.path;
    source.path = copy;
    return source;
  }
  if (!is_folder && IsFileInR8(source.path).value_or(false)) return source;
  return std::nullopt;
}

std::vector<ModelPath> EarlierVersionsOf(const std::string& newest, const RepoName& name,
                                         const FetchOptions& options, WithoutType without_type) {
  const std::vector<RepoFiles> cache = RepoFiles::InCache(name, options.hub.cache);
  std::vector<ModelPath> earlier;
  if (options.force || cache.size() < 2) return earlier;
  const std::string wanted = name.type.empty() ? UsualTypeOf(cache) : name.type;
  ModelVersion chosen(newest);
  std::set<std::string> contents = {chosen.content()};  // Many commits change only the README.
  for (const RepoFiles& snapshot : cache) {
    const StatusOr<std::string> path = GetRepoModel(snapshot, wanted);
    if (!path.ok()) continue;
    ModelVersion version(*path);
    if (contents.contains(version.content())) continue;
    contents.insert(version.content());
    std::optional<ModelPath> ready =
        ReadyInType(WithCachedCompanions(*path, cache), name.repo,
                    TypeOfName(name, without_type, *path), options.folder);
    if (ready.has_value() && version.RegressionFrom(chosen).value_or("").empty())
      earlier.push_back(*std::move(ready));
  }
  return earlier;
}

std::vector<ModelPath> StandInsAfter(const Status& failure, std::vector<ModelPath> earlier,
                                     const std::string& models_folder) {
  if (absl::IsCancelled(failure)) return {};
  std::erase_if(earlier, [&models_folder](const ModelPath& model) {
    return QuantizedCopy::IsKept(model.path, models_folder) && !QuantizedCopy::IsIntact(model.path);
  });
  return earlier;
}

std::string SourceOfModel(const ModelPath& model) {
  if (!model.quantized_from.empty()) return model.quantized_from;
  const std::string source = QuantizedCopy::FolderOf(model.path);
  return source.empty() ? model.path : source;
}

StatusOr<ModelPath> NewestOrEarlier(StatusOr<ModelPath> newest, std::vector<ModelPath> earlier,
                                    const std::string& source, const std::string& name,
                                    const std::string& models_folder) {
  if (!newest.ok()) {
    const Status failure = newest.status();
    earlier = StandInsAfter(failure, std::move(earlier), models_folder);
    if (earlier.empty()) return failure;
    // Weights that are not numbers show only when they are quantized. The type has worked for another
    // commit, so the fault is this one's.
    if (absl::IsInvalidArgument(failure))
      ModelVersion(source).NoteBroken(std::string(MessageOf(failure)));
    LogWhyCached(name, WhyNotTaken(source, failure));
    newest = earlier.front();
    earlier.erase(earlier.begin());
  }
  newest->earlier = std::move(earlier);
  return newest;
}

}  // namespace kvasir
