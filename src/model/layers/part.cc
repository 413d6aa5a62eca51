#include "model/layers/part.h"

#include <algorithm>
#include <span>
#include <type_traits>

namespace kvasir {
namespace {

template <typename... Kinds>
bool IsSensitiveIn(std::type_identity<std::variant<Kinds...>>, std::string_view name) {
  const auto lists = [name](std::span<const TensorName> tensors) {
    return std::any_of(tensors.begin(), tensors.end(), [name](const TensorName& tensor) {
      return tensor.is_sensitive && tensor.name == name;
    });
  };
  return (lists(Kinds::kTensorNames) || ...);
}

}  // namespace

std::string_view Part::kind() const {
  return std::visit([](const auto& kind) { return kind.kKind; }, operation);
}

Status Part::Check(uint32_t context_length) const {
  KV_RETURN_IF_ERROR(CheckScale("results of parts", scale));
  return std::visit([&](const auto& kind) { return kind.Check(context_length); }, operation);
}

std::vector<TensorUse> Part::Tensors(uint32_t layer, uint32_t d_model) const {
  layer = tensor_layer.value_or(layer);
  std::vector<TensorUse> tensors;
  if (!norm.empty()) tensors.push_back({LayerTensorName(layer, norm), kNormRole, d_model});
  std::visit(
      [&](const auto& kind) {
        TensorList list(layer, kind.kTensorNames, tensors);
        kind.ListTensors(d_model, list);
      },
      operation);
  if (!post_norm.empty()) {
    tensors.push_back({LayerTensorName(layer, post_norm), kPostNormRole, d_model});
  }
  if (!sum_scale.empty()) tensors.push_back({LayerTensorName(layer, sum_scale), kSumScaleRole, 1});
  return tensors;
}

std::optional<KeptKv> Part::Kept() const {
  return std::visit([](const auto& kind) { return kind.Kept(); }, operation);
}

std::optional<StateShape> Part::State() const {
  return std::visit(
      []<typename Kind>(const Kind& kind) -> std::optional<StateShape> {
        if constexpr (requires { kind.State(); }) return kind.State();
        return std::nullopt;
      },
      operation);
}

PartCost Part::Cost(uint32_t d_model) const {
  return std::visit([&](const auto& kind) { return kind.Cost(d_model); }, operation);
}

std::vector<ModelSetting> Part::Settings() const {
  std::vector<ModelSetting> settings =
      std::visit([](const auto& kind) { return kind.Settings(); }, operation);
  settings.push_back({"post_norms", !post_norm.empty()});
  if (scale != 1.0) settings.push_back({"residual_scale", scale});
  if (norm.empty()) settings.push_back({"without_norm", true});
  if (!sum_scale.empty()) settings.push_back({"sum_scale", true});
  if (post_norm_eps != 0.0f) settings.push_back({"post_norm_eps", double{post_norm_eps}});
  if (tensor_layer.has_value()) settings.push_back({"tensors_of_layer", *tensor_layer});
  return settings;
}

std::vector<Phrase> Part::Describe() const {
  std::vector<Phrase> phrases =
      std::visit([](const auto& kind) { return kind.Describe(); }, operation);
  if (!post_norm.empty()) phrases.push_back({"norms after", std::string(kind())});
  if (scale != 1.0) phrases.push_back({"scales", fmt::format("results of parts {:g}", scale)});
  if (!sum_scale.empty()) phrases.push_back({"scales", "the sum after each layer"});
  if (post_norm_eps != 0.0f) {
    phrases.push_back({"norms", fmt::format("{:g} after parts", post_norm_eps)});
  }
  return phrases;
}

std::optional<KeptKv> Layer::Kept() const {
  for (const Part& part : parts) {
    if (const std::optional<KeptKv> kept = part.Kept()) return kept;
  }
  return std::nullopt;
}

bool IsSensitiveTensor(std::string_view name) {
  return IsSensitiveIn(std::type_identity<Operation>(), name);
}

}  // namespace kvasir
