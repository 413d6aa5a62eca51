// FamilyKeys: the GGUF metadata that a family derives from config.json, and the steps that most
// families share. Keys are given without the architecture in front: "attention.sliding_window".
// Errors go into the status of the HubConfig. Thread: one.
#ifndef KVASIR_HUB_FAMILY_KEYS_H_
#define KVASIR_HUB_FAMILY_KEYS_H_

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "gguf/metadata.h"
#include "hub/config.h"

namespace kvasir {

struct FamilyKeys : GgufMetadata {
  std::string architecture;  // general.architecture.
  // Tensors that follow from config.json alone, such as the divisors of RoPE.
  std::map<std::string, std::vector<float>> vectors;
};

// The length of the list of layer types if there is no num_hidden_layers. At most kMaxLayers.
uint32_t LayerCountOf(const HubConfig& config);
uint32_t HeadDimOf(const HubConfig& config);

// For each layer, whether its entry in `layer_types` is one of `types`. Empty if there is no such list.
// An entry that is neither in `types` nor in `others` is refused.
std::vector<bool> LayersOfType(const HubConfig& config, const std::vector<std::string_view>& types,
                               const std::vector<std::string_view>& others);

// The numbers of layers and heads, the widths, the context and the epsilon of norms. Refuses
// activations other than `activation`.
void WriteSizes(const HubConfig& config, FamilyKeys& keys, std::string_view activation = "silu");

// The settings of RoPE under the names of Transformers 5, wherever an older file has them.
// `layer_type` chooses among the settings of a model that has several.
HubConfig RopeOf(const HubConfig& config, std::string_view layer_type = "full_attention");

// What an architecture does with YaRN although no key says so.
struct YarnForm {
  bool truncates = true;      // It rounds the limits between the fast and the slow pairs.
  bool reads_mscale = false;  // The family itself writes keys for mscale and mscale_all_dim.
};
// The base, the dimensions that turn, and any scaling: linear, YaRN, Llama 3's or LongRoPE.
// REQUIRES: after WriteSizes, because YaRN may lengthen the context.
void WriteRope(const HubConfig& config, FamilyKeys& keys, const YarnForm& form = {});

// Granite's four constant factors.
void WriteGraniteScales(const HubConfig& config, FamilyKeys& keys);

// Refuses a model in which some layers have a sliding window (use_sliding_window, as in Qwen2).
void RefuseSlidingWindows(const HubConfig& config);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILY_KEYS_H_
