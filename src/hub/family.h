// HubFamily: how the folder of one family of models corresponds to its GGUF file.
//
// To add one, write families/<name>.cc with an `extern const HubFamily k<Name>Folder`, and list it in
// family.cc. The result must be what llama.cpp's converter writes: the same keys, names and orders.
// Then model/config reads both forms alike, and `kvasir quantize` writes files for other programs too.
#ifndef KVASIR_HUB_FAMILY_H_
#define KVASIR_HUB_FAMILY_H_

#include <array>
#include <string_view>

#include "base/status.h"
#include "hub/config.h"
#include "hub/family_keys.h"
#include "hub/folder_weights.h"
#include "hub/tensor_table.h"

namespace kvasir {

struct HubFamily {
  // Values of model_type. For a model with images, both the outer one and that of its text_config.
  std::array<std::string_view, 5> model_types;
  // A JSON object with the values that Transformers assumes for absent keys.
  std::string_view defaults = "{}";
  // Sets keys.architecture and the keys. `config` is the text_config, if there is one.
  void (*write_keys)(const HubConfig& config, FamilyKeys& keys);
  // The rules for tensors that do not have the usual names or orders. May be null.
  void (*map_tensors)(const HubConfig& config, TensorTable& table) = nullptr;
  // Sets the keys whose values a folder has as tensors. May be null.
  void (*read_constants)(const HubConfig& config, TensorTable& table, FamilyKeys& keys) = nullptr;
  // A setting that write_keys has not read is an error instead of a warning.
  bool refuses_unknown = false;
};

// Null if no family has this model_type.
const HubFamily* FindHubFamily(std::string_view model_type);

// What a config.json says.
struct FolderModel {
  const HubFamily* family;
  HubConfig whole;   // All of config.json.
  HubConfig config;  // The text model's, with the family's defaults.
  FamilyKeys keys;
  FolderWeights weights;
  bool classifies = false;  // It has a classifier in place of an output matrix, as rerankers may.

  GgufMetadata Metadata() const;
};

// kUnimplemented if the family or one of its settings is not supported, kInvalidArgument if the text
// makes no sense. Messages begin with "config.json".
StatusOr<FolderModel> ReadFolderModel(std::string_view config_json);

// The same as a check, so that a model can be refused before its weights are downloaded.
Status CheckHubConfig(std::string_view config_json);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILY_H_
