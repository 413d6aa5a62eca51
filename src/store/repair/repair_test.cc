#include <gtest/gtest.h>

#include <string>
#include <string_view>

#include "store/node/tombstones.h"
#include "store/repair/copy_plan.h"
#include "store/repair/pass_schedule.h"

namespace kvasir {
namespace {

constexpr std::string_view kCopyLetters = "HW.cf?";  // As CopyState.

// The nodes in the order of ownership; those after '|' drain.
CopyPlan PlanOfLetters(std::string_view nodes, uint32_t self, uint32_t copies,
                       bool is_place_unknown, const std::vector<uint32_t>& zones = {}) {
  CopyFacts facts = {{}, {}, self, copies, is_place_unknown, zones};
  for (uint32_t i = 0; i < nodes.size(); ++i) {
    if (i < nodes.find('|')) facts.order.push_back(i);
    if (nodes[i] != '|')
      facts.states.push_back(static_cast<CopyState>(kCopyLetters.find(nodes[i])));
  }
  return PlanCopies(facts);
}

TEST(CopyPlan, FollowsTheTable) {
  const struct {
    const char* nodes;
    uint32_t self, copies;
    bool is_place_unknown;
    const char* wanted;
  } cases[] = {
      {"HH.", 0, 2, false, "done"},
      {"H..", 0, 2, false, "send 1, open, lacks"},
      {"H..", 0, 3, false, "send 1, send 2, open, lacks"},
      {"H", 0, 2, false, "done, lacks"},
      // A node has joined.
      {".HH", 2, 2, false, "send 0, open"},
      {".HH", 1, 2, false, "open"},
      {"WHH", 2, 2, false, "open"},
      {"?HH", 2, 2, false, "open"},
      {"HHH", 2, 2, false, "done, surplus"},
      {"cHH", 2, 2, false, "done"},
      // The run is unknown.
      {".HH", 2, 2, true, "done"},
      {"HHH", 2, 2, true, "done"},
      {"..H", 2, 2, true, "send 0, open, lacks"},
      // A node drains.
      {"H.|H", 2, 2, false, "send 1, open, lacks"},
      {"H.|H", 0, 2, false, "open, lacks"},
      {"H.|H", 2, 1, false, "done"},
      {"c.|H", 2, 1, false, "send 1, open, lacks"},
      {"fc|H", 2, 1, false, "send 1, open, lacks"},
      {"ff|H", 2, 1, false, "done"},
  };
  for (const auto& each : cases) {
    const CopyPlan plan = PlanOfLetters(each.nodes, each.self, each.copies, each.is_place_unknown);
    std::string got;
    for (const uint32_t node : plan.targets)
      got += plan.is_sender ? fmt::format("send {}, ", node) : "";
    got += fmt::format("{}{}{}", plan.settled ? "done" : "open", plan.surplus ? ", surplus" : "",
                       plan.lacks_copy ? ", lacks" : "");
    EXPECT_EQ(got, each.wanted) << each.nodes << " as node " << each.self;
  }
}

TEST(CopyPlan, EachZoneGetsACopyAndKeepsIt) {
  const std::vector<uint32_t> zones = {0, 1, 0, 1};
  EXPECT_EQ(PlanOfLetters("H.H.", 2, 2, /*is_place_unknown=*/true, zones).targets, std::vector{1U});
  EXPECT_EQ(PlanOfLetters("HcHc", 2, 2, false, zones).targets, std::vector{1U});
  EXPECT_EQ(PlanOfLetters("Hf..", 0, 2, false, zones).targets, std::vector{3U});
  EXPECT_EQ(PlanOfLetters("Hf.f", 0, 2, false, zones).targets, std::vector{2U});
  EXPECT_FALSE(PlanOfLetters("HcHH", 3, 2, false, zones).surplus);
  EXPECT_TRUE(PlanOfLetters("HHH.", 2, 2, false, zones).surplus);
}

TEST(CopyPlan, DeletesOnlyBehindEnoughSafeCopies) {
  constexpr size_t kStates = kCopyLetters.size();
  for (size_t code = 0; code < kStates * kStates * kStates * kStates; ++code) {
    std::string nodes;
    for (size_t rest = code; nodes.size() < 4; rest /= kStates)
      nodes += kCopyLetters[rest % kStates];
    for (uint32_t self = 0, safe_before = 0; self < 4; ++self) {
      if (nodes[self] == 'H' && safe_before < 2) {
        EXPECT_FALSE(PlanOfLetters(nodes, self, 2, false).surplus) << nodes << self;
        EXPECT_FALSE(PlanOfLetters(nodes, self, 2, false, {0, 1, 0, 1}).surplus) << nodes << self;
      }
      safe_before += nodes[self] == 'H' ? 1U : 0U;
    }
  }
}

StoreMap MapOfLetters(std::string_view nodes) {
  StoreMap map;
  for (const char node : nodes) map.nodes.push_back({std::string(1, node)});
  return map;
}

TEST(PassSchedule, OnlyCountsWhileANodeMayBeRestarting) {
  PassSchedule schedule;
  schedule.NoteMap(MapOfLetters("abc"), 0);
  schedule.NoteMap(MapOfLetters("ab"), 0);
  EXPECT_EQ(schedule.Due(false, 10'000'000), Pass::Mode::kCount);
  EXPECT_EQ(schedule.Due(true, 10'000'000), Pass::Mode::kSend);
  EXPECT_EQ(schedule.Due(false, 50'000'000), Pass::Mode::kSend);
  schedule.NoteMap(MapOfLetters("abc"), 5'000'000);
  EXPECT_EQ(schedule.Due(false, 10'000'000), Pass::Mode::kSend);
}

TEST(PassSchedule, ACrashLoopPostponesRepairOnlySoLong) {
  for (const TimeUs period : {500'000, 1'500'000}) {
    PassSchedule schedule;
    TimeUs now = 0;
    for (; schedule.Due(false, now) != Pass::Mode::kSend; now += period) {
      ASSERT_LT(now, PassSchedule::kMaxDelayUs + PassSchedule::kAfterChangeUs);
      schedule.NoteMap(MapOfLetters(now / period % 2 == 0 ? "abc" : "ab"), now);
    }
    EXPECT_TRUE(schedule.IsOverdue(now));
  }
}

TEST(PassSchedule, TrimsLastAndNeverRestsWhileANodeFails) {
  PassSchedule schedule;
  schedule.NoteMap(MapOfLetters("ab"), 0);
  const auto pass = [&](const PassSchedule::Outcome& outcome) {
    const Pass::Mode mode = schedule.Due(false, schedule.due_at()).value_or(Pass::Mode::kCount);
    schedule.NotePass(mode, outcome, schedule.due_at());
    return mode;
  };
  for (int i = 0; i < 20; ++i) {
    EXPECT_NE(pass({.unsettled = 1, .has_surplus = true, .has_failed = true}), Pass::Mode::kTrim);
    EXPECT_FALSE(schedule.settled());
  }
  EXPECT_EQ(pass({.has_surplus = true}), Pass::Mode::kInsist);
  const TimeUs now = schedule.due_at();
  EXPECT_EQ(pass({.has_surplus = true}), Pass::Mode::kTrim);
  EXPECT_TRUE(schedule.settled());
  EXPECT_EQ(schedule.Due(false, now + 600'000'000), std::nullopt);
}

TEST(Tombstones, TheLaterOneWinsAndIsToldOnce) {
  Tombstones tombstones("");
  for (const TimeUs at : {5, 9, 7}) tombstones.Add({{}, at});
  uint64_t cursor = 0;
  EXPECT_EQ(tombstones.After(&cursor), std::vector{NodeKey().Text() + "@9"});
  tombstones.Add({{}, 9});
  EXPECT_TRUE(tombstones.After(&cursor).empty());
  EXPECT_FALSE(Tombstone::Parse(NodeKey().Text()).has_value());
}

}  // namespace
}  // namespace kvasir
