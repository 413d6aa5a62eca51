// The best logits of a row, from their definition.
#ifndef KVASIR_ENGINE_SAMPLING_BEST_LOGITS_FOR_TEST_H_
#define KVASIR_ENGINE_SAMPLING_BEST_LOGITS_FOR_TEST_H_

#include <algorithm>
#include <cmath>
#include <functional>
#include <span>
#include <vector>

#include "kernels/rows/best_logits.h"
#include "kernels/rows/logits_row.h"

namespace kvasir {

class ListedLogits {
 public:
  // `mass_factor` imitates the rounding errors of a device. REQUIRES: the row has no NaN.
  ListedLogits(std::span<const float> row, BestWish wish, double mass_factor = 1)
      : maxima_(LogitsBlocks(row.size())), sums_(maxima_.size()) {
    std::vector<float> sorted(row.begin(), row.end());
    std::ranges::sort(sorted, std::greater());
    const float left_out = wish.count < row.size() ? sorted[wish.count] : -INFINITY;
    double mass = 0;
    for (uint32_t id = 0; id < row.size(); ++id) {
      if (wish.temperature > 0) mass += std::exp((double{row[id]} - sorted[0]) / wish.temperature);
      if (row[id] <= left_out) continue;
      ids_.push_back(id);
      values_.push_back(row[id]);
    }
    mass_ = static_cast<float>(mass * mass_factor);
    SummarizeBlocks(row, maxima_, sums_);
  }

  bool empty() const { return ids_.empty(); }
  BestLogits view() const { return {ids_, values_, mass_, maxima_, sums_}; }

 private:
  std::vector<uint32_t> ids_;
  std::vector<float> values_, maxima_, sums_;
  float mass_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SAMPLING_BEST_LOGITS_FOR_TEST_H_
