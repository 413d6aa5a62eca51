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
#include "catalog/ollama_advice.h"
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
constexpr std::string_view kOllamaListType = "application/vnd.ollama.manifest.list.v2+json";
constexpr std::string_view kAdviceOnBlobs =
    "`ollama rm` and then `ollama pull` or `ollama create` restore the model";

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

// The object that a manifest's entry refers to.
StatusOr<Json> OllamaObjectAt(const std::filesystem::path& store, const Json& entry,
                              std::string_view what) {
  KV_ASSIGN_OR_RETURN(const std::string path, OllamaBlob(store, TextMember(entry, "digest")));
  KV_ASSIGN_OR_RETURN(const std::string text, ReadBinary(path, kMaxOllamaTextBytes));
  return OllamaObject(text, what);
}

Status CheckBlobIsWhole(const std::string& path, const Json& layer) {
  std::error_code error;
  const uint64_t bytes = std::filesystem::file_size(path, error);
  const Json size = layer.value("size", Json());
  if (!size.is_number_unsigned() || bytes >= size.get<uint64_t>()) return OkStatus();
  return InvalidArgument("{} has only {} of its {} bytes; {}", path, bytes, size.get<uint64_t>(),
                         kAdviceOnBlobs);
}

Status ReadOllamaLayers(const std::filesystem::path& store, const Json& manifest,
                        LocalModel* model) {
  const Json config =
      OllamaObjectAt(store, manifest.value("config", Json()), "config").value_or(Json());
  model->type = TextMember(config, "file_type");
  const std::map<std::string_view, std::string*> places = {
      {"model", &model->files.path},
      {"projector", &model->files.encoder},
      {"adapter", &model->files.preset.adapter},
      {"template", &model->files.preset.go_template},
      {"messages", &model->files.preset.messages},
      {"system", &model->files.preset.system},
      {"params", &model->files.preset.parameters}};
  for (const Json& layer : manifest.value("layers", Json())) {
    std::string kind = TextMember(layer, "mediaType");
    if (kind.starts_with(kOllamaLayerType)) kind.erase(0, kOllamaLayerType.size());
    if (kind == "adapter" && !model->files.preset.adapter.empty())
      return Unimplemented("adapters cannot be stacked; create the model with one ADAPTER");
    const auto place = places.find(kind);
    if (place == places.end()) continue;
    KV_ASSIGN_OR_RETURN(const std::string path, OllamaBlob(store, TextMember(layer, "digest")));
    KV_RETURN_IF_ERROR(CheckBlobIsWhole(path, layer));
    const bool is_text = kind != "model" && kind != "projector" && kind != "adapter";
    KV_ASSIGN_OR_RETURN(*place->second, is_text ? ReadBinary(path, kMaxOllamaTextBytes) : path);
  }
  if (model->files.path.empty()) {
    return Unimplemented("it has no GGUF file, as cloud models and MLX models do not; {}",
                         AdviceOnOllamaVariant(*model));
  }
  model->argument = model->input = model->place = model->files.path;
  std::error_code error;
  model->bytes = std::filesystem::file_size(model->place, error);
  model->files.preset.system = RepairUtf8(model->files.preset.system);
  model->files.preset.go_template = RepairUtf8(model->files.preset.go_template);
  model->files.preset.has_renderer = !TextMember(config, "renderer").empty();
  if (model->files.preset.parameters.empty()) return OkStatus();
  return OllamaObject(model->files.preset.parameters, "'params' layer").status();
}

// The original goes before the file that Ollama has converted from it, so that saved KV stays valid.
Status ReadOllamaManifest(const std::filesystem::path& store, const std::string& text,
                          LocalModel* model) {
  KV_ASSIGN_OR_RETURN(const Json manifest, OllamaObject(text, "manifest"));
  if (TextMember(manifest, "mediaType") != kOllamaListType)
    return ReadOllamaLayers(store, manifest, model);
  const Json entries = manifest.value("manifests", Json());
  std::vector<LocalModel> children;
  for (const std::string_view runner : {"ggml", "llamacpp"}) {
    const auto entry = std::find_if(entries.begin(), entries.end(), [runner](const Json& one) {
      return LowerCase(TextMember(one, "runner")) == runner;
    });
    if (entry == entries.end()) continue;
    const StatusOr<Json> own = entry->value("layers", Json()).empty()
                                   ? OllamaObjectAt(store, *entry, "manifest")
                                   : OllamaObject(DumpJson(*entry), "manifest");
    if (absl::IsNotFound(own.status())) continue;
    LocalModel& child = children.emplace_back(*model);
    child.problem = own.ok() ? ReadOllamaLayers(store, *own, &child) : own.status();
  }
  if (children.empty()) {
    return Unimplemented("it has no GGUF file on this machine; {}", AdviceOnOllamaVariant(*model));
  }
  std::ranges::stable_partition(children, [](const LocalModel& one) { return one.problem.ok(); });
  *model = children.front();
  model->alternatives.assign(children.begin() + 1, children.end());
  // Only the conversion has the vision encoder in a file of its own.
  if (model->files.encoder.empty() && children.back().problem.ok())
    model->files.encoder = children.back().files.encoder;
  return model->problem;
}

