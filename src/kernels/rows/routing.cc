#include "kernels/rows/routing.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstddef>
#include <limits>

#include "base/check.h"
#include "kernels/rows/table.h"

namespace kvasir {
namespace {

// Keeps the best of the candidates that it is offered, in order. Among equals the earlier one wins.
class BestCandidates {
 public:
  explicit BestCandidates(std::span<ExpertChoice> best) : best_(best) {}

  void Offer(uint32_t index, float key) {
    if (std::isnan(key)) key = -std::numeric_limits<float>::infinity();
    if (count_ < best_.size()) {
      ++count_;
    } else if (key <= best_.back().weight) {
      return;
    }
    size_t at = count_ - 1;
    for (; at > 0 && best_[at - 1].weight < key; --at) best_[at] = best_[at - 1];
    best_[at] = {index, key};
  }

 private:
  std::span<ExpertChoice> best_;
  size_t count_ = 0;
};

void SigmoidScores(std::span<const float> logits, float* scores) {
  for (size_t i = 0; i < logits.size(); ++i) scores[i] = -logits[i];
  ActiveRowOps().exp(scores, scores, logits.size());
  for (size_t i = 0; i < logits.size(); ++i) scores[i] = 1.0f / (1.0f + scores[i]);
}

void SoftmaxScores(std::span<const float> logits, float* scores) {
  const RowOpsTable& ops = ActiveRowOps();
  const float largest = ops.maximum(logits.data(), logits.size());
  for (size_t i = 0; i < logits.size(); ++i) scores[i] = logits[i] - largest;
  ops.exp(scores, scores, logits.size());
  ops.scale(scores, 1.0f / ops.sum_exp(logits.data(), logits.size(), largest), logits.size());
}

}  // namespace

void ChooseExperts(const Routing& routing, std::span<const float> logits,
                   std::span<const float> bias, std::span<ExpertChoice> chosen) {
  KV_CHECK_LE(routing.count, kMaxExperts);
  KV_CHECK_EQ(logits.size(), size_t{routing.count});
  KV_CHECK_EQ(chosen.size(), size_t{routing.used});
  std::array<float, kMaxExperts> scores;
  (routing.scoring == ExpertScoring::kSoftmax ? SoftmaxScores : SigmoidScores)(logits,
                                                                               scores.data());
  const auto offer = [&](uint32_t begin, uint32_t count, BestCandidates& best) {
    for (uint32_t e = begin; e < begin + count; ++e) {
      best.Offer(e, bias.empty() ? scores[e] : scores[e] + bias[e]);
    }
  };

  BestCandidates experts(chosen);
  if (routing.limits_groups()) {
    const uint32_t size = routing.count / routing.group_count;
    std::array<ExpertChoice, kMaxExperts / 2> places;
    const std::span<ExpertChoice> groups = std::span(places).first(routing.used_groups);
    BestCandidates best_groups(groups);
    for (uint32_t group = 0; group < routing.group_count; ++group) {
      std::array<ExpertChoice, 2> two{};
      BestCandidates best_two(two);
      offer(group * size, size, best_two);
      best_groups.Offer(group, two[0].weight + two[1].weight);
    }
    std::sort(groups.begin(), groups.end(),
              [](const ExpertChoice& a, const ExpertChoice& b) { return a.expert < b.expert; });
    for (const ExpertChoice& group : groups) offer(group.expert * size, size, experts);
  } else {
    offer(0, routing.count, experts);
  }

  float sum = 1e-20f;  // All chosen sigmoids can be zero.
  for (const ExpertChoice& choice : chosen) sum += scores[choice.expert];
  const float factor = static_cast<float>(routing.scale) / (routing.normalizes ? sum : 1.0f);
  for (ExpertChoice& choice : chosen) choice.weight = scores[choice.expert] * factor;
}

float SigmoidScore(float logit) {
  float score = 0;
  SigmoidScores({&logit, 1}, &score);
  return score;
}

}  // namespace kvasir
