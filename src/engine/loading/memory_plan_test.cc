#include "engine/loading/memory_plan.h"

#include <gtest/gtest.h>

#include "base/rng.h"

namespace kvasir {
namespace {

constexpr uint64_t Mib(uint64_t count) { return count << 20; }

MemoryRoom RoomOfMib(uint64_t count) { return {Mib(count), Mib(count)}; }

// Servers of about SmolLM2 135M and Gemma 4 26B-A4B.
constexpr MemoryNeeds kSmallServer = {.weight_bytes = Mib(94),
                                      .working_bytes = Mib(70),
                                      .stack_bytes = Mib(100),
                                      .kv = {0, Mib(23), Mib(225), Mib(5760)},
                                      .least_buffer_bytes = Mib(6),
                                      .buffer_bytes = Mib(91),
                                      .request_bytes = Mib(1280)};
constexpr MemoryNeeds kLargeServer = {.weight_bytes = Mib(17000),
                                      .expert_bytes = Mib(15000),
                                      .working_bytes = Mib(400),
                                      .kv = {0, Mib(220), Mib(580), Mib(1800000)},
                                      .least_buffer_bytes = Mib(55),
                                      .buffer_bytes = Mib(890),
                                      .request_bytes = Mib(1280)};

TEST(PlanMemory, DefaultsFitEachKindOfLimit) {
  const struct {
    const char* name;
    MemoryNeeds needs;
    MemoryRoom room;
    uint64_t least_kv_mib, most_kv_mib;
    bool maps_experts;
  } rows[] = {
      {"a batch of full contexts", kSmallServer, RoomOfMib(64000), 5760, 5760, false},
      {"half of the memory", kSmallServer, RoomOfMib(8000), 4000, 4000, false},
      {"a small container", kSmallServer, RoomOfMib(1000), 256, 256, false},
      {"ulimit -v", kSmallServer, {Mib(64000), Mib(64000), Mib(400)}, 60, 130, false},
      {"one of three", kSmallServer, {Mib(9000), Mib(9000), UINT64_MAX, 3}, 1200, 1500, false},
      {"one of two, ulimit -v", kSmallServer, {Mib(9000), Mib(9000), Mib(600), 2}, 225, 330, false},
      {"beside the weights", kLargeServer, RoomOfMib(23500), 3300, 4800, false},
      {"barely resident", kLargeServer, RoomOfMib(18100), 400, 580, false},
      {"half of the model", kLargeServer, RoomOfMib(8500), 580, 2000, true},
      {"other programs", kLargeServer, {Mib(8500), Mib(64000)}, 580, 2000, true},
  };
  for (const auto& row : rows) {
    const MemoryPlan plan = PlanMemory(row.needs, row.room);
    SCOPED_TRACE(std::string(row.name) + ": " + plan.Text());
    EXPECT_EQ(plan.missing_bytes(), 0u);
    EXPECT_GE(plan.kv_bytes, Mib(row.least_kv_mib));
    EXPECT_LE(plan.kv_bytes, Mib(row.most_kv_mib));
    EXPECT_EQ(plan.maps_experts, row.maps_experts);
    EXPECT_EQ(plan.expert_cache_bytes > plan.kv_bytes, row.maps_experts);
    EXPECT_TRUE(plan.kv_is_default);
  }
}

TEST(PlanMemory, AModelThatLeavesNoShareGetsMoreOfTheRest) {
  MemoryNeeds needs = kLargeServer;
  needs.kv.agent_bytes = Mib(2200);
  for (const uint32_t sharers : {1, 2, 3}) {
    const MemoryPlan plan = PlanMemory(needs, {Mib(21500), Mib(21500), UINT64_MAX, sharers});
    EXPECT_GE(plan.kv_bytes, needs.kv.agent_bytes) << plan.Text();
    for (const uint64_t mib : {8500, 64000}) {
      const MemoryRoom room = {Mib(mib), Mib(mib), UINT64_MAX, sharers};
      EXPECT_EQ(PlanMemory(needs, room).kv_bytes, PlanMemory(kLargeServer, room).kv_bytes);
    }
  }
}

TEST(PlanMemory, SizesOfTheUserAreKeptAndTheirLackIsKnown) {
  MemoryNeeds needs = kLargeServer;
  needs.kv.least_bytes = Mib(9000);  // As from --ctx.
  EXPECT_EQ(PlanMemory(needs, RoomOfMib(23500)).kv_bytes, Mib(9000));
  needs.kv.given_bytes = Mib(11000);
  const MemoryPlan plan = PlanMemory(needs, RoomOfMib(23500));
  EXPECT_EQ(plan.kv_bytes, Mib(11000));
  EXPECT_GT(plan.missing_bytes(), Mib(17000 + 11000 - 23500));
  EXPECT_FALSE(plan.kv_is_default || plan.maps_experts);
}

TEST(PlanMemory, WeightsStayCompactBeforeExpertsGoToTheDisk) {
  MemoryNeeds needs = kLargeServer;
  needs.compact_saving_bytes = Mib(8000);
  needs.compact_expert_saving_bytes = Mib(7500);
  const struct {
    MemoryRoom room;
    uint64_t weight_mib;
    bool maps_experts;
  } rows[] = {{RoomOfMib(18100), 17000, false},
              {RoomOfMib(17900), 9000, false},
              {{Mib(64000), Mib(64000), Mib(17900)}, 9000, false},
              {RoomOfMib(10100), 9000, false},
              {RoomOfMib(9900), 1500, true}};
  for (const auto& row : rows) {
    const MemoryPlan plan = PlanMemory(needs, row.room);
    SCOPED_TRACE(plan.Text());
    EXPECT_EQ(plan.weight_bytes, Mib(row.weight_mib));
    EXPECT_EQ(plan.compact_saving_bytes, row.weight_mib == 17000 ? 0 : Mib(8000));
    EXPECT_EQ(plan.maps_experts, row.maps_experts);
    EXPECT_EQ(plan.missing_bytes(), 0u);
  }
  needs.kv.least_bytes = Mib(9000);  // As from --ctx.
  EXPECT_EQ(PlanMemory(needs, RoomOfMib(23500)).weight_bytes, Mib(9000));
}

TEST(PlanMemory, LongStepsGetOnlyMemoryThatIsLeftOver) {
  MemoryNeeds needs = kLargeServer;
  needs.long_step_rows = 2048;
  needs.long_step_bytes = Mib(300);
  for (const auto& [mib, rows] :
       {std::pair(64000, 2048u), {23500, 0u}, {8500, 2048u}, {4000, 0u}}) {
    const MemoryPlan plan = PlanMemory(needs, RoomOfMib(mib));
    const MemoryPlan plain = PlanMemory(kLargeServer, RoomOfMib(mib));
    SCOPED_TRACE(plan.Text());
    EXPECT_EQ(plan.long_step_rows, rows);
    EXPECT_EQ(plan.working_bytes - plain.working_bytes, rows != 0 ? Mib(300) : 0);
    EXPECT_EQ(plan.kv_bytes, plain.kv_bytes);
    EXPECT_EQ(plan.missing_bytes(), 0u);
  }
}

TEST(PlanMemory, ScoringGetsOnlyMemoryThatIsLeftOver) {
  MemoryNeeds needs = kSmallServer;
  needs.scoring_rows = 256;
  needs.scoring_row_bytes = Mib(1);
  for (uint64_t mib = 300; mib < 8000; mib += 50) {
    const MemoryPlan plan = PlanMemory(needs, RoomOfMib(mib));
    const MemoryPlan plain = PlanMemory(kSmallServer, RoomOfMib(mib));
    SCOPED_TRACE(plan.Text());
    EXPECT_EQ(plan.total_bytes() - plain.total_bytes(), Mib(plan.scoring_rows));
    EXPECT_EQ(plan.kv_bytes, plain.kv_bytes);
    EXPECT_EQ(plan.missing_bytes(), plain.missing_bytes());
  }
  MemoryRoom room = RoomOfMib(16000);
  EXPECT_EQ(PlanMemory(needs, room).scoring_rows, 256u);
  needs.long_step_rows = 2048;
  EXPECT_EQ(PlanMemory(needs, room).scoring_rows, 1024u);
  room.sharers = 2;
  EXPECT_EQ(PlanMemory(needs, room).scoring_rows, 0u);
}

TEST(PlanMemory, TheDraftHeadGoesBeforeTheEncoder) {
  MemoryNeeds needs = kSmallServer;
  needs.encoder_bytes = needs.head_bytes = Mib(100);
  int kept = 0;
  for (const uint64_t mib : {400, 550, 1000, 4000}) {
    const MemoryPlan plan = PlanMemory(needs, RoomOfMib(mib));
    EXPECT_EQ(plan.encoder_bytes != 0, kept >= 1) << mib;
    EXPECT_EQ(plan.draft_bytes != 0, kept >= 2) << mib;
    ++kept;
  }
}

TEST(PlanMemory, AnyDefaultsFitIfTheLeastDoes) {
  Rng rng(1);
  const auto any = [&rng] { return Mib(rng.Below(1U << rng.Below(15))); };
  for (int i = 0; i < 5000; ++i) {
    MemoryNeeds needs = {
        any(), 0,     any(), 0,     any(), any(), {0, any(), any(), any(), 0.2, any()},
        any(), any(), any(), any(), any(), any()};
    needs.scoring_rows = 256;
    needs.scoring_row_bytes = any() / 256;
    const uint64_t least = needs.weight_bytes + needs.adapter_bytes + needs.working_bytes +
                           needs.least_buffer_bytes + needs.kv.least_bytes / 32 * 33;
    needs.request_bytes %= Mib(1280);  // More is no default.
    needs.image_request_bytes %= Mib(256);
    needs.expert_bytes = any();
    needs.weight_bytes += needs.expert_bytes;
    const MemoryRoom room = {least + any(), UINT64_MAX,
                             least + needs.weight_bytes + needs.stack_bytes + any(),
                             static_cast<uint32_t>(i % 3)};
    needs.kv.usual_bytes += needs.kv.least_bytes / 4 * 5;
    needs.kv.most_bytes += needs.kv.usual_bytes + 1;
    const MemoryPlan plan = PlanMemory(needs, room);
    ASSERT_LE(plan.total_bytes() + plan.reserve_bytes, room.available_bytes) << i;
    ASSERT_LE(plan.total_bytes() + needs.stack_bytes, room.address_bytes) << i;
    ASSERT_GE(plan.kv_bytes, needs.kv.least_bytes) << i;
  }
}

}  // namespace
}  // namespace kvasir
