#include "hub/model_source.h"

#include <sys/inotify.h>

#include <algorithm>
#include <atomic>
#include <deque>
#include <filesystem>
#include <functional>
#include <map>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/byte_size.h"
#include "base/counted.h"
#include "gguf/quoted_text.h"
#include "gguf/tokenizer_fields.h"
#include "gguf/vector_keys.h"
#include "hub/adapted_folder.h"
#include "hub/converted_tensors.h"
#include "hub/encoder_folder.h"
#include "hub/family.h"
#include "hub/file_names.h"
#include "hub/file_pieces.h"
#include "hub/folder_view.h"
#include "hub/ignored_settings.h"
#include "hub/lora.h"
#include "hub/quantized_copy.h"
#include "hub/repo_model.h"
#include "hub/safetensors.h"
#include "hub/saved_settings.h"
#include "hub/tensor_decoders.h"
#include "hub/text_files.h"
#include "hub/vector_files.h"
#include "io/descriptor.h"
#include "io/text_file.h"
#include "model/weights.h"

namespace kvasir {
namespace {

constexpr const char* kWeightsFile = "model.safetensors";
constexpr const char* kIndexFile = "model.safetensors.index.json";

// Advice for a folder that lacks `missing`, from the files that it has instead.
Status MissingFile(const std::string& folder, std::string_view missing) {
  std::string gguf;
  bool has_pickle = false;
  for (const std::filesystem::path& path : EntriesOf(folder)) {
    const std::string name = path.filename();
    if (name.ends_with(".gguf") && gguf.empty()) gguf = name;
    has_pickle = has_pickle || name.starts_with("pytorch_model");
  }
  std::string advice = "a model's folder has config.json, tokenizer.json and safetensors files";
  if (has_pickle) advice = kPickleAdvice;
  if (missing == "tokenizer.json") advice = "save the tokenizer with Transformers, which writes it";
  if (!gguf.empty()) advice = fmt::format("to use a GGUF file, name it, such as {}", Quoted(gguf));
  return InvalidArgument("is a directory without {}; {}", missing, advice);
}

// Some folders store a tied head a second time. Its beginning shows whether it is such a copy.
bool IsCopyOf(const TensorView& head, const TensorView& embedding,
              const std::vector<Safetensor>& all) {
  for (const auto& one : all) {  // An adapter may have changed only the last rows.
    if (one.adapted && one.adapted->shape() == head.shape()) return false;
  }
  if (head.shape() != embedding.shape() || head.format() != embedding.format()) return false;
  constexpr uint64_t kComparedBytes = uint64_t{1} << 20;
  std::vector<std::byte> of_head(std::min(kComparedBytes, head.byte_count()));
  std::vector<std::byte> of_embedding(of_head.size());
  head.Read(0, of_head, {});
  embedding.Read(0, of_embedding, {});
  return of_head == of_embedding;
}

// Whether Transformers has saved the bare model, such as Qwen3Model, whose tensors have no prefix.
bool IsSavedWithoutHead(const HubConfig& config, const std::vector<Safetensor>& tensors) {
  const auto is_bare = [](const std::string& name) { return name.ends_with("Model"); };
  return std::ranges::any_of(config.Texts("architectures"), is_bare) ||
         std::ranges::count(tensors, "embed_tokens.weight", &Safetensor::name) > 0;
}

void WarnOfUnusedLayers(const HubConfig& config, const TensorTable& table,
                        std::vector<std::string>& warnings) {
  const SortedJson* drafts =
      config.Find("num_nextn_predict_layers|mtp_num_hidden_layers|num_mtp_modules");
  const uint64_t stored = table.StoredLayerCount(
      drafts != nullptr && drafts->is_number_unsigned() ? drafts->get<uint32_t>() : 0);
  if (stored <= table.layer_count()) return;
  warnings.push_back(
      fmt::format("config.json names {}, but the weights have {}; without the others the answers "
                  "may be nonsense, so check num_hidden_layers",
                  Counted(table.layer_count(), "layer"), stored));
}

// Ollama converts some families in its own way. `gguf` is null if the file cannot be parsed.
Status WithNoteOnOllama(const Status& status, const std::string& path, const GgufFile* gguf) {
  std::error_code error;
  bool is_ollamas =
      std::filesystem::canonical(path, error).filename().native().starts_with("sha256-");
  if (gguf != nullptr) {
    const auto is_telling = [](const GgufTensor& tensor) {
      return tensor.name.starts_with("v.blk.") || tensor.name.ends_with(".ssm_dt");
    };
    const auto architecture = gguf->FindString("general.architecture");
    is_ollamas |= architecture == "gptoss" || std::ranges::any_of(gguf->tensors(), is_telling);
    if (!is_ollamas || architecture == "clip" ||
        (ReadModelConfig(*gguf).ok() && ReadTokenizerFields(*gguf).ok())) {
      return status;
    }
  }
  if (!is_ollamas) return status;
  return MakeStatus(status.code(),
                    "{}; this seems to be a file of Ollama, which has its own variant of "
                    "GGUF for some models: name the model's repository at Hugging Face instead",
                    MessageOf(status));
}

// The tensor of an NVFP4 matrix whose name has `ending` in place of "weight", or null.
const GgufTensor* Nvfp4Companion(const GgufFile& file, const GgufTensor& matrix,
                                 std::string_view ending) {
  if (matrix.format != WeightFormat::kNVFP4 || !matrix.name.ends_with(".weight")) return nullptr;
  const std::string name =
      fmt::format("{}.{}", matrix.name.substr(0, matrix.name.rfind('.')), ending);
  // A router with a scale of its own, as in Gemma 4, applies this one itself, with any weight type.
  if (name.ends_with(".ffn_down_exps.scale") &&
      file.FindTensor(name.substr(0, name.rfind("down_exps")) + "gate_inp.scale") != nullptr) {
    return nullptr;
  }
  return file.FindTensor(name);
}

// Converters leave out a scale of 1, so this is no error.
void WarnOfMissingScale(const GgufFile& file, std::vector<std::string>& warnings) {
  bool has_scales = false;
  std::string missing;
  for (const GgufTensor& tensor : file.tensors()) {
    if (tensor.format != WeightFormat::kNVFP4) continue;
    const std::string name = fmt::format("{}.scale", tensor.name.substr(0, tensor.name.rfind('.')));
    if (file.FindTensor(name) == nullptr) {
      missing = name;
    } else {
      has_scales = true;
    }
  }
  if (!has_scales || missing.empty()) return;
  warnings.push_back(
      fmt::format("tensor {} is missing and counts as 1, although other NVFP4 weights have a "
                  "scale; if answers make no sense, use another file",
                  Quoted(missing)));
}

// A file's date misses a write after a rename, and a copy that restores the date. The kernel's
// events miss writes by other machines, and may be unavailable. So this class uses both.
class OverwriteWatch {
 public:
  explicit OverwriteWatch(const ModelSource& source) {
    for (const MappedFile& file : source.files()) {
      if (source.is_folder() && !file.path().ends_with(".safetensors")) continue;
      const int watch = ::inotify_add_watch(events_.get(), file.path().c_str(), IN_MODIFY);
      files_.emplace_back(&file, watch);
    }
  }

