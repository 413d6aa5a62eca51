#include "catalog/ollama_store.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <map>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "base/json.h"
#include "base/json_shape.h"
#include "base/strings.h"
#include "hub/file_names.h"
#include "io/home_path.h"
#include "io/log.h"
#include "io/mapped_file.h"
#include "io/text_file.h"
#include "kv/block_hash.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kMaxOllamaTextBytes = size_t{1} << 20;
constexpr std::string_view kOllamaLayerType = "application/vnd.ollama.image.";
constexpr std::string_view kAdviceOnBlobs =
    "`ollama rm` and then `ollama pull` or `ollama create` restore the model";

// The originals of common models that Ollama publishes in a variant of its own, by the start of a name.
constexpr std::pair<std::string_view, std::string_view> kOllamaOriginals[] = {
    {"gemma3:latest", "ggml-org/gemma-3-4b-it-GGUF"},
    {"gemma3:1b", "ggml-org/gemma-3-1b-it-GGUF"},
    {"gemma3:4b", "ggml-org/gemma-3-4b-it-GGUF"},
    {"gemma3:12b", "ggml-org/gemma-3-12b-it-GGUF"},
    {"gemma3:27b", "ggml-org/gemma-3-27b-it-GGUF"},
    {"gemma4:latest", "google/gemma-4-E4B-it"},
    {"gemma4:e2b", "google/gemma-4-E2B-it"},
    {"gemma4:e4b", "google/gemma-4-E4B-it"},
    {"gemma4:26b", "google/gemma-4-26B-A4B-it"},
    {"gemma4:31b", "google/gemma-4-31B-it"},
    {"gpt-oss:latest", "ggml-org/gpt-oss-20b-GGUF"},
    {"gpt-oss:20b", "ggml-org/gpt-oss-20b-GGUF"},
    {"gpt-oss:120b", "ggml-org/gpt-oss-120b-GGUF"},
    {"qwen3.5:latest", "Qwen/Qwen3.5-9B"},
    {"qwen3.5:0.8b", "Qwen/Qwen3.5-0.8B"},
    {"qwen3.5:2b", "Qwen/Qwen3.5-2B"},
    {"qwen3.5:4b", "Qwen/Qwen3.5-4B"},
    {"qwen3.5:9b", "Qwen/Qwen3.5-9B"},
    {"qwen3.5:27b", "Qwen/Qwen3.5-27B"},
    {"qwen3.5:35b", "Qwen/Qwen3.5-35B-A3B"},
};

// The name that a blob with this file's content has.
StatusOr<std::string> BlobNameOf(const std::filesystem::path& path) {
  KV_ASSIGN_OR_RETURN(const MappedFile file, MappedFile::Open(path));
  file.ExpectWholeRead();
  return "sha256-" + ToHex(DigestOf(file.bytes()));
}

// Without this check, a link could show any file of the machine to clients.
Status CheckNameOfLink(const std::filesystem::path& blob, const std::string& right_name) {
  if (LowerCase(blob.filename().native()) == right_name) return OkStatus();
  return InvalidArgument("{} is a link to a file with another digest; {}", blob.string(),
                         kAdviceOnBlobs);
}

// BlobNameOf for a large file. `note` keeps the result for one version of it.
StatusOr<std::string> NotedBlobNameOf(const std::filesystem::path& link,
                                      const std::filesystem::path& note) {
  std::error_code error;
  const std::string target = std::filesystem::canonical(link, error);
  const std::string version = fmt::format("{} {}\n", target, VersionOfFile(target));
  const std::string noted = ReadBinary(note, kMaxOllamaTextBytes).value_or("");
  if (noted.starts_with(version) &&
      noted.size() == version.size() + link.filename().native().size())
    return noted.substr(version.size());
  LogLine(fmt::format("reading {} once, to check that it is the blob that links to it", target));
  KV_ASSIGN_OR_RETURN(std::string name, BlobNameOf(target));
  // If the note cannot be written, the file is only read again.
  std::filesystem::create_directories(note.parent_path(), error);
  std::ofstream(note) << version << name;
  return name;
}

StatusOr<std::string> OllamaBlob(const std::filesystem::path& store, std::string digest) {
  constexpr std::string_view kHash = "sha256:";
  if (digest.size() != kHash.size() + 64 || !digest.starts_with(kHash) ||
      digest.find_first_not_of("0123456789abcdefABCDEF", kHash.size()) != digest.npos) {
    return InvalidArgument("its manifest has a digest that is not sha256: and 64 hex digits");
  }
  digest[kHash.size() - 1] = '-';
  const std::filesystem::path path = store / "blobs" / digest;
  std::error_code error;
  // Opening a pipe would wait for ever.
  if (!std::filesystem::is_regular_file(path, error))
    return NotFound("{} is missing, or is no regular file; {}", path.string(), kAdviceOnBlobs);
  if (std::filesystem::is_symlink(path, error) &&
      std::filesystem::file_size(path, error) <= kMaxOllamaTextBytes) {
    KV_ASSIGN_OR_RETURN(const std::string name, BlobNameOf(path));
    KV_RETURN_IF_ERROR(CheckNameOfLink(path, name));
  }
  return path;
}

StatusOr<Json> OllamaObject(const std::string& text, std::string_view what) {
  Json json = HasSaneShape(text) ? ReadJson(text) : Json();
  if (!json.is_object()) return InvalidArgument("its {} is no JSON object", what);
  return json;
}

// `config` is the manifest's entry for the model's settings. Nothing else of them is needed.
bool NamesRenderer(const std::filesystem::path& store, const Json& config) {
  const StatusOr<std::string> path = OllamaBlob(store, TextMember(config, "digest"));
  if (!path.ok()) return false;
  const std::string text = ReadBinary(*path, kMaxOllamaTextBytes).value_or("");
  return !TextMember(OllamaObject(text, "config").value_or(Json()), "renderer").empty();
}

