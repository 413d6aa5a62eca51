// WorkerCountPolicy: how many workers a WorkerTeam uses while other processes want the cores, too.
//
// All workers wait for each other many times in a step. If the system gives one worker's core to
// another process for some milliseconds, the whole team waits. On two cores of which one is busy,
// two workers reach a fifth of their speed and a single worker half. So when a team loses much time
// in this way, it gives up a quarter of its workers. Later it tries an eighth more, and goes on
// growing until a trial fails. The pause doubles with each trial that fails. The number of workers
// never changes a result.
//
// Waiting alone proves nothing, because phases also end unevenly on an idle machine. The team shrinks
// only if its threads were off their cores as well.
//
// It reads no clock. Thread: one at a time.
#ifndef KVASIR_BASE_WORKER_COUNT_POLICY_H_
#define KVASIR_BASE_WORKER_COUNT_POLICY_H_

#include <chrono>

namespace kvasir {

class WorkerCountPolicy {
 public:
  explicit WorkerCountPolicy(int worker_count) : most_(worker_count), count_(worker_count) {}

  // For the next run, in [1, worker_count].
  int count() const { return count_; }

  // True if the whole team has had its cores lately. Otherwise waiting workers should sleep soon, to
  // leave their cores and their CPU quota to those that have work.
  bool owns_cores() const {
    return count_ == most_ && before_trial_ == 0 && until_calm_.count() <= 0;
  }

  // True if shrinking has not helped down to one worker, and the team has not regained half its size.
  // Another program may then hold a whole NUMA node, on which bound workers would wait.
  bool needs_free_cores() const { return has_collapsed_ && count_ * 2 < most_; }

  // A run took `elapsed`. Its workers together waited `stalled` for workers that did not arrive,
  // and spent `lost` off their cores while they had work.
  void Observe(std::chrono::nanoseconds elapsed, std::chrono::nanoseconds stalled,
               std::chrono::nanoseconds lost);

 private:
  static constexpr std::chrono::milliseconds kWindow{30};      // Length of one measurement.
  static constexpr std::chrono::milliseconds kFirstPause{60};  // Until the first trial.
  static constexpr std::chrono::milliseconds kLongestPause{4000};
  static constexpr std::chrono::milliseconds kCalmTime{500};  // Several periods of a CPU quota.

  int most_;
  int count_;
  std::chrono::nanoseconds elapsed_{0};  // Time measured in this window.
  std::chrono::nanoseconds stalled_{0};
  std::chrono::nanoseconds lost_{0};
  std::chrono::nanoseconds until_calm_ = kWindow;
  std::chrono::nanoseconds until_trial_{0};
  int before_trial_ = 0;        // The count to return to if this window is a trial, or else 0.
  bool has_collapsed_ = false;  // The count has been 1 since it was last most_.
  std::chrono::nanoseconds pause_ = kFirstPause;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_WORKER_COUNT_POLICY_H_
