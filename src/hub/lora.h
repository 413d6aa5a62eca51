// Reads a LoRA adapter of PEFT, and merges it into the tensors of a hub folder before they are renamed or
// reordered. A matrix W becomes W + scale * B * A in float32, with the same bits on every machine.
// Thread: any. Sources: Hu et al., "LoRA" (arXiv 2106.09685); Liu et al., "DoRA" (2402.09353).
#ifndef KVASIR_HUB_LORA_H_
#define KVASIR_HUB_LORA_H_

#include "hub/config.h"
#include "hub/family.h"
#include "hub/safetensors.h"

namespace kvasir {

inline constexpr const char* kInvocationKey = "alora_invocation_tokens";
inline constexpr std::string_view kMlxRefusal =
    "is an adapter of MLX, which is not supported; merge it into unquantized weights with "
    "mlx_lm.fuse, and use the result";

enum class LoraUse : uint8_t { kMerged, kUnmerged };

// Reads the text of adapter_config.json, and refuses settings that this use cannot follow.
StatusOr<HubConfig> ParseLoraConfig(std::string_view text, LoraUse use = LoraUse::kMerged);
// Names the unknown settings that ParseLoraConfig has taken for a person's remarks.
void WarnOfLoraRemarks(const HubConfig& config, std::vector<std::string>& warnings);

// The factors of one linear layer.
struct LoraPair {
  std::string key;  // The name of the base's tensor, without prefixes such as "model.".
  Safetensor a;     // [rank, cols]
  Safetensor b;     // [rows, rank]
  float scale = 1.0f;
};
// A whole embedding or head. It is a matrix of floats.
struct LoraCopy {
  Safetensor tensor;
  bool is_head = false;
  bool is_trainable = false;  // modules_to_save names it.
};
struct LoraTensors {
  std::vector<LoraPair> pairs;
  std::vector<LoraCopy> copies;
};
// For an adapter that is not merged. Fails if `saved` has any other tensor.
StatusOr<LoraTensors> ReadLoraTensors(std::string_view text, const std::vector<Safetensor>& saved);

// Sets Safetensor::adapted in `base`. Fails unless each tensor of `saved` is used. If the adapter
// changes a tied embedding or head, the two become separate tensors. A new classifier is appended.
Status MergeLora(std::string_view text, const std::vector<Safetensor>& saved, bool is_tied,
                 std::vector<Safetensor>& base);

// Gives `model` the labels of a classifier that the adapter in this folder has added or resized.
Status AdoptClassifier(const std::string& adapter, const std::vector<Safetensor>& merged,
                       FolderModel& model);

}  // namespace kvasir

#endif  // KVASIR_HUB_LORA_H_
