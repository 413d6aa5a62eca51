// The definitions of the activations and the soft cap of kernels/rows/row_ops.h, in double precision.
#include <algorithm>
#include <cmath>

#include "kernels/rows/row_ops.h"

namespace kvasir {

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

double SoftCapReference(double x, double cap) { return cap * std::tanh(x / cap); }

}  // namespace kvasir
