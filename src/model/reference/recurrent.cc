#include "model/reference/recurrent.h"

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <numeric>
#include <span>

namespace kvasir {
namespace {

double SigmoidOf(double x) { return 1.0 / (1.0 + std::exp(-x)); }
double SiluOf(double x) { return x * SigmoidOf(x); }
double SoftplusOf(double x) { return std::max(x, 0.0) + std::log1p(std::exp(-std::abs(x))); }

double SquaredLength(std::span<const double> x) {
  return std::inner_product(x.begin(), x.end(), x.begin(), 0.0);
}

void NormalizeSpan(std::span<double> x, std::span<const float> weight, double eps) {
  const double root = std::sqrt(SquaredLength(x) / static_cast<double>(x.size()) + eps);
  for (size_t c = 0; c < x.size(); ++c) x[c] *= weight[c] / root;
}

// `weights` is [channels][taps]; the last tap belongs to the newest token.
ReferenceRows Convolved(const ReferenceRows& inputs, std::span<const float> weights, size_t taps) {
  ReferenceRows out(inputs.size(), std::vector<double>(inputs[0].size()));
  for (size_t t = 0; t < inputs.size(); ++t) {
    for (size_t back = 0; back < taps && back <= t; ++back) {
      for (size_t c = 0; c < out[t].size(); ++c) {
        out[t][c] += weights[c * taps + taps - 1 - back] * inputs[t - back][c];
      }
    }
  }
  return out;
}

// The matrix S of one head.
class HeadMatrix {
 public:
  explicit HeadMatrix(const StateHeads& heads)
      : cols_(heads.dim), cells_(size_t{heads.key_dim} * heads.dim) {}

  void Decay(double factor) {
    for (double& cell : cells_) cell *= factor;
  }
  void AddOuter(std::span<const double> key, std::span<const double> update) {
    for (size_t r = 0; r < key.size(); ++r) {
      for (size_t c = 0; c < cols_; ++c) cells_[r * cols_ + c] += key[r] * update[c];
    }
  }
  std::vector<double> Read(std::span<const double> key) const {
    std::vector<double> out(cols_);
    for (size_t r = 0; r < key.size(); ++r) {
      for (size_t c = 0; c < cols_; ++c) out[c] += key[r] * cells_[r * cols_ + c];
    }
    return out;
  }

