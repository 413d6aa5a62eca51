#include "model/gpu/support.h"

#include <algorithm>

#include "kernels/attention/kv_type.h"
#include "model/gpu/units.h"

namespace kvasir {
namespace {

struct SupportedKind {
  std::string_view kind;
  std::span<const std::string_view> settings;
};
constexpr SupportedKind kSupportedKinds[] = {{Attention::kKind, GpuAttention::kSettings},
                                             {FeedForward::kKind, GpuFeedForward::kSettings},
                                             {Experts::kKind, GpuExperts::kSettings},
                                             {DeltaRule::kKind, GpuRecurrent::kSettings},
                                             {Mamba2::kKind, GpuRecurrent::kSettings},
                                             {ShortConvolution::kKind, GpuRecurrent::kSettings},
                                             {LayerEmbedding::kKind, GpuEmbedding::kSettings}};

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

Status CheckGpuSupport(const ModelConfig& config) {
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      const Status status = CheckGpuSupport(part.kind(), part.Settings());
      if (!status.ok()) return WithPrefix(status, fmt::format("layer {}", i));
    }
  }
  if (const uint32_t dim = config.Largest<Attention>(&Attention::head_dim); dim > kMaxGpuHeadDim) {
    return Unimplemented(
        "a GPU computes heads of at most {} dimensions, not of {}; use --device cpu",
        kMaxGpuHeadDim, dim);
  }
  const auto key_dim = [](const auto& kind) { return kind.heads.key_dim; };
  const uint32_t rows =
      std::max(config.Largest<DeltaRule>(key_dim), config.Largest<Mamba2>(key_dim));
  if (rows > gpu::kMaxGpuKeyDim) {
    return Unimplemented(
        "a GPU computes recurrent states of at most {} rows, not of {}; use --device cpu",
        gpu::kMaxGpuKeyDim, rows);
  }
  return OkStatus();
}

}  // namespace kvasir
