#include "model/config/quantize_plan.h"

#include <algorithm>
#include <array>
#include <optional>
#include <string>

#include "base/strings.h"
#include "gguf/quoted_text.h"
#include "kernels/weights/narrow_formats.h"
#include "model/config/model_config.h"

namespace kvasir {
namespace {

constexpr uint32_t kSmallBlock = 32;
constexpr std::string_view kLayerPrefix = "blk.";

constexpr QuantizeType Plain(WeightFormat format, uint32_t file_type) {
  return {kWeightFormats[static_cast<size_t>(format)].name, format, false, file_type};
}
constexpr std::array<QuantizeType, 9> kTypes = {{
    Plain(WeightFormat::kF16, 1),
    Plain(WeightFormat::kQ8_0, 7),
    Plain(WeightFormat::kR8, kR8Traits.gguf_type),
    Plain(WeightFormat::kQ6_K, 18),
    Plain(WeightFormat::kQ5_0, 8),
    {"Q4_K_M", WeightFormat::kQ4_K, true, 15},
    Plain(WeightFormat::kQ4_K, 14),
    Plain(WeightFormat::kQ4_1, 3),
    Plain(WeightFormat::kQ4_0, 2),
}};

// Half of the layers: the first and the last eighth, whose errors cost most, and every third
// between.
bool IsSensitiveLayer(uint32_t layer, uint32_t layer_count) {
  const uint32_t eighth = layer_count / 8;
  if (layer < eighth || layer >= layer_count - eighth) return true;
  return (layer - eighth) % 3 == 2;
}

WeightFormat MixedFormat(const GgufFile& file, const GgufTensor& tensor, uint32_t layer_count) {
  const std::string_view name = tensor.name;
  const bool is_tied = file.FindTensor(kOwnHeadTensor) == nullptr;
  if (name == (is_tied ? kEmbeddingTensor : kOwnHeadTensor)) return WeightFormat::kQ6_K;
  const std::optional<uint32_t> layer = LayerOfTensor(name);
  if (layer.has_value() && IsSensitiveLayer(*layer, layer_count) &&
      IsSensitiveTensor(name.substr(name.find('.', kLayerPrefix.size()) + 1))) {
    return WeightFormat::kQ6_K;
  }
  return WeightFormat::kQ4_K;
}

// These matrices of the delta rule are tiny, and their errors add up over all tokens.
bool SetsDecay(std::string_view name) {
  return name.ends_with(".ssm_alpha.weight") || name.ends_with(".ssm_beta.weight") ||
         name.ends_with(".ssm_ba.weight") || name.ends_with(".ssm_beta_alpha.weight");
}

// These matrices are small, and rounding would change which tokens and streams a layer reads.
bool SteersAttentionOrStreams(std::string_view name) {
  constexpr std::string_view kNames[] = {".indexer.", "attn_inject.", "ffn_inject.",
                                         "attn_sink_proj.", "_conv_proj."};
  return std::ranges::any_of(kNames,
                             [&](auto part) { return name.find(part) != std::string_view::npos; });
}

// The large matrices of layers. The head gains nothing in prefill.
bool GainsFromRotation(std::string_view name) {
  constexpr std::string_view kNames[] = {
      "attn_q",   "attn_k",        "attn_v",   "attn_qkv", "attn_gate", "attn_output", "attn_q_a",
      "attn_q_b", "attn_kv_a_mqa", "attn_k_b", "attn_v_b", "ssm_in",    "ssm_out",     "shortconv"};
  if (!LayerOfTensor(name).has_value()) return false;
  name.remove_prefix(name.find('.', kLayerPrefix.size()) + 1);
  return name.starts_with("ffn_gate") || name.starts_with("ffn_up") ||
         name.starts_with("ffn_down") ||
         std::ranges::count(kNames, name.substr(0, name.find('.'))) != 0;
}

// `wanted`, or what is near to it and has blocks that the rows are a multiple of.
WeightFormat FittingFormat(WeightFormat wanted, uint64_t cols) {
  if (cols % TraitsOf(wanted).block_values == 0) return wanted;
  if (cols % kSmallBlock != 0) return WeightFormat::kF16;
  return wanted == WeightFormat::kQ4_K ? WeightFormat::kQ5_0 : WeightFormat::kQ8_0;
}

}  // namespace

bool IsMatrix(std::string_view name, uint64_t rows) {
  if (name.ends_with(".ple_conv1d.weight")) return true;  // The converter writes it as F16.
  // A text encoder's small tables and Dense modules cost little time.
  if (name.starts_with("position_embd.") || name.starts_with("token_types.") ||
      name.starts_with("dense_"))
    return false;
  // A router's rounding would change the choice of experts. Convolutions have rows of 3 or 4 values.
  // A classifier has only two rows.
  constexpr std::string_view kFloatNames[] = {
      "norm",     "rope_",      "ffn_gate_inp", "conv1d.",    ".conv.",    "cls.",  "_k_conv.",
      "_v_conv.", "post_conv.", "_clip.",       "res_query.", "rel_bias.", ".loop_"};
  return name.ends_with(".weight") && rows > 1 &&
         std::none_of(std::begin(kFloatNames), std::end(kFloatNames), [&](std::string_view part) {
           return name.find(part) != std::string_view::npos;
         });
}

std::optional<uint32_t> LayerOfTensor(std::string_view name) {
  const size_t dot = name.find('.', kLayerPrefix.size());
  if (!name.starts_with(kLayerPrefix) || dot == name.npos) return std::nullopt;
  return ParseNumber<uint32_t>(name.substr(0, dot).substr(kLayerPrefix.size()));
}

std::span<const QuantizeType> QuantizeTypes() { return kTypes; }

const QuantizeType* FindQuantizeType(std::string_view name) {
  const std::string upper = UpperCase(name);
  const auto at = std::find_if(kTypes.begin(), kTypes.end(),
                               [&](const QuantizeType& type) { return type.name == upper; });
  return at == kTypes.end() ? nullptr : &*at;
}

StatusOr<std::vector<PlannedTensor>> PlanQuantization(const GgufFile& file,
                                                      const QuantizeType& type,
                                                      bool allow_requantize) {
  uint32_t layer_count = 0;
  for (const GgufTensor& tensor : file.tensors()) {
    const std::optional<uint32_t> layer = LayerOfTensor(tensor.name);
    if (layer.has_value()) layer_count = std::max(layer_count, *layer + 1);
  }
  std::vector<PlannedTensor> planned;
  for (const GgufTensor& tensor : file.tensors()) {
    WeightFormat wanted = tensor.format;
    WeightFormat format = tensor.format;
    if (IsMatrix(tensor.name, tensor.rows())) {
      wanted = type.is_mix ? MixedFormat(file, tensor, layer_count) : type.format;
      if (wanted == WeightFormat::kR8 && !GainsFromRotation(tensor.name)) {
        wanted = WeightFormat::kQ8_0;
      }
      if ((SetsDecay(tensor.name) || SteersAttentionOrStreams(tensor.name)) &&
          !IsQuantized(tensor.format))
        wanted = WeightFormat::kF16;
      format = FittingFormat(wanted, tensor.cols());
    } else if (TraitsOf(format).gguf_type == kNoGgufType) {
      wanted = format = WeightFormat::kF32;
    }
    if (format != tensor.format && IsQuantized(tensor.format) && !allow_requantize) {
      return InvalidArgument(
          "tensor {}: it is already quantized to {}, and quantizing it again would add to its "
          "error; "
          "use a file with F32, F16 or BF16, or pass --allow-requantize",
          Quoted(tensor.name), tensor.narrow ? tensor.narrow->name : TraitsOf(tensor.format).name);
    }
    PlannedTensor& plan = planned.emplace_back();
    plan.tensor = &tensor;
    plan.format = format;
    if (format != wanted) plan.instead_of = wanted;
  }
  return planned;
}

}  // namespace kvasir
