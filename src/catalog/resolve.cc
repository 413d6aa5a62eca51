#include "catalog/resolve.h"

#include <algorithm>
#include <filesystem>
#include <set>
#include <utility>

#include "base/strings.h"
#include "catalog/renames.h"
#include "hub/adapted_folder.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "model/encoder/text_settings.h"
#include "text/edit_distance.h"

namespace kvasir {
namespace {

// Where ":TYPE" begins, or the text's end.
size_t TypeStart(const std::string& name) {
  return std::min(name.find(':', name.rfind('/') + 1), name.size());
}

std::string WithTypeInCapitals(const std::string& name) {
  return name.substr(0, TypeStart(name)) + UpperCase(name.substr(TypeStart(name)));
}

// The text as it is, and as a path without and with its links followed.
std::vector<std::string> SpellingsOf(const std::string& text) {
  const std::string stem = text.substr(0, TypeStart(text)), rest = text.substr(stem.size());
  std::error_code error;
  const std::filesystem::path whole =
      (std::filesystem::absolute(stem, error) / "").lexically_normal().parent_path();
  return {text, whole.string() + rest,
          std::filesystem::weakly_canonical(whole, error).string() + rest};
}

std::vector<const LocalModel*> MatchesOf(const std::string& text,
                                         const std::vector<LocalModel>& models, Naming naming) {
  const std::string wanted = WithTypeInCapitals(text);
  const auto is_it = [&](const LocalModel& model) {
    return WithTypeInCapitals(model.name) == wanted;
  };
  const auto exact = std::ranges::find_if(models, is_it);
  std::vector<const LocalModel*> matches, ollamas;
  for (const LocalModel& model : models) {
    const bool is_ollamas = model.kind == LocalModel::Kind::kOllama;
    const auto fits = [&](const std::string& name) {
      // Ollama ignores the case of a whole name.
      const std::string own = is_ollamas ? UpperCase(name) : WithTypeInCapitals(name);
      const std::string start = is_ollamas ? UpperCase(text) : wanted;
      // The name of a parent folder may have a colon too.
      return own == start || (naming == Naming::kAllParts && own.starts_with(start + ":") &&
                              own.find('/', start.size()) == std::string::npos);
    };
    // The whole name of one entry never reaches those of other sources or commits.
    if (exact != models.end() && model.source != exact->source && !model.source.empty()) continue;
    // OWNER/REPO:TYPE means main, also if main has no copy.
    const bool is_other_revision =
        !model.owns_short_name && !model.is_local() && TypeStart(text) < text.size();
    const bool takes_short_name = naming == Naming::kOneModel
                                      ? model.owns_short_name
                                      : exact == models.end() && !is_other_revision;
    if (fits(model.name) || std::ranges::any_of(model.aliases, fits) ||
        (takes_short_name && fits(model.short_name)))
      (is_ollamas ? ollamas : matches).push_back(&model);
  }
  return matches.empty() ? ollamas : matches;
}

// The repacked file of a shared copy goes only with the last source, unless it is named itself.
void LeaveSharedFiles(const std::vector<LocalModel>& models,
                      std::vector<const LocalModel*>& matches) {
  const std::set<const LocalModel*> going(matches.begin(), matches.end());
  std::set<std::string> staying;
  for (const LocalModel& model : models) {
    if (!going.contains(&model)) staying.insert(model.place);
  }
  std::erase_if(matches, [&](const LocalModel* model) {
    return model->kind == LocalModel::Kind::kRepacked && staying.contains(model->place);
  });
}

bool IsEncoderFile(const std::string& path) {
  const auto source = ModelSource::Open(path);
  return source.ok() && IsTextEncoder((*source)->gguf());
}

std::optional<LocalModel> FindOne(const std::string& text, const std::vector<LocalModel>& models) {
  const auto found = Resolve(text, models, Naming::kOneModel);
  return found.ok() && !found->empty() ? std::optional(*found->front()) : std::nullopt;
}

std::optional<LocalModel> FindEvenIfMoved(const std::string& text,
                                          const std::vector<LocalModel>& models,
                                          const std::string& models_folder) {
  if (std::optional<LocalModel> model = FindOne(text, models)) return model;
  const std::string whole = SpellingsOf(text).back();
  const std::string moved = MovedPathOf(whole.substr(0, TypeStart(whole)), models_folder);
  return moved.empty() ? std::nullopt : FindOne(moved + whole.substr(TypeStart(whole)), models);
}

// For a name of the form OWNER/REPO, which may also be a path that is gone, or one of Ollama's names.
std::optional<LocalModel> ResolveRepoName(const std::string& text, const RepoName& name,
                                          const CatalogPlaces& places) {
  const std::vector<RepoFiles> cache = RepoFiles::InCache(name, places.hub_cache);
  const std::string cached = FindCachedModel(cache, name.type).value_or("");
  if (!cached.empty() && !IsAdapter(cached)) return std::nullopt;
  const std::vector<LocalModel> models = ScanCatalog(places);
  const auto find_copy = [&](const std::string& type) {
    const std::string revision = name.revision == RepoName().revision ? "" : "@" + name.revision;
    return FindOne(fmt::format("{}{}:{}", name.repo, revision, type), models);
  };
  std::optional<LocalModel> model = find_copy(name.type.empty() ? "R8" : name.type);
  if (name.type.empty() && !(model && IsEncoderFile(model->place))) model = find_copy("Q8_0");
  if (!model || model->source != name.repo)
    model = FindEvenIfMoved(text, models, places.models_folder);
  if (!model || model->source != name.repo) return model;
  // A copy leads to its repository, where there may be a newer commit, unless its original is gone.
  if (model->argument.starts_with("hf:")) return std::nullopt;
  if (model->kind != LocalModel::Kind::kCopy) return name.type == "ORIGINAL" ? model : std::nullopt;
  model->files = WithCachedCompanions(QuantizedCopy::FolderOf(model->place), cache);
  model->files.path = model->place;
  return model;
}

}  // namespace

StatusOr<std::vector<const LocalModel*>> Resolve(const std::string& text,
                                                 const std::vector<LocalModel>& models,
                                                 Naming naming) {
  std::vector<const LocalModel*> matches;
  for (const std::string& spelling : SpellingsOf(text)) {
    if (matches.empty() && TypeStart(text) > 0) matches = MatchesOf(spelling, models, naming);
  }
  std::set<std::string> sources;
  std::vector<std::string> candidates;
  for (const LocalModel* model : matches) {
    if (!model->source.empty() && sources.insert(model->source).second)
      candidates.push_back(model->name);
  }
  if (naming == Naming::kOneModel) return matches;
  // For running, a bare name may mean one of Ollama's models instead.
  if (const auto run = MatchesOf(text, models, Naming::kOneModel);
      !run.empty() && run.front()->kind == LocalModel::Kind::kOllama && !matches.empty() &&
      matches.front()->is_local())
    candidates.push_back(run.front()->name);
  if (candidates.size() > 1 && matches.front()->kind != LocalModel::Kind::kOllama) {
    return InvalidArgument("{}: several models have this name; write one of these: {}", text,
                           JoinTexts(candidates, ", "));
  }
  if (!UpperCase(text).ends_with(kRepackedSuffix)) LeaveSharedFiles(models, matches);
  return matches;
}

std::optional<LocalModel> ResolveToRun(const std::string& text, const std::string& usual_type,
                                       const CatalogPlaces& places) {
  std::error_code error;
  if (std::filesystem::exists(text, error)) return std::nullopt;
  if (const std::string stem = text.substr(0, TypeStart(text));
      std::filesystem::exists(stem, error)) {
    const bool has_weights = IsAdapter(stem)
                                 ? std::filesystem::exists(stem + "/" + kAdapterWeightsFile, error)
                                 : !QuantizedCopy::LacksWeights(stem);
    const bool has_version = text.find(':', stem.size() + 1) != std::string::npos;
    return has_weights && !has_version ? std::nullopt
                                       : FindOne(SpellingsOf(text)[1], ScanCatalog(places));
  }
  if (std::optional<RepoName> repo = ParseRepoName(text)) {
    if (repo->type.empty()) repo->type = usual_type;
    return ResolveRepoName(text, *repo, places);
  }
  // A file in the models folder may be named without its path.
  if (LooksLikeUrl(text) ||
      std::filesystem::is_regular_file(places.models_folder + "/" + text, error))
    return std::nullopt;
  std::optional<LocalModel> model =
      FindEvenIfMoved(text, ScanCatalog(places), places.models_folder);
  const bool is_own = model.has_value() && model->kind != LocalModel::Kind::kOllama;
  if (is_own || TypeStart(text) == text.size() || text.find('/') != std::string::npos) return model;
  // LABEL:TAG may also be a foreign file, such as llama:7b.gguf in the models folder.
  std::optional<LocalModel> foreign =
      FindOne(text, ScanOffers({places.models_folder, places.hub_cache}));
  return foreign.has_value() ? foreign : model;
}

std::string SuggestModelName(const std::string& typed, const std::vector<std::string>& names) {
  constexpr size_t kMinPartLength = 3;
  const auto core = [](const std::string& name) {
    const std::string stem = UpperCase(name.substr(0, TypeStart(name)));
    const std::string last = stem.substr(stem.rfind('/') + 1);
    return last.substr(0, last.rfind(".GGUF"));
  };
  const std::string wanted = core(typed);
  std::string nearest;
  std::pair<int, int> least = {2 + static_cast<int>(wanted.size()) / 8, 0};
  for (const std::string& name : names) {
    if (name == WithTypeInCapitals(typed)) return "";
    int distance = EditDistance(wanted, core(name));
    if (wanted.size() >= kMinPartLength && core(name).find(wanted) != std::string::npos)
      distance = std::min(distance, 1);
    const std::pair<int, int> distances = {distance, EditDistance(typed, name)};
    if (distances >= least) continue;
    least = distances;
    nearest = name;
  }
  return nearest.empty() ? "" : fmt::format("; did you mean {}?", nearest);
}

}  // namespace kvasir
