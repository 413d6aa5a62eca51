// VectorPool: joins the hidden states of a text's tokens into one vector. A value.
#ifndef KVASIR_MODEL_VECTOR_POOL_H_
#define KVASIR_MODEL_VECTOR_POOL_H_

#include <cstdint>
#include <span>
#include <utility>
#include <vector>

namespace kvasir {

// Which hidden states make the vector. A weighted mean gives the n-th token the weight n.
enum class Pooling : uint8_t { kLast, kFirst, kMean, kWeightedMean, kMax };

class VectorPool {
 public:
  // Takes the hidden state of the next token. kLast needs only the last one.
  void Add(Pooling pooling, std::span<const float> hidden);
  // A mean is not divided: only its direction counts. Empty if nothing was added.
  std::vector<double> Take() { return std::move(vector_); }

 private:
  std::vector<double> vector_;
  uint32_t count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_VECTOR_POOL_H_
