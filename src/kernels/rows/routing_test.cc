#include "kernels/rows/routing.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>
#include <limits>
#include <vector>

namespace kvasir {
namespace {

auto IsChoice(uint32_t expert, float weight) {
  return testing::FieldsAre(expert, testing::FloatNear(weight, 1e-6f));
}

std::vector<ExpertChoice> ChosenBy(const Routing& routing, const std::vector<float>& logits,
                                   const std::vector<float>& bias = {}) {
  std::vector<ExpertChoice> chosen(routing.used);
  ChooseExperts(routing, logits, bias, chosen);
  return chosen;
}

TEST(Routing, SoftmaxWeightsAreSharesOfAllExpertsOrOfTheChosen) {
  const std::vector<float> logits = {0, std::log(4.0f), std::log(2.0f), std::log(3.0f)};
  EXPECT_THAT(ChosenBy({.count = 4, .used = 2, .normalizes = false}, logits),
              testing::ElementsAre(IsChoice(1, 0.4f), IsChoice(3, 0.3f)));
  EXPECT_THAT(ChosenBy({.count = 4, .used = 2, .scale = 1.4}, logits),
              testing::ElementsAre(IsChoice(1, 0.8f), IsChoice(3, 0.6f)));
}

TEST(Routing, TheBiasChangesTheChoiceButNotTheWeights) {
  const Routing routing = {3, 1, ExpertScoring::kSigmoid, 1, 1, /*normalizes=*/false};
  EXPECT_THAT(ChosenBy(routing, {2, 0, 1}, {0, 1, 0}), testing::ElementsAre(IsChoice(1, 0.5f)));
}

TEST(Routing, AGroupCountsWithItsTwoBestExperts) {
  const Routing routing = {6, 2, ExpertScoring::kSigmoid, 2, 1};
  EXPECT_THAT(ChosenBy(routing, {9, -1, -1, 1, -9, 1}),
              testing::ElementsAre(IsChoice(3, 0.5f), IsChoice(5, 0.5f)));
}

TEST(Routing, TiesAndNaNsGoToTheLowerIndex) {
  for (const float logit : {1.0f, std::numeric_limits<float>::quiet_NaN(), -200.0f}) {
    for (const Routing& routing : {Routing{6, 3}, Routing{6, 3, ExpertScoring::kSigmoid, 3, 2}}) {
      const std::vector<ExpertChoice> chosen = ChosenBy(routing, std::vector(6, logit));
      for (uint32_t i = 0; i < 3; ++i) {
        EXPECT_EQ(chosen[i].expert, i);
        EXPECT_EQ(std::isnan(chosen[i].weight), std::isnan(logit));
      }
    }
  }
}

}  // namespace
}  // namespace kvasir
