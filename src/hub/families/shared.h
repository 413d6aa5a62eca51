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
// The same for DeepSeek's, with groups, shared experts and dense first layers.
void WriteSigmoidExperts(const HubConfig& config, FamilyKeys& keys);
void WriteSoftmaxExperts(const HubConfig& config, FamilyKeys& keys);
// The names that Mixtral has introduced.
void MapSparseBlocks(TensorTable& table);

// The window of the layers in `windowed`, and the base of their RoPE, which must not be scaled.
void WriteUnscaledWindows(const HubConfig& config, const std::vector<bool>& windowed,
                          FamilyKeys& keys);
// RoPE in which only the first `share` of a head's pairs turn, as fast as if all did.
void WriteProportionalRope(double share, uint32_t head_dim, FamilyKeys& keys);

// Files say which layers have no attention by giving them no KV heads.
void WriteKvHeads(const HubConfig& config, const std::vector<bool>& has_attention,
                  FamilyKeys& keys);

// GGUF stores the rate of decay, and folders its logarithm.
TensorView DecayRate(const TensorView& logarithm);
// [channels, 1, taps] without its middle. A bias stays as it is.
TensorView Taps(const TensorView& convolution);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILIES_SHARED_H_
