#include "server/model/large_biases.h"

#include <vector>

#include "model/config/model_config.h"

namespace kvasir {
namespace {

// For the norms of a head's query and key biases. docs/dev/KV_DESIGN.md has the measurement.
constexpr double kMaxBiasProduct = 10'000;

// By head. All are 0 if the tensor does not fit, which loading reports.
std::vector<double> SquaredBiasNorms(const ModelSource& source, const std::string& name,
                                     uint32_t head_count, uint32_t head_dim) {
  std::vector<double> squares(head_count);
  const GgufTensor* tensor = source.gguf().FindTensor(name);
  if (tensor == nullptr || IsQuantized(tensor->format) ||
      tensor->rows() * tensor->cols() != uint64_t{head_count} * head_dim)
    return squares;
  std::vector<float> values(size_t{head_count} * head_dim);
  std::vector<std::byte> scratch;
  DequantizeRow(tensor->format, source.Read(*tensor, 0, tensor->bytes.size(), scratch), values);
  for (size_t i = 0; i < values.size(); ++i) squares[i / head_dim] += double{values[i]} * values[i];
  return squares;
}

}  // namespace

bool HasLargeAttentionBiases(const ModelSource& source) {
  const StatusOr<ModelConfig> config = ReadModelConfig(source.gguf());
  for (uint32_t layer = 0; config.ok() && layer < config->layer_count(); ++layer) {
    const auto* shape = config->layers[layer].Find<Attention>();
    // A norm behind the bias takes its size away.
    if (shape == nullptr || !shape->qkv_bias || shape->qk_norm) continue;
    const std::vector<double> queries = SquaredBiasNorms(
        source, LayerTensorName(layer, "attn_q.bias"), shape->head_count, shape->head_dim);
    const std::vector<double> keys = SquaredBiasNorms(source, LayerTensorName(layer, "attn_k.bias"),
                                                      shape->kv_head_count, shape->head_dim);
    for (size_t head = 0; head < queries.size(); ++head) {
      const double key = keys[head * keys.size() / queries.size()];
      if (queries[head] * key > kMaxBiasProduct * kMaxBiasProduct) return true;
    }
  }
  return false;
}

KvTypes SafeKvTypes(KvTypes types, const ModelFlags& flags, const ModelSource& source) {
  return flags.kv_type.empty() && HasLargeAttentionBiases(source) ? KvTypes() : types;
}

}  // namespace kvasir
