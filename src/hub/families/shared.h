// Steps that several families with experts or recurrent layers share.
#ifndef KVASIR_HUB_FAMILIES_SHARED_H_
#define KVASIR_HUB_FAMILIES_SHARED_H_

#include <cstdint>
#include <string_view>
#include <vector>

#include "hub/family.h"

namespace kvasir {

inline constexpr std::string_view kExpertCountKey =
    "num_experts|num_local_experts|n_routed_experts";

// The number of experts, how many a token uses, and their width.
void WriteExperts(const HubConfig& config, FamilyKeys& keys);
// The same for Qwen's, which must be in every layer.
void WriteQwenExperts(const HubConfig& config, FamilyKeys& keys);
// The same for DeepSeek's, with a sigmoid router, groups, shared experts and dense first layers.
void WriteSigmoidExperts(const HubConfig& config, FamilyKeys& keys);

// Files say which layers have no attention by giving them no KV heads.
void WriteKvHeads(const HubConfig& config, const std::vector<bool>& has_attention,
                  FamilyKeys& keys);

// GGUF stores the rate of decay, and folders its logarithm.
TensorView DecayRate(const TensorView& logarithm);
// [channels, 1, taps] without its middle. A bias stays as it is.
TensorView Taps(const TensorView& convolution);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILIES_SHARED_H_
