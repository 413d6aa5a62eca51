// The keys and tensors of Qwen3.5, on which Qwen4 builds.
#ifndef KVASIR_HUB_FAMILIES_QWEN3_5_H_
#define KVASIR_HUB_FAMILIES_QWEN3_5_H_

#include <string_view>
#include <vector>

#include "hub/family.h"

namespace kvasir {

// `attention_types` are the entries of layer_types that stand for attention.
void WriteQwen35Keys(const HubConfig& config, const std::vector<std::string_view>& attention_types,
                     FamilyKeys& keys);
void Qwen35Tensors(const HubConfig& config, TensorTable& table);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILIES_QWEN3_5_H_
