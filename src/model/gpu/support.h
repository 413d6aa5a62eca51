// Which models a GPU can compute.
//
// The units (units.h) each list the model settings that they implement, in
// kSettings. A model with any other setting or kind of sublayer is refused. So a feature that is
// added only for the CPU gives an error on a GPU, instead of being ignored.
#ifndef KVASIR_MODEL_GPU_SUPPORT_H_
#define KVASIR_MODEL_GPU_SUPPORT_H_

#include <span>
#include <string_view>

#include "base/status.h"
#include "model/config/model_config.h"

namespace kvasir {

// kUnimplemented, with the first thing that the GPU lacks and its layer.
Status CheckGpuSupport(const ModelConfig& config);

// The same for one part.
Status CheckGpuSupport(std::string_view kind, std::span<const ModelSetting> settings);

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_SUPPORT_H_
