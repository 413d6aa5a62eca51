#include "server/model/type_advice.h"

#include "io/log.h"
#include "model/config/kv_support.h"

namespace kvasir {
namespace {

void WarnOfUncoveredAttention(const ModelConfig& config, KvType type) {
  const std::string_view kind = UncoveredAttention(config, type);
  if (kind.empty()) return;
  LogLine(fmt::format("KV type {} does not cover {} attention, so this model keeps f16",
                      KvTypeName(type), kind));
}

void WarnOfLargeBiases(const ModelFlags& flags, KvType keys) {
  if (keys == KvType::kR8 || keys == KvType::kInt8) {
    LogLine(
        fmt::format("warning: {} KV may spoil this model, because its key and query biases are "
                    "large; compare it with f16 by `kvasir perplexity`",
                    KvTypeName(keys)));
  } else if (flags.fast && flags.kv_type.empty()) {
    LogLine(
        "--fast keeps f16 KV, because this model's key and query biases are too large for 8 bits");
  }
}

void WarnOfUnusedFastTypes(const ModelFlags& flags, const Weights& weights) {
  if (!flags.fast || weights.LayersMultiply(InputForm::kRotated)) return;
  LogLine(
      fmt::format("--fast: the weights of {} are not R8, so it affects only KV. Write :R8 "
                  "after a model in safetensors, Q8_0, F16 or BF16 to convert it; its "
                  "widths must be multiples of 64, and its KV cache starts empty",
                  flags.shown()));
}

void SuggestR8(const ModelFlags& flags, const ModelSource& source, const LoadedModel& model) {
  constexpr uint64_t kMinBytes = uint64_t{16} << 20;  // A smaller model is fast in any type.
  const bool has_r8_widths = model.config().d_model % TraitsOf(WeightFormat::kR8).block_values == 0;
  if (flags.fast || source.is_folder() || !has_r8_widths) return;
  uint64_t half_bytes = 0;
  for (const GgufTensor& tensor : source.gguf().tensors()) {
    if (!tensor.name.starts_with("blk.")) continue;
    if (tensor.format == WeightFormat::kF16 || tensor.format == WeightFormat::kBF16) {
      half_bytes += tensor.bytes.size();
    } else if (IsQuantized(tensor.format)) {
      return;
    }
  }
  if (half_bytes < kMinBytes) return;
  LogLine(
      fmt::format("the weights of {} have 16 bits; with :R8 after the model, they are converted "
                  "to 8 bits and prefill faster, but the KV cache starts empty",
                  flags.shown()));
}

// These change bits, so the user must choose them.
void SuggestFasterTypes(const ModelFlags& flags, KvTypes kv_types, const OpenedModel& opened,
                        bool has_encoder_layers) {
  const LoadedModel& model = *opened.model;
  if ((kv_types.k == KvType::kInt8 || kv_types.v == KvType::kInt8) && !opened.has_large_biases &&
      UncoveredAttention(model.config(), KvType::kR8).empty()) {
    LogLine(
        "--kv-type r8 has the size of int8 and prefills long prompts faster, but its KV cache "
        "starts empty");
  }
  if (flags.fast && has_encoder_layers && !flags.encoder_flags.asks_for_r8()) {
    LogLine("--fast does not affect the vision encoder; add --mmproj-type R8 for faster images");
  }
}

}  // namespace

void AdviseOnTypes(const ModelFlags& flags, const ModelSource& source, const OpenedModel& opened,
                   bool has_encoder_layers, KvTypes kv_types) {
  WarnOfUncoveredAttention(opened.model->config(), kv_types.k);
  if (opened.has_large_biases) WarnOfLargeBiases(flags, kv_types.k);
  WarnOfUnusedFastTypes(flags, opened.model->weights());
  SuggestR8(flags, source, *opened.model);
  SuggestFasterTypes(flags, kv_types, opened, has_encoder_layers);
}

}  // namespace kvasir
