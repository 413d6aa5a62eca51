// ModelSource: a model on the disk, mapped read-only and presented as a GgufFile. It is a GGUF file,
// the parts of a split one, or a hub folder (docs/MODELS.md).
//
// Some matrices must be converted before their bytes can be read (converted_tensors.h). Code that
// reads the bytes of tensors therefore uses Connect, Read or PrepareAll. Thread: any.
#ifndef KVASIR_HUB_MODEL_SOURCE_H_
#define KVASIR_HUB_MODEL_SOURCE_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "io/mapped_file.h"
#include "io/mapped_parts.h"

namespace kvasir {

class ConvertedTensors;
class FolderView;
class HubConfig;
struct Safetensor;
struct SavedSettings;
struct WeightsLoadOptions;

// What Ollama's store says about a model besides its files.
struct ModelPreset {
  std::string digest;      // The manifest's SHA-256. Empty: the model is not Ollama's.
  std::string system;      // For chats that do not begin with a system message.
  std::string parameters;  // A JSON object, or empty.
  std::string go_template;
  std::string messages;       // A JSON array that begins every chat, or empty.
  bool has_renderer = false;  // Ollama makes its prompts with built-in code, not with the template.
  std::string adapter = {};   // The path of the GGUF file that its ADAPTER has become, or empty.

  bool is_ollamas() const { return !digest.empty(); }
};

// Where a model is on this machine.
struct ModelPath {
  std::string path;
  // The folder, if `path` is the file that Kvasir keeps of it (file_names.h). Then only the tensors
  // come from the file. All settings come from the folder, so that a file of an earlier release gets
  // those that the release did not know or read wrongly. They are saved for later starts
  // (saved_settings.h).
  std::string quantized_from;
  std::string typed = {};    // What the user wrote, if that is not `path`.
  std::string encoder = {};  // The mmproj file of the model's repository, if it was fetched.
  std::string head = {};     // The same for its MTP head.
  std::vector<std::string> lora = {};  // The values of --lora, until the model is fetched.
  ModelPreset preset = {};
  std::string lost_folder = {};  // In place of `quantized_from`, if that is gone.
  // The earlier versions of a repository's model that need no download or conversion, the newest
  // first. They stand in if this one does not load.
  std::vector<ModelPath> earlier = {};
  int64_t download_us = 0;  // How long this process took to get it from the hub; 0: it was there.

  const std::string& shown() const { return typed.empty() ? path : typed; }
};

class ModelSource {
 public:
  // Errors begin with the path, or with ModelPath::shown.
  static StatusOr<std::unique_ptr<ModelSource>> Open(const std::string& path);
  static StatusOr<std::unique_ptr<ModelSource>> Open(const ModelPath& model);
  // An mmproj file, or the encoder of a hub folder presented as one. Null if the folder has none.
  static StatusOr<std::unique_ptr<ModelSource>> OpenEncoder(const std::string& path);
  // The MTP layer of a hub folder, as a file of its own. So it does not enter the model's digest.
  static StatusOr<std::unique_ptr<ModelSource>> OpenMtpLayer(const std::string& folder);
  ~ModelSource();

  const GgufFile& gguf() const { return *gguf_; }
  // All files that were read. The first one holds weights.
  const std::vector<MappedFile>& files() const { return is_folder() ? files_ : parts_.files(); }
  bool is_folder() const { return !files_.empty(); }
  // A folder's tensors that text does not need: those for images, sound and drafts, and copies.
  uint32_t skipped_tensor_count() const { return skipped_tensor_count_; }
  // Whether the model is a folder with an MTP layer, or was quantized from one.
  bool has_mtp_folder() const { return has_mtp_folder_; }
  // What the user should know although the model works, one line each.
  const std::vector<std::string>& warnings() const { return warnings_; }

  // An error about the content of gguf(), with the name of the model in front.
  Status Explain(const Status& status) const;

  // Sets the functions with which Weights::Load converts tensors and gives back the memory of those
  // that it has repacked. This object must outlive that call.
  void Connect(WeightsLoadOptions& options) const;
  // Bytes of a tensor, in whole values: a view into the file or into `scratch`.
  std::span<const std::byte> Read(const GgufTensor& tensor, uint64_t offset, uint64_t size,
                                  std::vector<std::byte>& scratch) const;
  // The result fails once a file with weights was overwritten, since they may then be of two models.
  std::function<Status()> WatchForWrites() const;
  // Converts all tensors and keeps them in memory.
  void PrepareAll() const;
  // Releases the pages that Read has touched for these bytes. All rows of a transposed tensor share theirs.
  void ReleaseSources(const GgufTensor& tensor, uint64_t offset, uint64_t size) const;
  // As MappedFile::ReleasePages. Does nothing if `range` is in no file.
  void ReleasePages(std::span<const std::byte> range) const;

 private:
  ModelSource();
  static StatusOr<std::unique_ptr<ModelSource>> Open(const std::string& path,
                                                     const std::string& shown);
  Status Adopt(SavedSettings settings);
  Status OpenFolder();
  Status OpenMtpOfFolder();
  Status OpenEncoderFolder();
  Status WidenTensors();
  const ConvertedTensors& converted() const;
  // nullopt if the folder has no such file.
  StatusOr<std::optional<std::string_view>> MapFile(const std::string& name);
  // An absent file is like an empty object.
  StatusOr<HubConfig> ReadSettings(std::string_view name);
  StatusOr<std::vector<Safetensor>> MapWeights(bool is_tied = false);  // With the adapter, if any.
  StatusOr<std::vector<Safetensor>> MapBaseWeights();
  Status MergeAdapter(bool is_tied, std::vector<Safetensor>& tensors);

  std::string path_;
  std::string shown_;
  MappedParts parts_;
  std::vector<MappedFile> files_;
  std::unique_ptr<FolderView> folder_;
  std::string adopted_header_;  // The metadata of the folder that the file was quantized from.
  std::unique_ptr<ConvertedTensors> widened_;  // If it is no folder.
  std::optional<GgufFile> gguf_;
  std::vector<std::string> warnings_;
  uint32_t skipped_tensor_count_ = 0;
  bool has_mtp_folder_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_MODEL_SOURCE_H_
