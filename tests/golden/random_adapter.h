// Random LoRA adapters for any model.
#ifndef KVASIR_TESTS_GOLDEN_RANDOM_ADAPTER_H_
#define KVASIR_TESTS_GOLDEN_RANDOM_ADAPTER_H_

#include <cmath>
#include <cstdint>
#include <vector>

#include "base/rng.h"
#include "model/adapter_weights.h"

namespace kvasir {

// Few bits, so that BF16 holds each value.
inline std::vector<float> RandomFactor(uint64_t count, Rng& rng) {
  std::vector<float> values(count);
  for (float& value : values) value = static_cast<float>(rng.Below(129)) / 64.0f - 1.0f;
  return values;
}

// Changes every matrix of the layers that an adapter may change.
inline AdapterSource RandomAdapter(const ModelConfig& config, const Weights& base, uint32_t rank) {
  AdapterSource all;
  Rng rng(rank);
  for (const BoundPart& part : base.Bind(config)) {
    for (const TensorUse& use : part.part.Tensors(part.layer, config.d_model)) {
      if (use.is_vector()) continue;
      const float scale = 0.5f / std::sqrt(static_cast<float>(rank * use.cols));
      AdapterSource one;
      AdapterSource::Update& update = one.updates[use.name];
      update = {use.name, use.file_rows, use.cols, rank, scale, {}};
      if (!AdapterWeights::Measure(one, config, base).ok()) continue;
      const AdapterSource::Values values = {RandomFactor(rank * update.cols, rng),
                                            RandomFactor(update.rows * rank, rng)};
      update.read = [values] { return values; };
      all.updates.merge(one.updates);
    }
  }
  return all;
}

}  // namespace kvasir

#endif  // KVASIR_TESTS_GOLDEN_RANDOM_ADAPTER_H_