// HOST/NAMESPACE/NAME:TAG. Ollama's registry has two names, and manifests-v2 escapes a port's colon.
std::string OllamaNameAt(const std::filesystem::path& below) {
  std::string name = RepairUtf8(below.parent_path().string() + ":" + below.filename().string());
  if (const size_t colon = name.find("%3A"); colon < name.find('/')) name.replace(colon, 3, ":");
  if (name.starts_with("ollama.com/")) name.replace(0, name.find('/'), "registry.ollama.ai");
  return name;
}

// `below` is HOST/NAMESPACE/NAME/TAG, or its beginning with `depth` parts.
void AddOllamaManifests(const std::filesystem::path& manifests, const std::filesystem::path& below,
                        int depth, std::vector<LocalModel>* models) {
  const std::filesystem::path store = manifests.parent_path(), path = manifests / below;
  if (depth < 4) {
    for (const std::filesystem::path& entry : EntriesOf(path)) {
      if (entry.filename().native().starts_with('.')) continue;
      AddOllamaManifests(manifests, below / entry.filename(), depth + 1, models);
    }
    return;
  }
  LocalModel model = {.kind = LocalModel::Kind::kOllama, .place = path};
  model.source = model.name = OllamaNameAt(below);
  for (const std::string_view usual : {"registry.ollama.ai/library/", "registry.ollama.ai/"}) {
    if (model.name.starts_with(usual)) model.name.erase(0, usual.size());
  }
  std::error_code error;
  // A link to a missing blob must still hide an older manifest of that name.
  if (!std::filesystem::is_regular_file(path, error) && std::filesystem::exists(path, error))
    return;
  model.short_name = model.name;
  model.aliases = {model.source};
  if (model.name != model.source)
    model.aliases.push_back("ollama.com" + model.source.substr(model.source.find('/')));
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
        std::string("/usr/share/ollama/.ollama/models"), std::string("/var/lib/ollama"),
        std::string("/var/lib/ollama/.ollama/models"),
        std::string("/var/snap/ollama/common/models")}) {
    const StatusOr<std::string> path = ExpandHome(folder);
    if (path.ok() && !path->empty()) stores.push_back(*path);
  }
  return stores;
}

void WarnOfUnreadStores() {
  const std::string named = ExpandHome(FirstVariable({"OLLAMA_MODELS"})).value_or("");
  for (const std::string& store : OllamaStores()) {
    std::error_code error;
    const std::filesystem::directory_iterator blobs(store + "/blobs", error);
    if (error == std::errc::permission_denied) {
      LogLine(
          fmt::format("warning: cannot look for Ollama's models in {}: {}; its group, usually "
                      "`ollama`, may read it",
                      store, error.message()));
    } else if (error && store == named) {
      LogLine(
          fmt::format("warning: OLLAMA_MODELS: {} has no models; name the folder that has "
                      "`blobs` and `manifests`",
                      store));
    }
  }
}

std::vector<LocalModel> FindOllamaModels(const std::vector<std::string>& stores) {
  std::vector<LocalModel> models;
  for (const std::string& store : stores) {
    for (const char* folder : {"/manifests-v2", "/manifests"})
      AddOllamaManifests(store + folder, "", 0, &models);
  }
  std::set<std::string> names;
  std::erase_if(models, [&](const LocalModel& model) { return !names.insert(model.name).second; });
  return models;
}

Status CheckLinkedWeights(const LocalModel& model, const std::string& models_folder) {
  for (const std::filesystem::path blob :
       {model.files.path, model.files.encoder, model.files.preset.adapter}) {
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

}  // namespace kvasir
