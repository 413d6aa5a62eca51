// RoPE: how the heads of queries and keys turn with their position.
#ifndef KVASIR_MODEL_LAYERS_ROPE_H_
#define KVASIR_MODEL_LAYERS_ROPE_H_

#include <cstdint>
#include <vector>

#include "base/status.h"
#include "kernels/rows/row_ops.h"

namespace kvasir {

// How a YaRN model slows down the rotation of pairs. Pairs that turn less than beta_slow times in
// the original context are slowed by the factor, pairs that turn more than beta_fast times not at
// all, and pairs in between partly. Source: Peng et al. 2023, arXiv:2309.00071.
struct YarnScaling {
  uint32_t original_context = 0;  // 0: not a YaRN model.
  double beta_fast = 32.0;
  double beta_slow = 1.0;
  bool rounds = true;  // The range of pairs in between is widened to whole pairs.
};

struct RopeConfig {
  uint32_t dim = 0;  // So many dimensions of a head turn, from the first; even. 0: no RoPE.
  RopePairing pairing = RopePairing::kInterleaved;
  double base = 10000.0;  // Angle of pair i at position p: p * base^(-2i / dim).
  double factor = 1.0;    // At least 1: that angle is divided by it (YaRN: of slow pairs only).
  YarnScaling yarn;
  std::vector<float> divisors;  // [dim / 2] of the pairs' angles; empty: none.
  double magnitude = 1.0;       // Cosines and sines are multiplied by it.

  // [dim / 2] The angle that each pair turns by from one position to the next. Slow, in extended
  // precision and without functions whose last bit differs between CPUs; call it once for a model.
  //
  // The plain angle base^(-2i / dim), divided by the pair's divisor, then by `factor`: that is
  // linear scaling. With YaRN, only the share 1 - e_i of it is divided, where e_i falls from 1 at
  // the pair that turns beta_fast times in the original context to 0 at the one that turns beta_slow
  // times, linearly in i. Source: arXiv:2306.15595 (linear), arXiv:2309.00071 (YaRN); Llama 3 and
  // Phi-3 files hold divisors per pair.
  std::vector<double> Frequencies() const;

  // Fails unless RopeTable can compute the angles of all positions of this context.
  Status Check(uint32_t context_length) const;
};

// 1 + 0.1 ln(factor): what YaRN multiplies cosines and sines by, so that scores keep their spread.
// With a `log_multiplier` m (Transformers' mscale_all_dim), it is divided by 1 + 0.1 m ln(factor).
double YarnMagnitude(double factor, double log_multiplier = 0.0);

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_ROPE_H_
