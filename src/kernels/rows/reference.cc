// The slow twins of kernels/rows/row_ops.h: the definitions in double precision.
#include <algorithm>
#include <cmath>

#include "base/check.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

void RmsNormReference(std::span<const float> x, std::span<const float> weight, float eps,
                      std::span<double> out) {
  KV_CHECK_EQ(weight.size(), x.size());
  KV_CHECK_EQ(out.size(), x.size());
  double squares = 0;
  for (const float v : x) squares += static_cast<double>(v) * v;
  const double root = std::sqrt(squares / static_cast<double>(x.size()) + eps);
  for (size_t c = 0; c < x.size(); ++c) out[c] = static_cast<double>(x[c]) / root * weight[c];
}

void RopeReference(std::span<double> head, std::span<const double> cosine,
                   std::span<const double> sine, RopePairing pairing) {
  const size_t pairs = head.size() / 2;
  for (size_t i = 0; i < pairs; ++i) {
    const bool interleaved = pairing == RopePairing::kInterleaved;
    double& a = head[interleaved ? 2 * i : i];
    double& b = head[interleaved ? 2 * i + 1 : i + pairs];
    const double x = a;
    a = x * cosine[i] - b * sine[i];
    b = x * sine[i] + b * cosine[i];
  }
}

double ActivationReference(Activation activation, double gate, double up) {
  if (activation == Activation::kSilu) return gate / (1 + std::exp(-gate)) * up;
  if (activation == Activation::kSquaredRelu) return up < 0 ? 0 : up * up;
  if (activation == Activation::kClampedSilu) {
    const double g = std::min(gate, 7.0);
    return g / (1 + std::exp(-1.702 * g)) * (std::clamp(up, -7.0, 7.0) + 1);
  }
  const double inner = std::sqrt(2.0 / M_PI) * (gate + 0.044715 * gate * gate * gate);
  return 0.5 * gate * (1 + std::tanh(inner)) * up;
}

void GatedActivationReference(Activation activation, std::span<const float> gate,
                              std::span<const float> up, std::span<double> out) {
  for (size_t c = 0; c < out.size(); ++c) out[c] = ActivationReference(activation, gate[c], up[c]);
}

double SoftCapReference(double x, double cap) { return cap * std::tanh(x / cap); }

}  // namespace kvasir
