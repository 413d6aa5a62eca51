// Merges a LoRA adapter of PEFT into the tensors of a hub folder, before they are renamed or
// reordered. A matrix W becomes W + scale * B * A in float32, with the same bits on every machine.
// Thread: pure functions. Source: Hu et al., "LoRA" (arXiv 2106.09685).
#ifndef KVASIR_HUB_LORA_H_
#define KVASIR_HUB_LORA_H_

#include "hub/config.h"
#include "hub/safetensors.h"

namespace kvasir {

// Reads the text of adapter_config.json, and refuses settings that a merge cannot follow.
StatusOr<HubConfig> ParseLoraConfig(std::string_view text);

// Sets Safetensor::adapted in `base`. Fails unless each tensor of `adapter` is used. If the adapter
// changes a tied embedding or head, the two become separate tensors.
Status MergeLora(std::string_view text, const std::vector<Safetensor>& adapter, bool is_tied,
                 std::vector<Safetensor>& base);

}  // namespace kvasir

#endif  // KVASIR_HUB_LORA_H_
