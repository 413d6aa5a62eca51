#include "engine/relevance_head.h"

#include <cmath>
#include <numeric>
#include <utility>

#include "base/check.h"
#include "gguf/vector_keys.h"

namespace kvasir {

StatusOr<RelevanceHead> RelevanceHead::Load(const GgufFile& file, const ModelConfig& config,
                                            const Weights& weights,
                                            const WeightsLoadOptions& loading,
                                            const VectorSettings& settings) {
  if (!settings.problem.empty()) return InvalidArgument("{}", settings.problem);
  RelevanceHead head;
  if (const GgufTensor* classifier = file.FindTensor(kClassifierTensor)) {
    if (classifier->cols() != config.d_model || classifier->rows() > 2) {
      return InvalidArgument("its classifier has {} rows of {} numbers, not 1 or 2 rows of {}",
                             classifier->rows(), classifier->cols(), config.d_model);
    }
    if (loading.prepare) loading.prepare(*classifier);
    const size_t row_bytes = FileRowBytes(classifier->format, config.d_model);
    for (size_t row = 0; row < classifier->rows(); ++row) {
      DequantizeRow(classifier->format, classifier->bytes.subspan(row * row_bytes, row_bytes),
                    head.rows_.emplace_back(config.d_model));
    }
    if (settings.relevant_label == 1) std::swap(head.rows_.front(), head.rows_.back());
    return head;
  }
  if (settings.pooling.has_value() || !settings.has_head) {
    return InvalidArgument("it is made for embeddings; compare the results of /v1/embeddings");
  }
  if (settings.score_tokens.empty()) {
    return InvalidArgument("it has neither a classifier nor the tokens 'yes' and 'no'");
  }
  for (const TokenId token : settings.score_tokens) {
    const auto row = static_cast<uint32_t>(Index(token));
    if (row >= config.vocab_size) return InvalidArgument("its token {} has no logit", row);
    UnpackRow(weights.head(), row, head.rows_.emplace_back(config.d_model));
    if (head.rows_.size() == 2) break;
  }
  head.scale_ = config.logit_scale;
  head.cap_ = config.logit_cap;
  return head;
}

double RelevanceHead::LogOdds(std::span<const double> hidden) const {
  const auto logit = [&](const std::vector<float>& row) {
    KV_CHECK_EQ(row.size(), hidden.size());
    const double value = scale_ * std::inner_product(row.begin(), row.end(), hidden.begin(), 0.0);
    return cap_ == 0.0 ? value : cap_ * std::tanh(value / cap_);
  };
  return logit(rows_.front()) - (rows_.size() > 1 ? logit(rows_.back()) : 0.0);
}

}  // namespace kvasir
