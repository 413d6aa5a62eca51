#include "model/vector_pool.h"

#include <algorithm>
#include <utility>

namespace kvasir {

void VectorPool::Add(Pooling pooling, std::span<const float> hidden, uint32_t skipped_count) {
  ++count_;
  if (count_ <= skipped_count) return;
  const double weight = pooling == Pooling::kWeightedMean ? count_ : 1.0;
  if (pooling == Pooling::kMean || pooling == Pooling::kWeightedMean) weights_ += weight;
  if (vector_.empty() || pooling == Pooling::kLast) {
    vector_.assign(hidden.begin(), hidden.end());
    for (double& value : vector_) value *= weight;
    return;
  }
  if (pooling == Pooling::kFirst) return;
  for (size_t i = 0; i < hidden.size(); ++i) {
    const double value = weight * double{hidden[i]};
    vector_[i] = pooling == Pooling::kMax ? std::max(vector_[i], value) : vector_[i] + value;
  }
}

std::vector<double> VectorPool::Take() {
  for (double& value : vector_) value /= std::max(weights_, 1.0);
  return std::exchange(vector_, {});
}

}  // namespace kvasir