Status ReadOllamaManifest(const std::filesystem::path& store, const std::string& text,
                          LocalModel* model) {
  KV_ASSIGN_OR_RETURN(const Json manifest, OllamaObject(text, "manifest"));
  const std::map<std::string_view, std::string*> places = {
      {"model", &model->files.path},
      {"projector", &model->files.encoder},
      {"template", &model->files.preset.go_template},
      {"messages", &model->files.preset.messages},
      {"system", &model->files.preset.system},
      {"params", &model->files.preset.parameters}};
  for (const Json& layer : manifest.value("layers", Json())) {
    std::string kind = TextMember(layer, "mediaType");
    if (kind.starts_with(kOllamaLayerType)) kind.erase(0, kOllamaLayerType.size());
    if (kind == "adapter") {
      return Unimplemented(
          "its 'adapter' layer is not supported, and its answers would differ without it; create "
          "the model without ADAPTER");
    }
    const auto place = places.find(kind);
    if (place == places.end()) continue;
    KV_ASSIGN_OR_RETURN(const std::string path, OllamaBlob(store, TextMember(layer, "digest")));
    const bool is_text = kind != "model" && kind != "projector";
    KV_ASSIGN_OR_RETURN(*place->second, is_text ? ReadBinary(path, kMaxOllamaTextBytes) : path);
  }
  if (model->files.path.empty()) {
    return Unimplemented("it has no GGUF file, as cloud models and MLX models do not; {}",
                         AdviceOnOllamaVariant(model->name));
  }
  model->argument = model->input = model->place = model->files.path;
  std::error_code error;
  model->bytes = std::filesystem::file_size(model->place, error);
  model->files.preset.system = RepairUtf8(model->files.preset.system);
  model->files.preset.go_template = RepairUtf8(model->files.preset.go_template);
  model->files.preset.has_renderer = NamesRenderer(store, manifest.value("config", Json()));
  if (model->files.preset.parameters.empty()) return OkStatus();
  return OllamaObject(model->files.preset.parameters, "'params' layer").status();
}

// `below` is HOST/NAMESPACE/NAME/TAG, or its beginning with `depth` parts.
void AddOllamaManifests(const std::filesystem::path& store, const std::filesystem::path& below,
                        int depth, std::vector<LocalModel>* models) {
  const std::filesystem::path path = store / "manifests" / below;
  if (depth < 4) {
    for (const std::filesystem::path& entry : EntriesOf(path)) {
      if (entry.filename().native().starts_with('.')) continue;
      AddOllamaManifests(store, below / entry.filename(), depth + 1, models);
    }
    return;
  }
  LocalModel model = {.kind = LocalModel::Kind::kOllama, .place = path};
  model.source = model.name =
      RepairUtf8(below.parent_path().string() + ":" + below.filename().string());
  for (const std::string_view usual : {"registry.ollama.ai/library/", "registry.ollama.ai/"}) {
    if (model.name.starts_with(usual)) model.name.erase(0, usual.size());
  }
  std::error_code error;
  if (!std::filesystem::is_regular_file(path, error)) return;
  model.short_name = model.name;
  model.aliases = {model.source};
  if (model.name.ends_with(":latest"))
    model.aliases.push_back(model.name.substr(0, model.name.rfind(':')));
  const StatusOr<std::string> text = ReadBinary(path, kMaxOllamaTextBytes);
  model.version = model.files.preset.digest = ToHex(DigestOfText(text.value_or("")));
  model.problem = text.ok() ? ReadOllamaManifest(store, *text, &model) : text.status();
  models->push_back(std::move(model));
}

}  // namespace

std::vector<std::string> OllamaStores() {
  std::vector<std::string> stores;
  for (const std::string& folder :
       {FirstVariable({"OLLAMA_MODELS"}), std::string("~/.ollama/models"),
        std::string("/usr/share/ollama/.ollama/models")}) {
    const StatusOr<std::string> path = ExpandHome(folder);
    if (path.ok() && !path->empty()) stores.push_back(*path);
  }
  return stores;
}

std::vector<LocalModel> FindOllamaModels(const std::vector<std::string>& stores) {
  std::vector<LocalModel> models;
  for (const std::string& store : stores) AddOllamaManifests(store, "", 0, &models);
  std::set<std::string> names;
  std::erase_if(models, [&](const LocalModel& model) { return !names.insert(model.name).second; });
  return models;
}

Status CheckLinkedWeights(const LocalModel& model, const std::string& models_folder) {
  for (const std::filesystem::path blob : {model.files.path, model.files.encoder}) {
    std::error_code error;
    if (!std::filesystem::is_symlink(blob, error) ||
        std::filesystem::file_size(blob, error) <= kMaxOllamaTextBytes)
      continue;
    KV_ASSIGN_OR_RETURN(const std::string name,
                        NotedBlobNameOf(blob, models_folder / (".links" / blob.filename())));
    KV_RETURN_IF_ERROR(CheckNameOfLink(blob, name));
  }
  return OkStatus();
}

std::string AdviceOnOllamaVariant(std::string_view name) {
  std::string_view repo = "OWNER/REPO";
  for (const auto& [start, original] : kOllamaOriginals) {
    if (name.starts_with(start)) repo = original;
  }
  return fmt::format(
      "`kvasir pull {0}` gets the model from Hugging Face, --all offers it, and "
      "`served-model-name = {1}` under [model {0}] in the configuration file gives it this name",
      repo, name);
}

}  // namespace kvasir
