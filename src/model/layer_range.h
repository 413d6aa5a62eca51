// LayerRange: consecutive layers of a model, such as those that one stage computes.
#ifndef KVASIR_MODEL_LAYER_RANGE_H_
#define KVASIR_MODEL_LAYER_RANGE_H_

#include <cstdint>

namespace kvasir {

// The layers [begin, end). By default, all layers of any model.
struct LayerRange {
  uint32_t begin = 0;
  uint32_t end = UINT32_MAX;

  uint32_t size() const { return end - begin; }
  bool contains(uint32_t layer) const { return begin <= layer && layer < end; }
  // The embedding and the head go with the first layer, because they are often one matrix.
  bool has_head() const { return begin == 0; }

  friend bool operator==(const LayerRange&, const LayerRange&) = default;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYER_RANGE_H_
