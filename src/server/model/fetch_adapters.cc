#include "server/model/fetch_adapters.h"

#include <algorithm>
#include <filesystem>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "gguf/quoted_text.h"
#include "hub/adapted_folder.h"
#include "hub/config.h"
#include "hub/repo_name.h"
#include "io/log.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

bool IsPeftFolder(const AdapterPath& adapter) {
  std::error_code error;
  return std::filesystem::is_directory(adapter.path, error);
}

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
  return IsPeftFolder(adapter) ? SettingsOfAdapter(adapter).status() : OkStatus();
}

// llama-server takes several files with commas between them.
std::vector<std::string> SplitAdapterLists(const std::vector<std::string>& lists) {
  std::vector<std::string> paths;
  for (const std::string& list : lists) {
    std::error_code error;
    const bool is_one = list.find("://") != list.npos || std::filesystem::exists(list, error);
    for (size_t begin = 0, end = 0; end != list.npos; begin = end + 1) {
      end = is_one ? list.npos : list.find(',', begin);
      paths.push_back(list.substr(begin, end - begin));
    }
  }
  return paths;
}

// The config.json that tells how the base's GGUF form orders its matrices. A GGUF file lacks it.
StatusOr<std::string> FindBaseConfig(const AdapterPath& adapter, const ModelPath& base) {
  for (const std::string& folder : {base.path, base.quantized_from, adapter.path}) {
    std::error_code error;
    const std::string path = folder + "/config.json";
    if (!folder.empty() && std::filesystem::exists(path, error)) return path;
  }
  KV_ASSIGN_OR_RETURN(const HubConfig settings, SettingsOfAdapter(adapter));
  const std::string name = settings.Text("base_model_name_or_path", "");
  StatusOr<std::string> path = FetchConfigOf(name);
  if (path.ok() || absl::IsCancelled(path.status())) return path;
  return InvalidArgument(
      "a GGUF base needs the config.json of {}: {}; copy that file into the adapter's folder",
      Quoted(name, 200), MessageOf(path.status()));
}

// A repository's name without its owner, which mirrors change. Empty for anything else.
std::string PlainRepoName(const std::string& typed) {
  const std::optional<RepoName> name = ParseRepoName(typed);
  if (std::error_code error; !name.has_value() || std::filesystem::exists(typed, error)) return "";
  const std::string plain = InCapitals(name->repo.substr(name->repo.find('/') + 1));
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

Status FetchWithAdapters(ModelFlags& model, Companions with) {
  const bool applies_lora = !model.adapters.init_without_apply;
  const std::vector<std::string> unnamed = SplitAdapterLists(model.lora);
  if (unnamed.size() > 1 && applies_lora) {
    return InvalidArgument(
        "--lora takes one adapter; for several, see lora-modules in the help of kvasir serve");
  }
  std::vector<AdapterPath> adapters;
  for (const std::string& typed : unnamed) adapters.push_back({"", typed, applies_lora});
  for (const std::string& text : model.adapters.modules) {
    KV_ASSIGN_OR_RETURN(adapters.emplace_back(), ParseLoraModule(text));
  }
  for (AdapterPath& adapter : adapters) {
    const Status fetched = FetchAdapter(adapter, model.models_dir);
    KV_RETURN_IF_ERROR(WithPrefix(fetched, adapter.typed));
  }
  const std::string typed_base = model.shown();
  bool is_merged = false;
  // Other adapters need the base as it is.
  if (adapters.size() == 1 && adapters[0].is_default && IsPeftFolder(adapters[0]) &&
      !adapters[0].is_activated) {
    KV_ASSIGN_OR_RETURN(is_merged, FetchMerged(model, with));
  }
  if (is_merged) {
    adapters.erase(adapters.begin());
  } else {
    model.lora.clear();
    KV_RETURN_IF_ERROR(FetchModelToLoad(model, with));
  }
  for (AdapterPath& adapter : adapters) {
    // Opening a model that does not exist says so.
    if (std::error_code error; !std::filesystem::exists(model.path, error)) break;
    if (!IsPeftFolder(adapter)) continue;
    const StatusOr<std::string> config = FindBaseConfig(adapter, model);
    KV_RETURN_IF_ERROR(WithPrefix(config.status(), adapter.typed));
    adapter.base_config = *config;
    WarnOfOtherBase(adapter, typed_base);
  }
  model.adapters.fetched = std::move(adapters);
  return OkStatus();
}

}  // namespace kvasir
