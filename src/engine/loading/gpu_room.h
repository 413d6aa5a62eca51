// Divides the memory of a GPU among a model's weights, its steps, its draft and its KV.
#ifndef KVASIR_ENGINE_LOADING_GPU_ROOM_H_
#define KVASIR_ENGINE_LOADING_GPU_ROOM_H_

#include <cstdint>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "gpu/device.h"

namespace kvasir {

// Reads no weights, and takes no memory of the device. The result is for options.kv_bytes_cap.
// kUnimplemented if a GPU cannot compute the model or its draft. kResourceExhausted with the numbers if
// they do not fit, or leave no room for a sequence.
StatusOr<uint64_t> GpuRoomForKv(const GgufFile& file, const ModelConfig& config,
                                const LoadedModelOptions& options, gpu::Device& device);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_GPU_ROOM_H_
