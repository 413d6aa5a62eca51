#include "model/reference/key_index.h"

#include <algorithm>
#include <numeric>
#include <utility>

namespace kvasir {

ReferenceRows ReferenceGroupMeans(const ReferenceRows& keys) {
  ReferenceRows means(keys.size(), std::vector<double>(keys[0].size()));
  for (size_t t = 0; t < keys.size(); ++t) {
    const size_t first = t / kGroupTokens * kGroupTokens;
    for (size_t other = first; other < std::min(first + kGroupTokens, keys.size()); ++other) {
      for (size_t c = 0; c < keys[t].size(); ++c) means[t][c] += keys[other][c] / kGroupTokens;
    }
  }
  return means;
}

std::vector<std::vector<bool>> ReferenceLeftOut(const ReferenceRows& queries,
                                                const ReferenceRows& keys, uint32_t chosen_groups) {
  std::vector<std::vector<bool>> left_out;
  for (size_t t = 0; t < queries.size(); ++t) {
    std::vector<std::pair<double, size_t>> ranking;
    for (size_t group = 0; group < (t + 1) / kGroupTokens; ++group) {
      const std::vector<double>& key = keys[group * kGroupTokens];
      double score = 0.0;
      for (size_t at = 0; at < queries[t].size(); at += key.size()) {
        score += std::max(std::inner_product(key.begin(), key.end(), &queries[t][at], 0.0), 0.0);
      }
      ranking.emplace_back(-score, group);
    }
    std::sort(ranking.begin(), ranking.end());
    std::vector<bool>& own = left_out.emplace_back(ranking.size() + 1);
    for (size_t i = chosen_groups; i < ranking.size(); ++i) own[ranking[i].second] = true;
  }
  return left_out;
}

}  // namespace kvasir
