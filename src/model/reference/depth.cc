#include "model/reference/depth.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <vector>

#include "model/layers/attention.h"

namespace kvasir {

ReferenceRows ReferenceBlend(const ReferenceRows& rows, std::span<const float> taps,
                             const ReferenceRows& token_taps) {
  const size_t width = rows[0].size();
  const size_t count = taps.size() / width;
  const size_t heads = token_taps.empty() ? 0 : token_taps[0].size() / count;
  ReferenceRows out = rows;
  for (size_t p = 0; p < rows.size(); ++p) {
    for (size_t c = 0; c < width; ++c) {
      for (size_t back = 0; back < count && back <= p; ++back) {
        const double own = heads == 0 ? 0.0 : token_taps[p][c * heads / width * count + back];
        out[p][c] += (taps[(c + 1) * count - 1 - back] + own) * rows[p - back][c];
      }
      out[p][c] /= std::sqrt(heads == 0 ? count + 1 : 2 * count + 1);
    }
  }
  return out;
}

ReferenceRows ReferenceClip(ReferenceRows rows, std::span<const float> scales, size_t dim,
                            double limit) {
  for (std::vector<double>& row : rows) {
    for (size_t c = 0; c < scales.size(); ++c) row[c] *= scales[c];
    for (size_t at = 0; at < row.size(); at += dim) {
      const std::span<double> head = std::span(row).subspan(at, dim);
      const double length =
          std::sqrt(std::inner_product(head.begin(), head.end(), head.begin(), 0.0));
      for (double& value : head) value *= std::min(1.0, limit / (length + RelativeShape::kClipEps));
    }
  }
  return rows;
}

ReferenceRows ReferenceMixture(std::span<const ReferenceRows> normed,
                               std::span<const uint32_t> chosen, std::span<const float> query) {
  ReferenceRows out(normed[0].size(), std::vector<double>(query.size()));
  std::vector<double> scores(chosen.size());
  for (size_t p = 0; p < out.size(); ++p) {
    for (size_t i = 0; i < chosen.size(); ++i) {
      scores[i] =
          std::inner_product(query.begin(), query.end(), normed[chosen[i]][p].begin(), 0.0) /
          std::sqrt(query.size());
    }
    for (size_t i = 0; i < chosen.size(); ++i) {
      double inverse_share = 0.0;
      for (const double score : scores) inverse_share += std::exp(score - scores[i]);
      for (size_t c = 0; c < query.size(); ++c)
        out[p][c] += normed[chosen[i]][p][c] / inverse_share;
    }
  }
  return out;
}

}  // namespace kvasir
