#include "base/worker_count_policy.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace kvasir {
namespace {

using std::chrono::milliseconds;

// Steps of 3 ms of `workers` for `total`, each losing `share` of what its waiters could lose.
struct Spent {
  milliseconds with_all{0};
  milliseconds with_fewer{0};
  int fewest = 1 << 20;
};
Spent Work(WorkerCountPolicy& policy, int workers, milliseconds total, double share) {
  Spent spent;
  for (milliseconds done{0}; done < total; done += milliseconds(3)) {
    const int count = policy.count();
    (count == workers ? spent.with_all : spent.with_fewer) += milliseconds(3);
    spent.fewest = std::min(spent.fewest, count);
    const auto lost = std::chrono::nanoseconds(milliseconds(3)) * (count - 1);
    policy.Observe(
        milliseconds(3),
        std::chrono::nanoseconds(static_cast<int64_t>(share * static_cast<double>(lost.count()))),
        std::chrono::nanoseconds(static_cast<int64_t>(share * 3e6)));
  }
  return spent;
}

TEST(WorkerCountPolicy, UnevenPhasesChangeNothing) {
  WorkerCountPolicy policy(4);
  EXPECT_EQ(Work(policy, 4, milliseconds(5000), 0.3).with_fewer.count(), 0);
}

TEST(WorkerCountPolicy, WorkersThatWaitButKeepTheirCoresAllStayAwake) {
  WorkerCountPolicy policy(64);
  for (int step = 0; step < 100; ++step) {
    policy.Observe(milliseconds(40), milliseconds(36) * 63, milliseconds(2));
    ASSERT_EQ(policy.count(), 64);
    ASSERT_TRUE(policy.owns_cores());
  }
}

// A CPU quota stops all workers at once, at the end of each period of 100 ms.
TEST(WorkerCountPolicy, AThrottledTeamDoesNotSpendItsQuotaOnWaiting) {
  WorkerCountPolicy policy(4);
  for (int step = 0; step < 100; ++step) {
    policy.Observe(milliseconds(33), milliseconds(0), milliseconds(step % 3 == 0 ? 4 * 20 : 0));
    ASSERT_FALSE(policy.owns_cores());
  }
  EXPECT_EQ(Work(policy, 4, milliseconds(600), 0.0).fewest, 4);
  EXPECT_TRUE(policy.owns_cores());
}

TEST(WorkerCountPolicy, OnlyATeamThatFellToOneWorkerNeedsFreeCoresUntilHalfIsBack) {
  WorkerCountPolicy policy(32);
  for (int round = 0; round < 2; ++round) {
    while (policy.count() > 1) {
      ASSERT_FALSE(policy.needs_free_cores()) << policy.count();
      Work(policy, 32, milliseconds(3), 0.9);
    }
    while (!policy.owns_cores()) {
      ASSERT_EQ(policy.needs_free_cores(), policy.count() < 16) << policy.count();
      Work(policy, 32, milliseconds(3), 0.0);
    }
  }
}

TEST(WorkerCountPolicy, AOneWorkerTeamStaysOne) {
  WorkerCountPolicy policy(1);
  policy.Observe(milliseconds(1000), milliseconds(1000), milliseconds(1000));
  EXPECT_EQ(policy.count(), 1);
}

TEST(WorkerCountPolicy, AStolenCoreCostsAWorkerAfterOneWindow) {
  WorkerCountPolicy policy(2);
  const Spent spent = Work(policy, 2, milliseconds(60), 0.8);
  EXPECT_EQ(spent.fewest, 1);
  EXPECT_LE(spent.with_all, milliseconds(33));
}

// With the core gone for good, trials become rare: the pauses double up to four seconds.
TEST(WorkerCountPolicy, TrialsThatFailBecomeRare) {
  WorkerCountPolicy policy(2);
  Work(policy, 2, milliseconds(12000), 0.8);
  const Spent later = Work(policy, 2, milliseconds(20000), 0.8);
  EXPECT_GT(later.with_all.count(), 0);
  EXPECT_LE(later.with_all, milliseconds(6 * 33));
}

// Company that leaves is noticed by the next trial, and short company costs little.
TEST(WorkerCountPolicy, ShortCompanyIsForgotten) {
  WorkerCountPolicy policy(2);
  Work(policy, 2, milliseconds(33), 0.8);
  const Spent after = Work(policy, 2, milliseconds(1000), 0.0);
  EXPECT_LE(after.with_fewer, milliseconds(63));
  EXPECT_EQ(policy.count(), 2);
  // Forgotten altogether: the next time it begins with the short pause again.
  Work(policy, 2, milliseconds(33), 0.8);
  EXPECT_LE(Work(policy, 2, milliseconds(1000), 0.0).with_fewer, milliseconds(63));
}

// Steps take 100 ms, or four times as long if there are more workers than free cores.
struct Crowding {
  double crowded_share = 0;  // The share of the time in steps with too many workers.
  double used_cores = 0;     // The mean number of workers in the other steps.
};
Crowding WorkOn(WorkerCountPolicy& policy, int free_cores, milliseconds total) {
  double crowded_ms = 0, quiet_ms = 0, workers_ms = 0;
  while (crowded_ms + quiet_ms < static_cast<double>(total.count())) {
    const int count = policy.count();
    if (count > free_cores) {
      policy.Observe(milliseconds(400), milliseconds(300) * (count - 1), milliseconds(300));
      crowded_ms += 400;
    } else {
      policy.Observe(milliseconds(100), milliseconds(0), milliseconds(0));
      quiet_ms += 100;
      workers_ms += 100 * count;
    }
  }
  return {crowded_ms / (crowded_ms + quiet_ms), workers_ms / quiet_ms};
}

TEST(WorkerCountPolicy, ATeamOfAnySizeFindsTheFreeCoresAndTakesBackTheOthers) {
  for (const int workers : {2, 8, 32, 96, 1024}) {
    for (const int free_cores : {1, workers / 2, workers - 1}) {
      SCOPED_TRACE(testing::Message() << free_cores << " of " << workers);
      WorkerCountPolicy policy(workers);
      const Crowding crowding = WorkOn(policy, free_cores, milliseconds(300'000));
      EXPECT_LT(crowding.crowded_share, 0.13);
      EXPECT_GT(crowding.used_cores, 0.85 * free_cores);
      WorkOn(policy, workers, milliseconds(11'000));
      EXPECT_EQ(policy.count(), workers);
    }
  }
}

TEST(WorkerCountPolicy, ThreeStepsHalveALargeTeam) {
  WorkerCountPolicy policy(96);
  WorkOn(policy, 48, milliseconds(3 * 400));
  EXPECT_LE(policy.count(), 48);
  EXPECT_GT(policy.count(), 36);
}

TEST(WorkerCountPolicy, MoreStolenCoresCostMoreWorkers) {
  WorkerCountPolicy policy(4);
  EXPECT_EQ(Work(policy, 4, milliseconds(3000), 0.9).fewest, 1);
}

}  // namespace
}  // namespace kvasir