 private:
  size_t cols_;
  std::vector<double> cells_;
};

// q, k and v of the delta rule, side by side.
ReferenceRows DeltaInputs(const DeltaRule& rule, const RecurrentOperands& operands) {
  const StateHeads& heads = rule.heads;
  ReferenceRows qkv = Convolved(operands.product(DeltaRule::kQkv),
                                operands.vector(DeltaRule::kConvolution), rule.taps);
  for (std::vector<double>& row : qkv) {
    for (double& value : row) value = SiluOf(value);
    for (size_t i = 0; i < size_t{2} * heads.key_count; ++i) {
      const std::span<double> head = std::span(row).subspan(i * heads.key_dim, heads.key_dim);
      double divisor = std::sqrt(SquaredLength(head) + DeltaRule::kLengthEps);
      if (i < heads.key_count) divisor *= std::sqrt(heads.key_dim);
      for (double& value : head) value /= divisor;
    }
  }
  return qkv;
}

}  // namespace

ReferenceRows ReferenceRecurrence(const DeltaRule& rule, const RecurrentOperands& operands) {
  const StateHeads& heads = rule.heads;
  const ReferenceRows qkv = DeltaInputs(rule, operands);
  const size_t run = rule.strength_run();
  const ReferenceRows strengths =
      operands.product(run != 0 ? DeltaRule::kStrengthAndStep : DeltaRule::kStrength);
  const ReferenceRows steps = run != 0 ? strengths : operands.product(DeltaRule::kStep);
  const std::vector<float> bias = operands.vector(DeltaRule::kStepBias);
  const std::vector<float> rates = operands.vector(DeltaRule::kRate);
  const std::vector<float> norm = operands.vector(DeltaRule::kHeadNorm);
  ReferenceRows out = operands.product(DeltaRule::kGate);
  const size_t group = heads.count / heads.key_count;
  for (size_t head = 0; head < heads.count; ++head) {
    const size_t key_head = rule.grouped ? head / group : head % heads.key_count;
    const size_t strength_at = run != 0 ? head + head / run * run : head;
    const size_t step_at = strength_at + run;
    HeadMatrix state(heads);
    for (size_t t = 0; t < out.size(); ++t) {
      const std::span<const double> row = qkv[t];
      const auto query = row.subspan(key_head * heads.key_dim, heads.key_dim);
      const auto key = row.subspan(heads.key_width() + key_head * heads.key_dim, heads.key_dim);
      const auto value = row.last(heads.width()).subspan(head * heads.dim, heads.dim);
      state.Decay(std::exp(rates[head] * SoftplusOf(steps[t][step_at] + bias[head])));
      const double strength = SigmoidOf(strengths[t][strength_at]);
      std::vector<double> update = state.Read(key);
      for (size_t c = 0; c < heads.dim; ++c) update[c] = strength * (value[c] - update[c]);
      state.AddOuter(key, update);
      std::vector<double> result = state.Read(query);
      NormalizeSpan(result, norm, operands.norm_eps);
      for (size_t c = 0; c < heads.dim; ++c) {
        double& gate = out[t][head * heads.dim + c];
        gate = (rule.sigmoid_gate ? SigmoidOf(gate) : SiluOf(gate)) * result[c];
      }
    }
  }
  return out;
}

ReferenceRows ReferenceRecurrence(const Mamba2& mamba, const RecurrentOperands& operands) {
  const StateHeads& heads = mamba.heads;
  ReferenceRows vkq = Convolved(operands.product(Mamba2::kInput),
                                operands.vector(Mamba2::kConvolution), mamba.taps);
  std::vector<float> offsets(heads.channels());
  if (mamba.convolution_bias) offsets = operands.vector(Mamba2::kConvolutionBias);
  for (std::vector<double>& row : vkq) {
    for (size_t c = 0; c < row.size(); ++c) row[c] = SiluOf(row[c] + offsets[c]);
  }
  const ReferenceRows steps = operands.product(Mamba2::kStep);
  const std::vector<float> bias = operands.vector(Mamba2::kStepBias);
  const std::vector<float> rates = operands.vector(Mamba2::kRate);
  const std::vector<float> skips = operands.vector(Mamba2::kSkip);
  ReferenceRows out = operands.product(Mamba2::kGate);
  for (size_t head = 0; head < heads.count; ++head) {
    const size_t key_at = head / (heads.count / heads.key_count) * heads.key_dim;
    HeadMatrix state(heads);
    for (size_t t = 0; t < out.size(); ++t) {
      const std::span<const double> row = vkq[t];
      const auto value = row.subspan(head * heads.dim, heads.dim);
      const double step = SoftplusOf(steps[t][head] + bias[head]);
      std::vector<double> update(heads.dim);
      for (size_t c = 0; c < heads.dim; ++c) update[c] = step * value[c];
      state.Decay(std::exp(rates[head] * step));
      state.AddOuter(row.subspan(heads.width() + key_at, heads.key_dim), update);
      const std::vector<double> result =
          state.Read(row.last(heads.key_width()).subspan(key_at, heads.key_dim));
      for (size_t c = 0; c < heads.dim; ++c) {
        double& gate = out[t][head * heads.dim + c];
        gate = SiluOf(gate) * (result[c] + skips[head] * value[c]);
      }
    }
  }
  const std::vector<float> norm = operands.vector(Mamba2::kGroupNorm);
  for (std::vector<double>& row : out) {
    for (size_t at = 0; at < row.size(); at += mamba.group_width()) {
      NormalizeSpan(std::span(row).subspan(at, mamba.group_width()), std::span(norm).subspan(at),
                    operands.norm_eps);
    }
  }
  return out;
}

ReferenceRows ReferenceRecurrence(const ShortConvolution& convolution,
                                  const RecurrentOperands& operands) {
  const auto gated = [&](ReferenceRows rows, uint32_t role) {
    const ReferenceRows gates = operands.product(role);
    for (size_t t = 0; t < rows.size(); ++t) {
      for (size_t c = 0; c < rows[t].size(); ++c) rows[t][c] *= gates[t][c];
    }
    return rows;
  };
  const ReferenceRows inputs =
      gated(operands.product(ShortConvolution::kInput), ShortConvolution::kGateBefore);
  return gated(Convolved(inputs, operands.vector(ShortConvolution::kConvolution), convolution.taps),
               ShortConvolution::kGateAfter);
}

}  // namespace kvasir
