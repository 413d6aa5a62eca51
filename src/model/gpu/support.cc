#include "model/gpu/support.h"

#include <algorithm>

#include "gpu/attention_params.h"
#include "kernels/attention/kv_type.h"
#include "model/gpu/attention.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/step.h"

namespace kvasir {
namespace {

struct SupportedKind {
  std::string_view kind;
  std::span<const std::string_view> settings;
};
constexpr SupportedKind kSupportedKinds[] = {{Attention::kKind, GpuAttention::kSettings},
                                             {FeedForward::kKind, GpuFeedForward::kSettings}};

bool Lists(std::span<const std::string_view> names, std::string_view name) {
  return std::find(names.begin(), names.end(), name) != names.end();
}

}  // namespace

Status CheckGpuSupport(std::string_view kind, std::span<const ModelSetting> settings) {
  for (const SupportedKind& supported : kSupportedKinds) {
    if (supported.kind != kind) continue;
    for (const ModelSetting& setting : settings) {
      if (Lists(supported.settings, setting.name) || Lists(GpuStep::kSettings, setting.name)) {
        continue;
      }
      return Unimplemented("a GPU cannot compute {} with the setting '{}'; use --device cpu", kind,
                           setting.name);
    }
    return OkStatus();
  }
  return Unimplemented("a GPU cannot compute parts of the kind '{}'; use --device cpu", kind);
}

Status CheckGpuSupport(const ModelConfig& config, const KvLayout& layout) {
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      const Status status = CheckGpuSupport(part.kind(), part.Settings());
      if (!status.ok()) return WithPrefix(status, fmt::format("layer {}", i));
    }
  }
  if (config.embedding_norm) {
    return Unimplemented("a GPU cannot normalize embeddings; use --device cpu");
  }
  if (const uint32_t dim = config.Largest<Attention>(&Attention::head_dim); dim > kMaxGpuHeadDim) {
    return Unimplemented(
        "a GPU computes heads of at most {} dimensions, not of {}; use --device cpu",
        kMaxGpuHeadDim, dim);
  }
  if (layout.group_count() > gpu::kMaxGpuKvGroups) {
    return Unimplemented(
        "the layers of this model keep KV in {} different shapes, and a GPU supports {}; use "
        "--device cpu",
        layout.group_count(), gpu::kMaxGpuKvGroups);
  }
  return OkStatus();
}

}  // namespace kvasir