  Status Check() {
    for (inotify_event event = {}; ::read(events_.get(), &event, sizeof(event)) > 0;) {
      if ((event.mask & IN_MODIFY) != 0) written_watch_ = event.wd;
    }
    for (const auto& [file, watch] : files_) {
      if (watch != written_watch_ && !file->WasOverwritten()) continue;
      return Internal(
          "{} changed while it was read; start again, and replace model files by renaming",
          file->path());
    }
    return OkStatus();
  }

 private:
  const Descriptor events_{::inotify_init1(IN_NONBLOCK | IN_CLOEXEC)};
  std::vector<std::pair<const MappedFile*, int>> files_;
  std::atomic<int> written_watch_{0};  // Watches count from 1, and a failed one is -1.
};

}  // namespace

ModelSource::ModelSource() = default;
ModelSource::~ModelSource() = default;

StatusOr<std::unique_ptr<ModelSource>> ModelSource::Open(const std::string& path) {
  return Open(path, AdapterOf(path).empty() ? path : AdapterOf(path));
}

StatusOr<std::unique_ptr<ModelSource>> ModelSource::Open(const std::string& path,
                                                         const std::string& shown) {
  std::unique_ptr<ModelSource> source(new ModelSource());
  source->path_ = path;
  source->shown_ = shown;
  std::error_code error;
  if (path.find('\0') == std::string::npos && std::filesystem::is_directory(path, error)) {
    const Status opened = source->OpenFolder();
    KV_RETURN_IF_ERROR(WithAdviceOnPieces(WithPrefix(opened, source->shown_), path));
    return source;
  }
  StatusOr<MappedParts> parts = MappedParts::Open(path);
  if (!parts.ok()) return WithAdviceOnPieces(parts.status(), path);
  source->parts_ = *std::move(parts);
  StatusOr<GgufFile> gguf = GgufFile::ParseParts(source->parts_.parts(), NarrowTensors::kAccept);
  if (!gguf.ok())
    return WithAdviceOnPieces(WithPrefix(WithNoteOnOllama(gguf.status(), path, nullptr), shown),
                              path);
  source->gguf_ = *std::move(gguf);
  KV_RETURN_IF_ERROR(WithPrefix(source->WidenTensors(), shown));
  KV_RETURN_IF_ERROR(WithPrefix(WarnOfIgnoredKeys(*source->gguf_, source->warnings_), shown));
  return source;
}

Status ModelSource::WidenTensors() {
  WarnOfMissingScale(*gguf_, warnings_);
  widened_ = std::make_unique<ConvertedTensors>();
  uint64_t stored_bytes = 0;
  uint64_t wide_bytes = 0;
  size_t count = 0;
  std::vector<std::string_view> absorbed;
  for (size_t i = 0; i < gguf_->tensors().size(); ++i) {
    const GgufTensor& tensor = gguf_->tensors()[i];
    if (tensor.narrow == nullptr) continue;
    const GgufTensor* scales = Nvfp4Companion(*gguf_, tensor, "scale");
    const TensorView view = WidenedView(tensor, scales);
    if (!view.problem().empty())
      return InvalidArgument("tensor {}: {}", Quoted(tensor.name), view.problem());
    // The input's scale only serves kernels that round activations to FP4.
    for (const GgufTensor* used : {scales, Nvfp4Companion(*gguf_, tensor, "input_scale")}) {
      if (used != nullptr) absorbed.push_back(used->name);
    }
    KV_ASSIGN_OR_RETURN(const std::span<const std::byte> bytes,
                        widened_->Add(tensor, view, [this](auto range) { ReleasePages(range); }));
    if (tensor.format == WeightFormat::kIQ_WIDE) {
      ++count;
      stored_bytes += tensor.bytes.size();
      wide_bytes += bytes.size();
    }
    gguf_->SetWidenedBytes(i, bytes);
  }
  std::ranges::sort(absorbed);
  gguf_->RemoveTensors(absorbed);
  if (count == 0) return OkStatus();
  warnings_.push_back(fmt::format(
      "IQ1 and IQ2 are widened ({}) if the memory allows it, and then take {} instead of {}",
      Counted(count, "tensor"), ShownBytes(wide_bytes), ShownBytes(stored_bytes)));
  return OkStatus();
}

const ConvertedTensors& ModelSource::converted() const {
  return is_folder() ? folder_->converted() : *widened_;
}

StatusOr<std::unique_ptr<ModelSource>> ModelSource::Open(const ModelPath& model) {
  const std::string& folder = model.quantized_from;
  std::string owner = folder.empty() ? model.lost_folder : folder;
  if (owner.empty()) owner = QuantizedCopy::FolderOf(model.path);
  if (folder.empty() && model.lost_folder.empty() && !QuantizedCopy::LacksWeights(owner))
    return Open(model.path, model.shown());
  const std::string saved = QuantizedCopy::SettingsPath(model.path, owner);
  std::optional<SavedSettings> settings = SavedSettings::Read(saved);
  Status unread;
  if (folder.empty()) {
    if (settings.has_value()) settings->has_mtp_layer = false;
  } else if (const uint64_t stamp = SavedSettings::StampOf(folder);
             !settings.has_value() || settings->stamp != stamp) {
    settings.reset();
    // The folder's weights count against `ulimit -v`, so they are mapped first, and only for a moment.
    const StatusOr<std::unique_ptr<ModelSource>> original = Open(folder, model.shown());
    unread = original.status();
    if (original.ok() && (*original)->is_folder()) {
      const ModelSource& read = **original;
      settings = SavedSettings{stamp, read.has_mtp_folder_, read.warnings_, read.folder_->header()};
      if (!QuantizedCopy::FolderOf(model.path).empty()) settings->Write(saved);
    }
  }
  KV_ASSIGN_OR_RETURN(std::unique_ptr<ModelSource> source, Open(model.path, model.shown()));
  if (unread.code() == StatusCode::kResourceExhausted) {
    source->warnings_.push_back(fmt::format(
        "{}; using the settings in the quantized file, which may be older", MessageOf(unread)));
    return source;
  }
  KV_RETURN_IF_ERROR(unread);
  if (settings.has_value()) KV_RETURN_IF_ERROR(source->Adopt(*std::move(settings)));
  return source;
}

Status ModelSource::Adopt(SavedSettings settings) {
  adopted_header_ = std::move(settings.header);
  KV_ASSIGN_OR_RETURN(const GgufFile keys,
                      GgufFile::Parse(std::as_bytes(std::span(adopted_header_))));
  gguf_ = gguf_->WithMetadataOf(keys);
  warnings_ = std::move(settings.warnings);
  has_mtp_folder_ = settings.has_mtp_layer;
  return OkStatus();
}

StatusOr<std::optional<std::string_view>> ModelSource::MapFile(const std::string& name) {
  const std::filesystem::path path = FileOfFolder(path_, name);
  std::error_code error;
  // A link whose target is gone is an error, not an absent file.
  if (std::filesystem::symlink_status(path, error).type() ==
      std::filesystem::file_type::not_found) {
    return std::optional<std::string_view>();
  }
  KV_ASSIGN_OR_RETURN(MappedFile file, MappedFile::Open(path));
  const std::span<const std::byte> bytes = files_.emplace_back(std::move(file)).bytes();
  return std::optional(std::string_view(reinterpret_cast<const char*>(bytes.data()), bytes.size()));
}

StatusOr<std::vector<Safetensor>> ModelSource::MapWeights(bool is_tied) {
  KV_ASSIGN_OR_RETURN(std::vector<Safetensor> tensors, MapBaseWeights());
  if (AdapterOf(path_).empty()) {
    if (std::error_code error; std::filesystem::exists(path_ + "/" + kAdapterConfigFile, error))
      warnings_.emplace_back("the adapter beside the model's weights is applied only with --lora");
    return tensors;
  }
  const Status merged = MergeAdapter(is_tied, tensors);
  // With --lora, the model has the name of its base.
  const std::string adapter = AdapterOf(path_);
  if (std::error_code error; !std::filesystem::equivalent(shown_, adapter, error))
    shown_ = merged.ok() ? fmt::format("{} with the adapter {}", shown_, adapter) : adapter;
  KV_RETURN_IF_ERROR(merged);
  return tensors;
}

Status ModelSource::MergeAdapter(bool is_tied, std::vector<Safetensor>& tensors) {
  KV_ASSIGN_OR_RETURN(const auto config, MapFile(kAdapterConfigFile));
  // The last file names the repacked weights, which adapters of one base must not share.
  KV_ASSIGN_OR_RETURN(const auto weights, MapFile(kAdapterWeightsFile));
  if (!weights) return NotFound("has no {}; save the adapter as safetensors", kAdapterWeightsFile);
  KV_ASSIGN_OR_RETURN(const auto own, ReadSafetensors(kAdapterWeightsFile, files_.back().bytes()));
  KV_RETURN_IF_ERROR(MergeLora(config.value_or(""), own, is_tied, tensors));
  KV_ASSIGN_OR_RETURN(const HubConfig settings, ParseLoraConfig(config.value_or("")));
  WarnOfLoraRemarks(settings, warnings_);
  return OkStatus();
}

StatusOr<std::vector<Safetensor>> ModelSource::MapBaseWeights() {
  KV_ASSIGN_OR_RETURN(const auto whole, MapFile(kWeightsFile));
  if (whole.has_value()) return ReadSafetensors(kWeightsFile, files_.back().bytes());
  KV_ASSIGN_OR_RETURN(const auto index, MapFile(kIndexFile));
  if (!index.has_value())
    return MissingFile(path_, fmt::format("{} or {}", kWeightsFile, kIndexFile));
  KV_ASSIGN_OR_RETURN(const auto shard_of, ReadShardIndex(*index));
  std::map<std::string, std::vector<std::string_view>> listed;  // Tensors by shard.
  for (const auto& [tensor, shard] : shard_of) listed[shard].push_back(tensor);
  std::vector<Safetensor> tensors;
  for (const auto& [shard, names] : listed) {
    KV_ASSIGN_OR_RETURN(const auto file, MapFile(shard));
    if (!file.has_value()) {
      return NotFound("{} lists {}, which is missing; is the download complete?", kIndexFile,
                      Quoted(shard));
    }
    KV_ASSIGN_OR_RETURN(std::vector<Safetensor> own, ReadSafetensors(shard, files_.back().bytes()));
    std::sort(own.begin(), own.end(), [](const auto& a, const auto& b) { return a.name < b.name; });
    for (const std::string_view name : names) {
      const auto at = std::partition_point(own.begin(), own.end(),
                                           [&](const auto& tensor) { return tensor.name < name; });
      if (at != own.end() && at->name == name) continue;
      return InvalidArgument("{}: lacks tensor {}, although {} lists it there", shard, Quoted(name),
                             kIndexFile);
    }
    std::move(own.begin(), own.end(), std::back_inserter(tensors));
  }
  return tensors;
}

Status ModelSource::OpenFolder() {
  std::deque<std::string> decoded;
  const std::string adapter = AdapterOf(path_);
  bool has_new_classifier = false;  // It takes the place of the base's pooling and prompts.
  const auto read_text = [&](const std::string& name) -> StatusOr<std::optional<std::string_view>> {
    if (has_new_classifier && IsVectorFile(name) &&
        FileOfFolder(path_, name) != adapter + "/" + name)
      return std::nullopt;
    KV_ASSIGN_OR_RETURN(const auto bytes, MapFile(name));
    if (!bytes.has_value() || name.ends_with(".pt")) return bytes;
    // Transformers reads a template with unified line ends, too.
    StatusOr<std::string> text = DecodeText(
        std::string(*bytes), name.ends_with(".jinja") ? LineEnds::kUnify : LineEnds::kKeep);
    if (!text.ok()) return WithPrefix(text.status(), name);
    return std::optional<std::string_view>(decoded.emplace_back(*std::move(text)));
  };
  KV_ASSIGN_OR_RETURN(const auto config_json, read_text("config.json"));
  if (!config_json.has_value()) return MissingFile(path_, "config.json");
  KV_ASSIGN_OR_RETURN(FolderModel model, ReadFolderModel(*config_json));

  const bool is_tied = model.config.Flag("tie_word_embeddings", true);
  KV_ASSIGN_OR_RETURN(const std::vector<Safetensor> tensors, MapWeights(is_tied));
  std::swap(files_.front(), files_.back());
  const bool base_classifies = model.classifies;
  KV_RETURN_IF_ERROR(AdoptClassifier(adapter, tensors, model));
  has_new_classifier = model.classifies != base_classifies;
  TensorTable table(tensors, LayerCountOf(model.config), model.weights.fp8);
  WarnOfUnusedLayers(model.config, table, warnings_);
  has_mtp_folder_ = !MtpLayerOf(tensors).empty();
  if (model.family->map_tensors != nullptr) model.family->map_tensors(model.config, table);
  if (model.family->read_constants != nullptr) {
    model.family->read_constants(model.config, table, model.keys);
  }
  if (model.classifies) table.Model("score.weight", kClassifierTensor);
  KV_RETURN_IF_ERROR(model.config.status());
  KV_ASSIGN_OR_RETURN(auto views, table.Finish());
  skipped_tensor_count_ = table.skipped_count();
  // safetensors' save_model keeps only one of two tied tensors.
  if (is_tied && !views.contains(std::string(kEmbeddingTensor))) {
    if (auto only = views.extract(std::string(kOwnHeadTensor)))
      views.emplace(kEmbeddingTensor, std::move(only.mapped()));
  }
  const auto embedding = views.find(std::string(kEmbeddingTensor));
  const auto head = views.find(std::string(kOwnHeadTensor));
  if (embedding == views.end()) return InvalidArgument("tensor 'embed_tokens.weight' is missing");
  GgufMetadata metadata = model.Metadata();
  const bool is_encoder = IsEncoderConfig(model.config);
  if (is_encoder) {
    const auto read_bytes = [this](const std::string& name) { return MapFile(name); };
    KV_RETURN_IF_ERROR(AddEncoderModules(read_text, read_bytes, model, metadata, views));
  } else if (model.classifies && !views.contains(std::string(kClassifierTensor))) {
    return InvalidArgument("tensor 'score.weight' is missing, which a model that classifies has");
  }
  const bool pools = is_encoder || WriteVectorKeys(read_text, model, metadata);
  if (head == views.end() && !is_tied) {
    if (!pools && !model.classifies && !IsSavedWithoutHead(model.config, tensors)) {
      return InvalidArgument(
          "tensor 'lm_head.weight' is missing, and tie_word_embeddings is false");
    }
    metadata.Bool(kHeadlessKey, true);
  }
  if (head != views.end() && is_tied && IsCopyOf(head->second, embedding->second, tensors)) {
    views.erase(head);
    ++skipped_tensor_count_;
  }

  TextFiles text;
  for (const std::string_view name : kTokenizerFileNames) {
    if (!text.empty()) break;
    KV_ASSIGN_OR_RETURN(const auto content, read_text(std::string(name)));
    if (content.has_value()) text[name] = *content;
  }
  if (text.empty()) return MissingFile(path_, "tokenizer.json");
  for (const std::string_view name : kTextFileNames) {
    KV_ASSIGN_OR_RETURN(const auto content, read_text(std::string(name)));
    if (content.has_value()) text[name] = *content;
  }
  KV_RETURN_IF_ERROR(WriteTextKeys(text, model, embedding->second.shape().front(), metadata));

  uint64_t file_bytes = 0;
  for (const MappedFile& file : files_) {
    file_bytes += file.bytes().size();
    file.ReleasePages(file.bytes());
  }
  KV_ASSIGN_OR_RETURN(folder_, FolderView::Create(metadata, model.keys.vectors, views, file_bytes,
                                                  [this](auto range) { ReleasePages(range); }));
  gguf_ = folder_->gguf();
  WarnOfIgnoredSettings(model.config, text, *gguf_, warnings_);
  return OkStatus();
}

StatusOr<std::unique_ptr<ModelSource>> ModelSource::OpenEncoder(const std::string& path) {
  std::error_code error;
  if (!std::filesystem::is_directory(path, error)) return Open(path);
  std::unique_ptr<ModelSource> source(new ModelSource());
  source->path_ = source->shown_ = path;
  KV_RETURN_IF_ERROR(WithPrefix(source->OpenEncoderFolder(), path));
  if (!source->gguf_.has_value()) source.reset();
  return source;
}

StatusOr<HubConfig> ModelSource::ReadSettings(std::string_view name) {
  KV_ASSIGN_OR_RETURN(const auto bytes, MapFile(std::string(name)));
  const StatusOr<std::string> text = DecodeText(std::string(bytes.value_or("{}")), LineEnds::kKeep);
  return text.ok() ? HubConfig::Parse(name, *text) : WithPrefix(text.status(), name);
}

Status ModelSource::OpenEncoderFolder() {
  KV_ASSIGN_OR_RETURN(const HubConfig config, ReadSettings("config.json"));
  if (!config.Has("vision_config")) return OkStatus();
  KV_ASSIGN_OR_RETURN(const HubConfig processor, ReadSettings(kImageFileNames[0]));
  KV_ASSIGN_OR_RETURN(const HubConfig own, ReadSettings(kImageFileNames[1]));
  const HubConfig images =
      processor.Has("image_processor") ? processor.Child("image_processor") : own;
  KV_ASSIGN_OR_RETURN(const std::vector<Safetensor> tensors, MapWeights());
  TensorTable table(tensors, 0, ReadFolderWeights(config).fp8);
  GgufMetadata metadata;
  MapEncoder(config, images, metadata, table);
  if (images.json().empty() && config.status().code() != StatusCode::kUnimplemented) {
    return NotFound("has no {}; download it from the model's repository", kImageFileNames[1]);
  }
  KV_RETURN_IF_ERROR(config.status());
  KV_RETURN_IF_ERROR(images.status());
  KV_ASSIGN_OR_RETURN(const auto views, table.Finish());
  KV_ASSIGN_OR_RETURN(folder_, FolderView::Create(metadata, {}, views, 0,
                                                  [this](auto range) { ReleasePages(range); }));
  gguf_ = folder_->gguf();
  return OkStatus();
}

StatusOr<std::unique_ptr<ModelSource>> ModelSource::OpenMtpLayer(const std::string& folder) {
  std::unique_ptr<ModelSource> source(new ModelSource());
  source->path_ = source->shown_ = folder;
  KV_RETURN_IF_ERROR(WithPrefix(source->OpenMtpOfFolder(), folder));
  return source;
}

Status ModelSource::OpenMtpOfFolder() {
  KV_ASSIGN_OR_RETURN(const auto config_json, MapFile("config.json"));
  KV_ASSIGN_OR_RETURN(const std::string text,
                      DecodeText(std::string(config_json.value_or("")), LineEnds::kKeep));
  KV_ASSIGN_OR_RETURN(const FolderModel model, ReadFolderModel(text));
  KV_ASSIGN_OR_RETURN(const std::vector<Safetensor> all, MapWeights());
  const std::vector<Safetensor> tensors = MtpLayerOf(all);
  TensorTable table(tensors, 1, model.weights.fp8);
  table.Skip("layers.0.embed_tokens.");  // These two are copies of the model's.
  table.Skip("layers.0.shared_head.head.");
  if (model.family->map_tensors != nullptr) model.family->map_tensors(model.config, table);
  KV_ASSIGN_OR_RETURN(const auto views, table.Finish());
  KV_ASSIGN_OR_RETURN(
      folder_, FolderView::Create({}, {}, views, 0, [this](auto range) { ReleasePages(range); }));
  gguf_ = folder_->gguf();
  return OkStatus();
}

Status ModelSource::Explain(const Status& status) const {
  if (status.ok()) return status;
  if (gguf_->FindString("general.type") == "adapter")
    return Unimplemented("{}: is a GGUF adapter; serve or run its base, with this file as --lora",
                         shown_);
  return WithPrefix(is_folder() ? status : WithNoteOnOllama(status, path_, &*gguf_), shown_);
}

void ModelSource::Connect(WeightsLoadOptions& options) const {
  options.release = [this](std::span<const std::byte> range) { ReleasePages(range); };
  options.prepare = [this](const GgufTensor& tensor) { converted().Prepare(tensor.name); };
  options.finish = [this](const GgufTensor& tensor) { converted().Drop(tensor.name); };
  options.check_source = WatchForWrites();
  options.table.request = [this](const GgufTensor& tensor, uint64_t offset, size_t size) {
    const TensorView* view = converted().FindUnprepared(tensor.name);
    if (view == nullptr) return RequestPages(tensor.bytes.subspan(offset, size));
    view->ReadStored(offset, size, nullptr, RequestPages);
  };
  options.table.read = [this](const GgufTensor& tensor, uint64_t offset,
                              std::span<std::byte> buffer) -> std::span<const std::byte> {
    const TensorView* view = converted().FindUnprepared(tensor.name);
    if (view == nullptr) return tensor.bytes.subspan(offset, buffer.size());
    view->Read(offset, buffer, [this](auto range) { ReleasePages(range); });
    return buffer;
  };
}

std::span<const std::byte> ModelSource::Read(const GgufTensor& tensor, uint64_t offset,
                                             uint64_t size, std::vector<std::byte>& scratch) const {
  const TensorView* view = converted().FindUnprepared(tensor.name);
  if (view == nullptr) return tensor.bytes.subspan(offset, size);
  scratch.resize(size);
  view->Read(offset, scratch, {});
  return scratch;
}

void ModelSource::ReleaseSources(const GgufTensor& tensor, uint64_t offset, uint64_t size) const {
  const TensorView* view = converted().FindUnprepared(tensor.name);
  if (view == nullptr) return ReleasePages(tensor.bytes.subspan(offset, size));
  view->ReadStored(offset, size, nullptr, [this](auto range) { ReleasePages(range); });
}

std::function<Status()> ModelSource::WatchForWrites() const {
  return [watch = std::make_shared<OverwriteWatch>(*this)] { return watch->Check(); };
}

void ModelSource::PrepareAll() const {
  for (const GgufTensor& tensor : gguf_->tensors()) converted().Prepare(tensor.name);
}

void ModelSource::ReleasePages(std::span<const std::byte> range) const {
  for (const MappedFile& file : files()) {
    const std::span<const std::byte> bytes = file.bytes();
    if (!std::less<>()(range.data(), bytes.data()) &&
        std::less<>()(range.data(), bytes.data() + bytes.size())) {
      file.ReleasePages(range);
    }
  }
}

}  // namespace kvasir
