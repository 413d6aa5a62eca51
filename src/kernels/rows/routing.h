// Routing: from a router's logits for one token to the experts that compute it, and their weights.
//
//   scores = softmax(logits) or sigmoid(logits)
//   chosen = the experts with the highest scores [+ bias], [within the best groups]
//   weights = scale * the scores of the chosen [/ their sum]
//
// Ties go to the lower index, and no expert has a limit on tokens, so a result depends on its row
// alone. All instruction sets give the same bits. Thread: pure functions.
// Source: Shazeer et al. 2017, arXiv:1701.06538; DeepSeek-V3, arXiv:2412.19437 (bias, groups).
#ifndef KVASIR_KERNELS_ROWS_ROUTING_H_
#define KVASIR_KERNELS_ROWS_ROUTING_H_

#include <cstdint>
#include <span>

namespace kvasir {

inline constexpr uint32_t kMaxExperts = 1024;

enum class ExpertScoring : uint8_t { kSoftmax, kSigmoid };

struct Routing {
  uint32_t count = 0;  // Experts; at most kMaxExperts.
  uint32_t used = 0;   // Experts for each token.
  ExpertScoring scoring = ExpertScoring::kSoftmax;
  // Consecutive experts form groups of equal size, which are ranked by the sum of their two best.
  uint32_t group_count = 1;
  uint32_t used_groups = 1;
  bool normalizes = true;  // The weights of a token add up to `scale`.
  double scale = 1.0;

  bool limits_groups() const { return used_groups < group_count; }
};

struct ExpertChoice {
  uint32_t expert;
  float weight;
};

// Fills `chosen` [used] with different experts, the best first, even if logits are NaN. `logits` is
// [count]; `bias` is [count] or empty, and affects only the choice.
// REQUIRES: the used groups hold at least `used` experts, and a group at least two.
void ChooseExperts(const Routing& routing, std::span<const float> logits,
                   std::span<const float> bias, std::span<ExpertChoice> chosen);

// 1 / (1 + e^-logit), as in ChooseExperts.
float SigmoidScore(float logit);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ROWS_ROUTING_H_
