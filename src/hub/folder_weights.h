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
  Fp8Settings fp8;                  // Its format is the model's dtype; BF16 if there is none.
};

// `config` is the whole file. Other kinds of quantization are refused in config.status(), with advice.
FolderWeights ReadFolderWeights(const HubConfig& config);

}  // namespace kvasir

#endif  // KVASIR_HUB_FOLDER_WEIGHTS_H_
