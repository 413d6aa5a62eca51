// Which kinds of attention a KV type covers.
#ifndef KVASIR_MODEL_CONFIG_KV_SUPPORT_H_
#define KVASIR_MODEL_CONFIG_KV_SUPPORT_H_

#include <string_view>

#include "kernels/attention/kv_type.h"
#include "model/config/model_config.h"

namespace kvasir {

// The model's kind of attention that `type` does not cover, such as "latent". Empty if there is none.
inline std::string_view UncoveredAttention(const ModelConfig& config, KvType type) {
  if (type != KvType::kF16 && config.Largest<Attention>(&Attention::is_latent)) return "latent";
  if (type != KvType::kR8) return {};
  if (config.Largest<Attention>(&Attention::chosen_groups) != 0) return "sparse";
  return config.Largest<Attention>(&Attention::is_relative) ? "relative" : "";
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_KV_SUPPORT_H_
