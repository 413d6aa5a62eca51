#include "stages/support.h"

#include <algorithm>
#include <string_view>
#include <variant>

#include "kv/block_hash.h"
#include "model/config/model_settings.h"
#include "model/encoder/text_encoder.h"

namespace kvasir {
namespace {

constexpr std::string_view kStagedKinds[] = {
    Attention::kKind,        FeedForward::kKind, Experts::kKind,  DeltaRule::kKind, Mamba2::kKind,
    ShortConvolution::kKind, StreamMixer::kKind, KeyIndex::kKind, NgramTable::kKind};

// Empty if a model with this part can be cut.
std::string ObstacleIn(const Part& part) {
  if (std::ranges::count(kStagedKinds, part.kind()) == 0) {
    return fmt::format("a part of the kind '{}'", part.kind());
  }
  const Attention* attention = std::get_if<Attention>(&part.operation);
  if (attention == nullptr) return "";
  if (attention->kv_layer.has_value()) return "the KV of another layer";
  return attention->is_relative() ? "relative attention" : "";
}

}  // namespace

StatusOr<ModelConfig> ReadStagedConfig(const GgufFile& file, uint32_t context_tokens) {
  if (IsTextEncoder(file)) {
    return Unimplemented("stages do not support text encoders; serve it on one machine");
  }
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadModelConfig(file, context_tokens));
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      const std::string obstacle = ObstacleIn(part);
      if (obstacle.empty()) continue;
      return Unimplemented(
          "stages do not support this {} model, because layer {} uses {}; serve it on one machine",
          config.architecture, i, obstacle);
    }
  }
  return config;
}

uint32_t MinServerLayersOf(const ModelConfig& config) {
  uint32_t count = 1;
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    if (config.layers[i].Find<NgramTable>() != nullptr) count = i + 1;
  }
  return count;
}

std::string OutlineHashOf(const GgufFile& file, const ModelConfig& config) {
  std::vector<std::string> lines;
  for (const GgufTensor& tensor : file.tensors()) {
    lines.push_back(fmt::format("{} {} {} {}\n", tensor.name, TraitsOf(tensor.format).name,
                                tensor.rows(), tensor.cols()));
  }
  std::ranges::sort(lines);  // The order in the file changes no result.
  std::string text = CanonicalText(config);
  for (const std::string& line : lines) text += line;
  return ToHex(DigestOfText(text));
}

}  // namespace kvasir
