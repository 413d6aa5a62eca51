// What config.json says about how a folder's weights are stored. The tensors themselves decide which of
// them are quantized, so lists such as modules_to_not_convert are not read. Thread: one.
#ifndef KVASIR_HUB_FOLDER_WEIGHTS_H_
#define KVASIR_HUB_FOLDER_WEIGHTS_H_

#include <string>
#include <string_view>

#include "hub/config.h"
#include "hub/tensor_decoders.h"

namespace kvasir {

struct FolderWeights {
  std::string_view quantized_type;  // "FP8", "MXFP4", "NVFP4" or empty.
  Fp8Settings fp8;  // Its format is the model's dtype; without one BF16, or F32 for encoders.
  std::string_view default_type = "Q8_0";  // For a repository that is named without a type.
};

// Whether config.json is that of a text encoder, which may be of an unsupported family.
bool IsEncoderConfig(const HubConfig& config);

// `config` is the whole file. Other kinds of quantization are refused in config.status(), with advice.
FolderWeights ReadFolderWeights(const HubConfig& config);

// BF16, F16, F32, FP8 or MXFP4, as the folder's config.json says. BF16 if it does not say.
std::string StoredType(const std::string& folder);
// Whether `type` means the folder as it is: its StoredType, or the type of its unquantized tensors.
bool IsStoredType(const std::string& folder, const std::string& type);
std::string DefaultFolderType(const std::string& folder);  // For a repository without a type.

// "F32, F16, ...": the types that Kvasir can quantize to.
std::string QuantizeTypeNames();

// An error that lists the choices, unless the folder has this type or can be quantized to it.
Status CheckFolderType(const std::string& folder, const std::string& type);

}  // namespace kvasir

#endif  // KVASIR_HUB_FOLDER_WEIGHTS_H_
