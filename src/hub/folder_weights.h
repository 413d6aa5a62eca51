// What config.json says about how a folder's weights are stored. The tensors themselves decide which of
// them are quantized, so lists such as modules_to_not_convert are not read. Thread: one.
#ifndef KVASIR_HUB_FOLDER_WEIGHTS_H_
#define KVASIR_HUB_FOLDER_WEIGHTS_H_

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

}  // namespace kvasir

#endif  // KVASIR_HUB_FOLDER_WEIGHTS_H_
