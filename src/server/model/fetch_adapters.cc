#include "server/model/fetch_adapters.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "gguf/quoted_text.h"
#include "hub/adapted_folder.h"
#include "hub/config.h"
#include "hub/repo_name.h"
#include "io/log.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

StatusOr<HubConfig> SettingsOfAdapter(const AdapterPath& adapter) {
  const StatusOr<std::string> text = ReadText(adapter.path + "/" + kAdapterConfigFile);
  if (absl::IsNotFound(text.status())) {
    return InvalidArgument("has no {}; name a PEFT folder or a GGUF adapter", kAdapterConfigFile);
  }
  KV_RETURN_IF_ERROR(text.status());
  return HubConfig::Parse(kAdapterConfigFile, *text);
}

Status FetchAdapter(AdapterPath& adapter, const std::string& models_dir) {
  const std::string typed = adapter.typed;
  adapter.typed = typed.substr(0, typed.find('?'));  // A URL may have a secret in its query.
  KV_ASSIGN_OR_RETURN(adapter.path, FetchAdapterFiles(typed, models_dir));
  adapter.is_activated = IsActivatedAdapter(adapter.path);
  std::error_code error;
  adapter.is_folder = std::filesystem::is_directory(adapter.path, error);
  return adapter.is_folder ? SettingsOfAdapter(adapter).status() : OkStatus();
}

// llama-server takes several files with commas between them.
std::vector<std::string> SplitAdapterLists(const std::vector<std::string>& lists) {
  std::vector<std::string> paths;
  for (const std::string& list : lists) {
    std::error_code error;
    const bool is_one = list.find("://") != list.npos || std::filesystem::exists(list, error);
    const auto parts = is_one ? std::vector<std::string_view>{list} : SplitList(list);
    paths.insert(paths.end(), parts.begin(), parts.end());
  }
  return paths;
}

// In the order of their ids.
StatusOr<std::vector<AdapterPath>> AdaptersOfOptions(const ModelFlags& model) {
  std::vector<AdapterPath> adapters;
  for (const std::string& typed : SplitAdapterLists(model.lora)) adapters.push_back({"", typed});
  for (const std::string& text : model.adapters.scaled) {
    KV_ASSIGN_OR_RETURN(const std::vector<AdapterPath> scaled, ParseScaledLoras(text));
    adapters.insert(adapters.end(), scaled.begin(), scaled.end());
  }
  for (AdapterPath& adapter : adapters) {
    adapter.is_default = !model.adapters.init_without_apply && adapter.scale != 0;
    if (!adapter.is_default) adapter.scale = 1.0f;
  }
  if (std::ranges::count_if(adapters, &AdapterPath::is_default) > 1) {
    return InvalidArgument(
        "--lora takes one adapter; for several, see lora-modules in the help of kvasir serve");
  }
  for (const std::string& text : model.adapters.modules) {
    KV_ASSIGN_OR_RETURN(adapters.emplace_back(), ParseLoraModule(text));
  }
  return adapters;
}

Status AddOllamasAdapter(const ModelFlags& model, std::vector<AdapterPath>& adapters) {
  const std::string& path = model.preset.adapter;
  if (path.empty()) return OkStatus();
  if (std::ranges::any_of(adapters, &AdapterPath::is_default)) {
    return InvalidArgument(
        "{}: has an ADAPTER, and adapters cannot be stacked; name its base, or leave --lora out",
        model.shown());
  }
  adapters.push_back({.name = "",
                      .typed = "the ADAPTER of " + model.shown(),
                      .is_default = true,
                      .path = path,
                      .is_activated = IsActivatedAdapter(path)});
  return OkStatus();
}

// A repository's name without its owner, which mirrors change. Empty for anything else.
std::string PlainRepoName(const std::string& typed) {
  const std::optional<RepoName> name = ParseRepoName(typed);
  if (std::error_code error; !name.has_value() || std::filesystem::exists(typed, error)) return "";
  const std::string plain = UpperCase(name->repo.substr(name->repo.find('/') + 1));
  return plain.substr(0, std::min(plain.find("-GGUF"), plain.find("-BNB-")));
}

// A base and its instruct model have the same shapes, so only their names tell them apart.
void WarnOfOtherBase(const AdapterPath& adapter, const std::string& typed_base) {
  const StatusOr<HubConfig> settings = SettingsOfAdapter(adapter);
  const std::string trained = settings.ok() ? settings->Text("base_model_name_or_path", "") : "";
  const std::string one = PlainRepoName(trained), other = PlainRepoName(typed_base);
  if (one.empty() || other.empty() || one == other) return;
  LogLine(fmt::format("warning: {}: was trained on {}, not on {}; check the base", adapter.typed,
                      Quoted(trained, 200), typed_base));
}

// Fetches the model with its --lora merged. False, and `model` stays as it is, if that is not possible.
StatusOr<bool> FetchMerged(ModelFlags& model, Companions with) {
  ModelFlags merged = model;
  const Status status = FetchModelToLoad(merged, with);
  if (absl::IsUnimplemented(status)) return false;
  KV_RETURN_IF_ERROR(status);
  model = std::move(merged);
  return true;
}

}  // namespace

void KeepOnlyMergedAdapter(ModelFlags& model) {
  const AdapterFlags others = std::exchange(model.adapters, {});
  if (!others.modules.empty() || !others.scaled.empty() || others.init_without_apply)
    model.lora.clear();
}

Status FetchWithAdapters(ModelFlags& model, Companions with) {
  KV_ASSIGN_OR_RETURN(std::vector<AdapterPath> adapters, AdaptersOfOptions(model));
  const bool is_part_of_model = adapters.size() == 1 && adapters[0].is_default;
  if (is_part_of_model || adapters.empty()) model.adapters.fail_alone = false;
  for (AdapterPath& adapter : adapters) {
    const Status fetched = FetchAdapter(adapter, model.models_dir);
    if (!model.adapters.fail_alone || absl::IsCancelled(fetched))
      KV_RETURN_IF_ERROR(WithPrefix(fetched, adapter.Shown()));
    adapter.problem = MessageOf(fetched);
  }
  const std::string typed_base = model.shown();
  bool is_merged = false;
  // Other adapters need the base as it is.
  if (is_part_of_model && !model.lora.empty() && adapters[0].is_folder &&
      !adapters[0].is_activated) {
    KV_ASSIGN_OR_RETURN(is_merged, FetchMerged(model, with));
  }
  if (is_merged) {
    adapters.erase(adapters.begin());
  } else {
    model.lora.clear();
    KV_RETURN_IF_ERROR(FetchModelToLoad(model, with));
  }
  for (const AdapterPath& adapter : adapters) WarnOfOtherBase(adapter, typed_base);
  KV_RETURN_IF_ERROR(AddOllamasAdapter(model, adapters));
  // A child keeps what its parent has read at the start, to tell what has changed since.
  for (size_t i = 0; i < std::min(adapters.size(), model.adapters.fetched.size()); ++i)
    adapters[i].tag = model.adapters.fetched[i].tag;
  model.adapters.fetched = std::move(adapters);
  return OkStatus();
}

}  // namespace kvasir
