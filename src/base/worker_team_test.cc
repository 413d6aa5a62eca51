#include "base/worker_team.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <memory>
#include <thread>
#include <vector>

#include "base/machine_share.h"

namespace kvasir {
namespace {

// Each phase reads what all workers wrote in the phase before: a missing barrier or a unit claimed
// twice or never shows as a wrong sum.
TEST(WorkerTeam, PhasesSeeAllWritesOfThePhaseBefore) {
  for (int workers : {1, 2, 3, 5}) {
    WorkerTeam team(workers);
    constexpr uint32_t kUnits = 97;
    std::vector<uint64_t> a(kUnits, 1), b(kUnits, 0);
    for (int run = 0; run < 20; ++run) {
      team.Run([&](int) {
        for (int phase = 0; phase < 10; ++phase) {
          std::vector<uint64_t>& from = phase % 2 == 0 ? a : b;
          std::vector<uint64_t>& to = phase % 2 == 0 ? b : a;
          team.For(kUnits, phase % 3 + 1, [&](uint32_t begin, uint32_t end) {
            for (uint32_t i = begin; i < end; ++i) to[i] = from[kUnits - 1 - i] + 1;
          });
        }
      });
    }
    for (uint32_t i = 0; i < kUnits; ++i) EXPECT_EQ(a[i], 201u) << workers << " " << i;
  }
}

// Every unit once, whoever takes it, phase after phase; a worker that is late loses its range to
// the others.
TEST(WorkerTeam, NearClaimsCoverAllUnitsOnce) {
  for (const int workers : {1, 2, 3, 5, 9}) {
    WorkerTeam team(workers);
    for (const uint32_t units : {0u, 1u, 2u, 7u, 97u}) {
      for (const uint32_t grain : {1u, 2u, 5u, 200u}) {
        std::vector<std::atomic<int>> taken(units);
        team.Run([&](int worker) {
          for (int phase = 0; phase < 3; ++phase) {
            if (worker == phase) std::this_thread::sleep_for(std::chrono::microseconds(200));
            team.ClaimNear(worker, units, grain, [&](uint32_t begin, uint32_t end) {
              EXPECT_EQ(begin % grain, 0u);
              EXPECT_LE(end - begin, grain);
              for (uint32_t i = begin; i < end; ++i) ++taken[i];
            });
            team.Barrier();
          }
        });
        for (uint32_t i = 0; i < units; ++i) {
          EXPECT_EQ(taken[i].load(), 3) << workers << " " << units << " " << grain << " " << i;
        }
      }
    }
  }
}

TEST(WorkerTeam, NearClaimsOfAWorkerAreNeighbours) {
  WorkerTeam team(2);
  std::vector<uint32_t> begins;  // Of worker 1, while worker 0 has not begun.
  std::atomic<bool> done{false};
  team.Run([&](int worker) {
    while (worker == 0 && !done) std::this_thread::yield();
    team.ClaimNear(worker, 20, 3, [&](uint32_t begin, uint32_t) {
      if (worker == 1) begins.push_back(begin);
    });
    done = true;
  });
  EXPECT_EQ(begins, (std::vector<uint32_t>{9, 12, 15, 18, 0, 3, 6}));
}

// Each range has one unit. A worker that has the product to itself takes one from each counter
// that it visits.
TEST(WorkerTeam, AWorkerOfALargeTeamVisitsFourCounters) {
  for (const uint32_t workers : {8u, 32u, 96u}) {
    WorkerTeam team(static_cast<int>(workers));
    std::vector<int> takers(workers, -1);
    std::atomic<bool> done{false};
    const int early = static_cast<int>(workers) - 2;
    team.Run([&](int worker) {
      if (worker != early) done.wait(false);
      team.ClaimNear(worker, workers, 1, [&](uint32_t unit, uint32_t) { takers[unit] = worker; });
      done = true;
      done.notify_all();
    });
    EXPECT_EQ(std::count(takers.begin(), takers.end(), early), 4) << workers;
    EXPECT_EQ(std::count(takers.begin(), takers.end(), -1), 0) << workers;
  }
}

TEST(WorkerTeam, AWorkerThatHelpsAllTakesEveryUnitOfItsCrewAndNoOther) {
  WorkerTeam team(12);
  std::vector<int> takers[2] = {std::vector<int>(5, -1), std::vector<int>(40, -1)};
  std::atomic<bool> done{false};
  team.Run([&](int worker) {
    if (worker != 7) done.wait(false);
    const Slice crew = worker < 3 ? Slice{0, 3, 12} : Slice{3, 12, 12};
    std::vector<int>& own = takers[worker < 3 ? 0 : 1];
    team.ClaimAmong(crew, worker, WorkerTeam::Help::kAll, static_cast<uint32_t>(own.size()), 1,
                    [&](uint32_t unit, uint32_t) { own[unit] = worker; });
    done = true;
    done.notify_all();
  });
  EXPECT_EQ(takers[1], std::vector<int>(40, 7));
  for (const int taker : takers[0]) EXPECT_TRUE(taker >= 0 && taker < 3) << taker;
}

// A count that was left over from one phase would end the visits of the next too early.
TEST(WorkerTeam, AWorkerHelpsAllInEveryPhaseWhateverRangesAreEmpty) {
  WorkerTeam team(9);
  for (const uint32_t units : {40u, 3u, 0u, 9u, 8u, 40u}) {
    std::vector<int> takers(units, -1);
    std::atomic<bool> done{false};
    team.Run([&](int worker) {
      if (worker != 5) done.wait(false);
      team.ClaimAmong({0, 9, 9}, worker, WorkerTeam::Help::kAll, units, 1,
                      [&](uint32_t unit, uint32_t) { takers[unit] = worker; });
      done = true;
      done.notify_all();
    });
    EXPECT_EQ(takers, std::vector<int>(units, 5));
  }
}

TEST(WorkerTeam, EveryWorkerRunsTheProgramOnce) {
  WorkerTeam team(4);
  std::atomic<int> calls[4] = {};
  for (int i = 0; i < 100; ++i) team.Run([&](int worker) { ++calls[worker]; });
  for (auto& count : calls) EXPECT_EQ(count.load(), 100);
}

TEST(WorkerTeam, CreateStartsTheWorkers) {
  StatusOr<std::unique_ptr<WorkerTeam>> team = WorkerTeam::Create(3);
  ASSERT_TRUE(team.ok());
  EXPECT_EQ((*team)->worker_count(), 3);
  std::atomic<int> calls[3] = {};
  (*team)->Run([&](int worker) { ++calls[worker]; });
  for (auto& count : calls) EXPECT_EQ(count.load(), 1);
}

// A worker that is late at every barrier is given up, and taken back when it has stopped to be; the
// units are all done either way.
TEST(WorkerTeam, ElasticRunsDoWithoutAWorkerThatStalls) {
  WorkerTeam team(2);
  bool stalls = true;
  const auto takes_part = [&](int worker) {
    std::atomic<uint32_t> units{0};
    std::atomic<int> calls[2] = {};
    team.RunElastic([&](int me) {
      ++calls[me];
      for (int phase = 0; phase < 3; ++phase) {
        if (me == 1 && stalls) std::this_thread::sleep_for(std::chrono::milliseconds(2));
        team.For(7, 2, [&](uint32_t begin, uint32_t end) { units += end - begin; });
      }
    });
    EXPECT_EQ(units.load(), 21u);
    EXPECT_EQ(calls[0].load(), 1);
    return calls[worker].load() == 1;
  };
  // The runs follow each other without a pause, because the team judges its workers by their timing.
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::minutes(5);
  while (takes_part(1)) {
    ASSERT_TRUE(std::chrono::steady_clock::now() < deadline) << "the stalling worker stays";
  }
  stalls = false;
  while (!takes_part(1)) {
    ASSERT_TRUE(std::chrono::steady_clock::now() < deadline) << "the worker does not return";
  }
}

TEST(WorkerTeam, WorkersAreBoundNodeByNodeAndTheCallerOnlyInAProgram) {
  const std::vector<int> cpus = AllowedCpus();
  // The second node is too small for a worker, and the last one's CPU is not allowed.
  const auto team = *WorkerTeam::Create(4, {{0, {cpus.front()}, {0, 8, 16}},
                                            {1, cpus, {8, 9, 16}},
                                            {2, {cpus.back()}, {9, 12, 16}},
                                            {5, {cpus.back() + 1}, {12, 16, 16}}});
  using Lists = std::vector<std::vector<int>>;
  Lists allowed(4);
  Lists crews(4);
  const auto look = [&](int worker) {
    const Slice crew = team->NodeOf(worker);
    allowed[worker] = AllowedCpus();
    crews[worker] = {static_cast<int>(crew.begin), static_cast<int>(crew.end)};
  };
  team->Run(look);
  EXPECT_EQ(crews, (Lists{{0, 2}, {0, 2}, {2, 3}, {3, 4}}));
  team->RunOn(3, look);
  EXPECT_EQ(crews[2], (std::vector{0, 3}));
  EXPECT_EQ(allowed, (Lists{{cpus.front()}, {cpus.front()}, {cpus.back()}, cpus}));
  EXPECT_EQ(AllowedCpus(), cpus);
}

TEST(WorkerTeam, AShrinkingTeamStaysOnItsNodesUntilOneWorkerIsLeft) {
  const std::vector<int> cpus = AllowedCpus();
  const auto team =
      *WorkerTeam::Create(6, {{0, {cpus.front()}, {0, 1, 2}}, {1, {cpus.back()}, {1, 2, 2}}});
  for (uint32_t count = 6; count > 1;) {
    count = static_cast<uint32_t>(team->elastic_count());
    team->RunElastic([&](int worker) {
      const bool is_first = static_cast<uint32_t>(worker) < count / 2;
      const std::vector<int> node = {is_first ? cpus.front() : cpus.back()};
      EXPECT_EQ(AllowedCpus(), count > 1 ? node : cpus) << count;
      EXPECT_EQ(team->NodeOf(worker).size(), is_first ? count / 2 : count - count / 2);
      if (worker == 1) std::this_thread::sleep_for(std::chrono::milliseconds(40));
      team->Barrier();
    });
  }
}

TEST(WorkerTeam, UsableCoresIsPositive) { EXPECT_GE(WorkerTeam::UsableCores(), 1); }

}  // namespace
}  // namespace kvasir
