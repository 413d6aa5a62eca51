// The recurrent kinds of parts for the reference pass, in double and as their headers define them:
// one whole text, token by token, without strips, records or borders. Thread: pure functions.
#ifndef KVASIR_MODEL_REFERENCE_RECURRENT_H_
#define KVASIR_MODEL_REFERENCE_RECURRENT_H_

#include <cstdint>
#include <functional>
#include <vector>

#include "model/layers/delta_rule.h"
#include "model/layers/mamba2.h"
#include "model/layers/short_convolution.h"

namespace kvasir {

using ReferenceRows = std::vector<std::vector<double>>;  // [positions][width]

// What a part reads, by the roles of its tensors.
struct RecurrentOperands {
  std::function<ReferenceRows(uint32_t role)> product;  // The part's input times this matrix.
  std::function<std::vector<float>(uint32_t role)> vector;
  double norm_eps;
};

// Each returns the input of the matrix kOutput.
ReferenceRows ReferenceRecurrence(const DeltaRule& rule, const RecurrentOperands& operands);
ReferenceRows ReferenceRecurrence(const Mamba2& mamba, const RecurrentOperands& operands);
ReferenceRows ReferenceRecurrence(const ShortConvolution& convolution,
                                  const RecurrentOperands& operands);

}  // namespace kvasir

#endif  // KVASIR_MODEL_REFERENCE_RECURRENT_H_
