#include "model/reference/streams.h"

#include <algorithm>
#include <cmath>
#include <numeric>

namespace kvasir {
namespace {

double Logistic(double x) { return 1.0 / (1.0 + std::exp(-x)); }

ReferenceRows NgramEmbeddings(const NgramTable& table, std::span<const TokenId> tokens,
                              const ReferenceStreams::Operands& operands) {
  ReferenceRows rows;
  std::vector<uint64_t> recent(table.order(), table.end_token);  // The newest first.
  for (const TokenId token : tokens) {
    recent.insert(recent.begin(), static_cast<uint64_t>(Index(token)));
    std::vector<double>& row = rows.emplace_back();
    for (size_t head = 0; head < table.heads.size(); ++head) {
      const size_t length = 2 + head * (table.order() - 1) / table.heads.size();
      uint64_t hash = 0;
      for (size_t i = 0; i < length; ++i) hash ^= recent[i] * table.multipliers[i];
      const uint64_t entry = table.heads[head].first_row + hash % table.heads[head].rows;
      const std::vector<float> values =
          operands.row(NgramTable::kTable, static_cast<uint32_t>(entry));
      row.insert(row.end(), values.begin(), values.end());
    }
    if (recent[0] == table.end_token) recent.clear();
    recent.resize(table.order(), table.end_token);
  }
  return rows;
}

}  // namespace

ReferenceStreams::ReferenceStreams(const ReferenceRows& embeddings, uint32_t count, double norm_eps)
    : width_(embeddings[0].size()), norm_eps_(norm_eps) {
  for (const std::vector<double>& embedding : embeddings) {
    std::vector<double>& row = streams_.emplace_back();
    for (uint32_t i = 0; i < count; ++i) row.insert(row.end(), embedding.begin(), embedding.end());
  }
}

ReferenceRows ReferenceStreams::Normed(ReferenceRows rows, std::span<const float> weight) const {
  for (std::vector<double>& row : rows) {
    for (size_t at = 0; at < row.size(); at += width_) {
      const double squares = std::inner_product(&row[at], &row[at] + width_, &row[at], 0.0);
      const double root = std::sqrt(squares / static_cast<double>(width_) + norm_eps_);
      for (size_t c = at; c < at + width_; ++c) row[c] *= weight[c] / root;
    }
  }
  return rows;
}

ReferenceRows ReferenceStreams::Mix(const StreamMixer& mixer, const Operands& operands) {
  const ReferenceRows normed = Normed(streams_, operands.row(mixer.role(StreamMixer::kNorm), 0));
  ReferenceRows low = operands.times(normed, mixer.role(StreamMixer::kDown));
  weights_.clear();
  for (std::vector<double>& row : low) {
    weights_.emplace_back(row.begin() + mixer.rank, row.end());
    row.resize(mixer.rank);
    for (double& value : row) value *= Logistic(value / mixer.count) / mixer.count;
  }
  const ReferenceRows gates = operands.times(low, mixer.role(StreamMixer::kUp));
  ReferenceRows x(normed.size(), std::vector<double>(width_));
  for (size_t t = 0; t < x.size(); ++t) {
    for (size_t c = 0; c < normed[t].size(); ++c) {
      x[t][c % width_] += Logistic(gates[t][c]) * normed[t][c] / mixer.count;
    }
  }
  if (!mixer.has_weights()) return x;
  if (!mixer.fused) weights_ = operands.times(normed, mixer.role(StreamMixer::kJoin));
  for (std::vector<double>& row : weights_) {
    for (double& value : row) value = 2.0 * Logistic(value / mixer.count);
  }
  return x;
}

void ReferenceStreams::Join(const ReferenceRows& results) {
  for (size_t t = 0; t < streams_.size(); ++t) {
    for (size_t c = 0; c < streams_[t].size(); ++c) {
      streams_[t][c] += weights_[t][c / width_] * results[t][c % width_];
    }
  }
}

void ReferenceStreams::Add(const NgramTable& table, std::span<const TokenId> tokens,
                           const Operands& operands) {
  const ReferenceRows embeddings = NgramEmbeddings(table, tokens, operands);
  const ReferenceRows keys =
      Normed(operands.times(embeddings, NgramTable::kKey), operands.row(NgramTable::kKeyNorm, 0));
  const ReferenceRows queries = Normed(streams_, operands.row(NgramTable::kStreamNorm, 0));
  const ReferenceRows values = operands.times(embeddings, NgramTable::kValue);
  ReferenceRows gated(tokens.size());
  for (size_t t = 0; t < tokens.size(); ++t) {
    for (size_t at = 0; at < table.channels; at += width_) {
      const double score =
          std::inner_product(&keys[t][at], &keys[t][at] + width_, &queries[t][at], 0.0) /
          std::sqrt(width_);
      const double root = std::sqrt(std::max<double>(std::abs(score), NgramTable::kMinScore));
      const double gate = Logistic(score == 0.0 ? 0.0 : std::copysign(root, score));
      for (const double value : values[t]) gated[t].push_back(gate * value);
    }
  }
  const ReferenceRows inputs = Normed(gated, operands.row(NgramTable::kInputNorm, 0));
  for (uint32_t c = 0; c < table.channels; ++c) {
    const std::vector<float> taps = operands.row(NgramTable::kTaps, c);
    for (size_t t = 0; t < tokens.size(); ++t) {
      double sum = 0.0;
      for (size_t i = 0; i < taps.size(); ++i) {
        const size_t back = (taps.size() - 1 - i) * table.order();
        if (back <= t) sum += taps[i] * inputs[t - back][c];
      }
      streams_[t][c] += gated[t][c] + sum * Logistic(sum);
    }
  }
}

}  // namespace kvasir
