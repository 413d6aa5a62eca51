// How the encoder in a hub folder corresponds to the mmproj file that llama.cpp's converter writes.
//
// model/vision reads both forms alike. The text model's view of the folder does not depend on this.
// Thread: one.
#ifndef KVASIR_HUB_ENCODER_FOLDER_H_
#define KVASIR_HUB_ENCODER_FOLDER_H_

#include <string_view>

#include "gguf/metadata.h"
#include "hub/config.h"
#include "hub/tensor_table.h"

namespace kvasir {

// The settings for pictures are in the first file under "image_processor", or else in the second.
inline constexpr std::string_view kImageFileNames[] = {"processor_config.json",
                                                       "preprocessor_config.json"};

// `config` is all of config.json, and `images` has the settings for pictures. Errors are left in the
// status of these two, and in that of the table.
void MapEncoder(const HubConfig& config, const HubConfig& images, GgufMetadata& keys,
                TensorTable& table);

}  // namespace kvasir

#endif  // KVASIR_HUB_ENCODER_FOLDER_H_
