// The router of the reference forward pass: kernels/rows/routing.h, by sorting and in float64.
#ifndef KVASIR_MODEL_REFERENCE_ROUTING_H_
#define KVASIR_MODEL_REFERENCE_ROUTING_H_

#include <span>
#include <vector>

#include "kernels/rows/routing.h"

namespace kvasir {

// The weight of each expert; 0 if it is not chosen. `logits` and `bias` have one value for each.
std::vector<double> ReferenceRouting(const Routing& routing, std::span<const double> logits,
                                     std::span<const float> bias);

}  // namespace kvasir

#endif  // KVASIR_MODEL_REFERENCE_ROUTING_H_
