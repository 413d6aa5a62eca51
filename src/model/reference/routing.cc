#include "model/reference/routing.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <numeric>

namespace kvasir {
namespace {

constexpr double kNeverChosen = -std::numeric_limits<double>::infinity();

// Indices from the highest key to the lowest. REQUIRES: no key is NaN.
std::vector<size_t> Ranking(std::span<const double> keys) {
  std::vector<size_t> order(keys.size());
  std::iota(order.begin(), order.end(), size_t{0});
  std::stable_sort(order.begin(), order.end(),
                   [&](size_t a, size_t b) { return keys[a] > keys[b]; });
  return order;
}

void ExcludeWorstGroups(const Routing& routing, std::span<double> keys) {
  const size_t size = routing.count / routing.group_count;
  std::vector<double> of_groups;
  for (size_t first = 0; first < keys.size(); first += size) {
    const std::vector<size_t> order = Ranking(keys.subspan(first, size));
    of_groups.push_back(keys[first + order[0]] + keys[first + order[1]]);
  }
  const std::vector<size_t> order = Ranking(of_groups);
  for (size_t i = routing.used_groups; i < order.size(); ++i) {
    std::fill_n(&keys[order[i] * size], size, kNeverChosen);
  }
}

}  // namespace

std::vector<double> ReferenceRouting(const Routing& routing, std::span<const double> logits,
                                     std::span<const float> bias) {
  const double largest = *std::max_element(logits.begin(), logits.end());
  double total = 0.0;
  for (const double logit : logits) total += std::exp(logit - largest);
  std::vector<double> scores(logits.size());
  std::vector<double> keys(logits.size());
  for (size_t e = 0; e < logits.size(); ++e) {
    scores[e] = routing.scoring == ExpertScoring::kSoftmax ? std::exp(logits[e] - largest) / total
                                                           : 1.0 / (1.0 + std::exp(-logits[e]));
    keys[e] = std::isnan(scores[e] + bias[e]) ? kNeverChosen : scores[e] + bias[e];
  }
  if (routing.limits_groups()) ExcludeWorstGroups(routing, keys);
  std::vector<size_t> chosen = Ranking(keys);
  chosen.resize(routing.used);
  double sum = 1e-20;
  for (const size_t e : chosen) sum += scores[e];
  std::vector<double> weights(logits.size());
  for (const size_t e : chosen) {
    weights[e] = routing.scale * scores[e] / (routing.normalizes ? sum : 1.0);
  }
  return weights;
}

}  // namespace kvasir
