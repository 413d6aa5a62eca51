#include "route/children/swap_plan.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

using enum SwapModel::State;

TEST(SwapPlan, IdleModelsSleepFirstAndBusyOnesOnlyClose) {
  const std::vector<SwapModel> models = {{kReady, 4, 1, 1}, {kReady, 4, 2, 2}, {kMeasured, 4}};
  const auto plan = [&](const std::vector<SwapTicket>& tickets) {
    return PlanSwaps({.memory_bytes = 8}, models, tickets, 0);
  };
  EXPECT_EQ(plan({{2}}).displaced, std::vector{0U});
  EXPECT_EQ(plan({{0, true}, {2}}).displaced, std::vector{1U});
  const SwapPlan busy = plan({{0, true}, {1, true}, {2}, {0}, {1}});
  EXPECT_TRUE(busy.displaced.empty() && !busy.may_load);
  EXPECT_EQ(busy.admitted, (std::vector{true, true, false, false, true}));
}

TEST(SwapPlan, AnEncoderUnloadsNoChatModelThatFitsBesideIt) {
  std::vector<SwapModel> models = {{kReady, 6, 1}, {kReady, 2, 2}, {kMeasured, 2}};
  models[1].is_encoder = models[2].is_encoder = true;
  const auto displaced = [&](uint64_t bytes) {
    return PlanSwaps({bytes, /*max_running=*/1}, models, std::vector<SwapTicket>{{2}}, 0).displaced;
  };
  EXPECT_TRUE(displaced(10).empty());
  EXPECT_EQ(displaced(8), std::vector{1U});  // Although the chat model has been idle for longer.
  EXPECT_EQ(displaced(7), std::vector{0U});
  models[2].is_encoder = false;
  EXPECT_EQ(displaced(10), std::vector{0U});
}

TEST(SwapPlan, ATicketThatYieldsDisplacesNoModelAndKeepsNone) {
  const std::vector<SwapModel> models = {{kReady, 4}, {kMeasured, 4}};
  const auto plan = [&](uint64_t bytes, const std::vector<SwapTicket>& tickets) {
    return PlanSwaps({bytes}, models, tickets, 0);
  };
  EXPECT_TRUE(plan(8, {{.engine = 1, .yields = true}}).may_load);
  const SwapPlan crowded = plan(7, {{.engine = 1, .yields = true}});
  EXPECT_TRUE(crowded.gives_up && crowded.displaced.empty());
  EXPECT_EQ(plan(7, {{1}, {.engine = 0, .admitted = true, .yields = true}}).displaced,
            std::vector{0U});
}

TEST(SwapPlan, AJobGivesWayToAChatForAnotherModelAfterItsTurn) {
  std::vector<SwapModel> models = {{kReady}, {kMeasured}};
  const auto gives_way = [&](const std::vector<SwapTicket>& tickets, TimeUs seconds) {
    return !PlanSwaps({.max_running = 1}, models, tickets, seconds * 1'000'000).displaced.empty();
  };
  const SwapTicket row = {.admitted = true, .is_flex = true, .may_pause = true}, chat = {1};
  EXPECT_FALSE(gives_way({row, chat}, 999)) << "it has not generated anything yet";
  models[0].first_token_at = 100'000'000;
  EXPECT_FALSE(gives_way({row, chat}, 129));
  EXPECT_TRUE(gives_way({row, row, chat, {.is_flex = true}}, 130));
  EXPECT_FALSE(gives_way({row, {.engine = 1, .is_flex = true}}, 130));
  EXPECT_FALSE(gives_way({row, {.admitted = true}, chat}, 130));
  EXPECT_FALSE(gives_way({row, {.admitted = true, .is_flex = true}, chat}, 130));
}

TEST(SwapPlan, AStartThatHangsBlocksNoOther) {
  const std::vector<SwapModel> models = {{kMeasuring}, {kMeasured}};
  const std::vector<SwapTicket> tickets = {{0}, {1}};
  EXPECT_FALSE(PlanSwaps({}, models, tickets, 0).may_load);
  EXPECT_TRUE(PlanSwaps({}, models, tickets, 2'000'000).may_load);
}

}  // namespace
}  // namespace kvasir
