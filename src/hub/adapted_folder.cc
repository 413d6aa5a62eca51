#include "hub/adapted_folder.h"

#include <unistd.h>
#include <xxhash.h>

#include <filesystem>

#include "hub/family.h"
#include "hub/file_names.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

constexpr const char* kAdapterLink = "/.kvasir-adapter";

bool CanReach(const std::string& path) { return ::access(path.c_str(), F_OK) == 0; }

bool HasTemplateKey(const std::string& path) {
  const StatusOr<HubConfig> file = HubConfig::Parse("", ReadText(path).value_or(""));
  return file.ok() && file->Has("chat_template");
}

}  // namespace

bool IsAdapter(const std::string& folder) {
  return CanReach(folder + "/" + kAdapterConfigFile) && !CanReach(folder + "/model.safetensors") &&
         !CanReach(folder + "/model.safetensors.index.json");
}

std::string AdaptedFolderOf(const std::string& base, const std::string& adapter,
                            const std::string& models_folder) {
  namespace fs = std::filesystem;
  std::error_code error;
  const fs::path below = fs::canonical(base, error), above = fs::canonical(adapter, error);
  const std::string both = below.string() + '\0' + above.string();
  // `kvasir list` names quantized copies after this folder, so it has the adapter's name.
  const bool is_repo = above.parent_path().filename() == "snapshots";
  return fmt::format("{}/.adapted/{:016x}/{}", models_folder, XXH3_64bits(both.data(), both.size()),
                     (is_repo ? above.parent_path().parent_path() : above).filename().string());
}

StatusOr<std::string> LinkAdaptedFolder(const std::string& base, const std::string& adapter,
                                        const std::string& models_folder) {
  namespace fs = std::filesystem;
  if (IsAdapter(base) || !AdapterOf(base).empty()) return InvalidArgument("is an adapter itself");
  KV_ASSIGN_OR_RETURN(const std::string config, ReadText(base + "/config.json"));
  KV_ASSIGN_OR_RETURN(const FolderModel model, ReadFolderModel(config));
  if (!model.weights.quantized_type.empty())
    return Unimplemented("is quantized to {}", model.weights.quantized_type);
  std::error_code error;
  const fs::path below = fs::canonical(base, error), above = fs::canonical(adapter, error);
  const std::string folder = AdaptedFolderOf(base, adapter, models_folder);
  for (const fs::path& link : EntriesOf(folder)) {
    if (!CanReach(link)) fs::remove(link, error);
  }
  fs::create_directories(folder, error);
  const auto is_well = [&] { return !error || error == std::errc::file_exists; };
  if (is_well()) fs::create_symlink(above, folder + kAdapterLink, error);
  for (const fs::path& file : EntriesOf(below)) {
    if (is_well()) fs::create_symlink(file, folder / file.filename(), error);
  }
  if (is_well()) return folder;
  return Internal("{}: cannot create links: {}; --models-dir chooses another place", folder,
                  error.message());
}

std::string AdapterOf(const std::string& folder) {
  std::error_code error;
  return std::filesystem::read_symlink(folder + kAdapterLink, error);
}

std::string FileOfFolder(const std::string& folder, const std::string& name) {
  const std::string adapter = AdapterOf(folder), own = adapter + "/" + name;
  std::string usual = std::filesystem::path(folder) / name;
  // Some trainers save a config.json with the adapter, which describes their quantized base.
  if (adapter.empty() || name == "config.json" || name.starts_with("model")) return usual;
  if (name.starts_with("adapter_") || CanReach(own)) return own;
  if (!name.starts_with("chat_template")) return usual;
  // A template can be in three files. One of the adapter hides all of the base. Without one, the
  // template in the base's tokenizer_config.json counts even if the adapter replaces that file.
  if (HasTemplateKey(adapter + "/tokenizer_config.json") ||
      HasTemplateKey(adapter + "/chat_template.json"))
    return own;
  const std::string settings = folder + "/tokenizer_config.json";
  return name.ends_with(".json") && HasTemplateKey(settings) ? settings : usual;
}

}  // namespace kvasir
