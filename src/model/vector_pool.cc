#include "model/vector_pool.h"

#include <algorithm>

namespace kvasir {

void VectorPool::Add(Pooling pooling, std::span<const float> hidden) {
  if (++count_ == 1 || pooling == Pooling::kLast) {
    vector_.assign(hidden.begin(), hidden.end());
    return;
  }
  if (pooling == Pooling::kFirst) return;
  const double weight = pooling == Pooling::kWeightedMean ? count_ : 1.0;
  for (size_t i = 0; i < hidden.size(); ++i) {
    const double value = weight * double{hidden[i]};
    vector_[i] = pooling == Pooling::kMax ? std::max(vector_[i], value) : vector_[i] + value;
  }
}

}  // namespace kvasir
