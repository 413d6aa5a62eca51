// WorkerTeam: threads, one per core, that compute a forward pass together.
//
// Run(program) calls program(worker) on every thread and returns when all have finished; the caller
// is worker 0. Inside a program the workers share out the work with Claim: each takes the next
// units from an atomic counter, so that a slow worker gets fewer. They meet at Barrier. Which
// worker computes a unit never changes a result.
//
// A waiting worker spins for some microseconds, then yields, then sleeps. In RunElastic it stays
// awake unless other processes take the cores; then fewer workers run (worker_count_policy.h).
//
// With NUMA nodes, the workers are numbered node by node and bound to their nodes; the caller only
// during a program. A team that shrinks does so on every node, and stays bound unless
// WorkerCountPolicy::needs_free_cores(). Nothing allocates after construction.
// Thread: Run by one thread at a time; Barrier and Claim only from inside its program.
#ifndef KVASIR_BASE_WORKER_TEAM_H_
#define KVASIR_BASE_WORKER_TEAM_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <span>
#include <thread>
#include <type_traits>
#include <vector>

#include "base/numa.h"
#include "base/slice.h"
#include "base/status.h"
#include "base/worker_count_policy.h"

namespace kvasir {

inline constexpr int kMaxThreads = 1024;

class WorkerTeam {
 public:
  // kResourceExhausted if the system refuses so many threads.
  // REQUIRES: 1 <= worker_count <= 1024, here and below.
  static StatusOr<std::unique_ptr<WorkerTeam>> Create(int worker_count,
                                                      std::vector<NumaNode> nodes = {});
  explicit WorkerTeam(int worker_count);  // REQUIRES: the system grants the threads.
  ~WorkerTeam();                          // REQUIRES: no Run in progress.
  WorkerTeam(const WorkerTeam&) = delete;
  WorkerTeam& operator=(const WorkerTeam&) = delete;

  int worker_count() const { return worker_count_; }
  std::span<const NumaNode> nodes() const { return nodes_; }  // Empty: workers run anywhere.
  int elastic_count() const { return policy_.count(); }       // The workers of the next RunElastic.

  // Runs program(int worker) on all workers. `program` must not throw, here and below.
  template <typename Program>
  void Run(Program&& program) {
    RunOn(worker_count_, program);
  }

  // As Run, but on that many workers. REQUIRES: 1 <= workers <= worker_count().
  template <typename Program>
  void RunOn(int workers, Program&& program) {
    RunErased(Erase<Program>, Pointer(program), workers);
  }

  // As Run, but on as many workers as WorkerCountPolicy says. For programs that run again and
  // again. The workers that run must clear any old results of the idle ones.
  template <typename Program>
  void RunElastic(Program&& program) {
    RunLearning(Erase<Program>, Pointer(program));
  }

  // Inside a program: the number of its workers, and those that share a NUMA node with `worker`.
  uint32_t running_count() const;
  Slice NodeOf(int worker) const;
  const NumaNode* HomeOf(int worker) const;  // The node to which it is bound, or null.

  // Waits until every worker has called it. Then all see what any of them wrote before.
  void Barrier();

  // Shares units [0, unit_count) among the workers in claims of `grain`: body(begin, end) is called
  // for disjoint ranges that cover all units. Every worker must call it with the same arguments,
  // and Barrier before the next Claim. REQUIRES: grain > 0.
  template <typename Body>
  void Claim(uint32_t unit_count, uint32_t grain, Body&& body) {
    while (true) {
      const uint32_t begin = Take(unit_count, grain);
      if (begin == unit_count) break;
      body(begin, begin + grain < unit_count ? begin + grain : unit_count);
    }
  }

  // Whose ranges a worker takes from when its own is used up. Each visit to a range costs a cache
  // miss. So with kAll a large crew counts its used-up ranges, and all visits end with the last one.
  enum class Help : uint8_t { kNeighbours, kAll };

  // As Claim, but each worker starts with a range of its own, so that it reads neighbouring memory.
  // REQUIRES: as Claim; worker is the caller's own number.
  template <typename Body>
  void ClaimNear(int worker, uint32_t unit_count, uint32_t grain, Body&& body) {
    ClaimAmong(Slice{}.Of(running_count()), worker, Help::kNeighbours, unit_count, grain, body);
  }

  // ClaimNear for some of the workers, such as NodeOf(worker). Disjoint crews may share out units of
  // their own in the same phase. REQUIRES: worker belongs to the crew.
  template <typename Body>
  void ClaimAmong(Slice crew, int worker, Help help, uint32_t unit_count, uint32_t grain,
                  Body&& body) {
    const uint32_t size = crew.size();
    const uint64_t grains = (uint64_t{unit_count} + grain - 1) / grain;
    const bool goes_far = help == Help::kAll && size > kNeighbours + 1;
    const uint32_t range_count = grains < size ? static_cast<uint32_t>(grains) : size;
    for (uint32_t i = 0; i < size && (goes_far || i <= kNeighbours); ++i) {
      if (goes_far && i > 0 && IsDrained(crew.begin)) return;
      const uint32_t owner = (static_cast<uint32_t>(worker) - crew.begin + i) % size;
      const auto first = static_cast<uint32_t>(grains * owner / size);
      const uint32_t count = static_cast<uint32_t>(grains * (owner + 1) / size) - first;
      while (count > 0) {
        const uint32_t taken = TakeNear(crew.begin + owner, count);
        if (taken == count) break;
        if (goes_far && taken + 1 == count) CloseRange(crew.begin, range_count);
        const uint32_t begin = (first + taken) * grain;
        body(begin, unit_count - begin < grain ? unit_count : begin + grain);
      }
    }
  }

  // Claim, then Barrier.
  template <typename Body>
  void For(uint32_t unit_count, uint32_t grain, Body&& body) {
    Claim(unit_count, grain, body);
    Barrier();
  }

  // Barriers passed since construction, modulo 2^32. For the caller of Run, outside of it.
  uint32_t barrier_count() const { return phase_.load(std::memory_order_relaxed); }

  // Changes with every claim and barrier. Any thread may call it.
  uint64_t progress() const;

  // How many physical cores this process may use (machine_share.h), from 1 to kMaxThreads.
  static int UsableCores();

 private:
  static constexpr uint32_t kNeighbours = 3;

  using Instant = std::chrono::steady_clock::time_point;

  struct NotStarted {};
  WorkerTeam(int worker_count, NotStarted);
  // Returns false if the system refuses a thread. The destructor ends those that did start.
  bool StartThreads();

  using Entry = void (*)(void* context, int worker);
  template <typename Program>
  static void Erase(void* context, int worker) {
    (*static_cast<std::remove_reference_t<Program>*>(context))(worker);
  }
  template <typename Program>
  static void* Pointer(Program& program) {
    return const_cast<void*>(static_cast<const void*>(&program));
  }
  void RunErased(Entry entry, void* context, int workers);
  void RunLearning(Entry entry, void* context);
  void StartJob(uint32_t workers);  // Wakes workers [1, workers).
  void WorkerMain(int worker);
  void SleepThrough(uint32_t phase);
  template <typename Work>
  void CountLostTime(Work work);  // Calls work(). In RunElastic, adds to lost_ns_.

  // The first of the next `grain` of `count` units, or `count`: none are left.
  uint32_t Take(uint32_t count, uint32_t grain);
  // The next of `count` grains of a worker's range, or `count`: none are left.
  uint32_t TakeNear(uint32_t owner, uint32_t count);
  // A crew is named by its first worker. It is drained once all its non-empty ranges are closed.
  void CloseRange(uint32_t crew, uint32_t range_count);
  bool IsDrained(uint32_t crew) const;

  struct alignas(64) ClaimCounter {
    std::atomic<uint32_t> next{0};
  };
  struct alignas(64) NearCounter {
    std::atomic<uint64_t> taken{0};  // High half: the phase. Low half: grains taken in it.
    // For the crew that begins with this worker. Apart, so that reading the second is a cache hit.
    alignas(64) std::atomic<uint32_t> closed_ranges{0};
    alignas(64) std::atomic<uint32_t> drained_phase{UINT32_MAX};
  };

  const int worker_count_;
  alignas(64) std::atomic<uint32_t> arrived_{0};
  alignas(64) std::atomic<uint32_t> phase_{0};  // Barriers passed; also what waiters sleep on.
  std::atomic<uint32_t> sleepers_{0};           // Waiters asleep in the futex; if 0, none is woken.
  std::atomic<Instant> woken_{};                // When sleepers were last woken.
  ClaimCounter claims_[2];
  const std::unique_ptr<NearCounter[]> near_;  // One a worker.
  std::atomic<uint64_t> stalled_ns_{0};        // Waited at barriers after the spin, all workers.
  std::atomic<uint64_t> lost_ns_{0};  // Spent off their cores with work to do, all workers.
  alignas(64) uint32_t active_ = 1;   // Workers of the running program.
  uint32_t bound_count_ = 0;          // Workers that are divided among the nodes; 0: none is bound.
  bool elastic_ = false;              // The program is one of RunElastic, and began at started_.
  Instant started_;
  std::vector<NumaNode> nodes_;
  WorkerCountPolicy policy_;
  // Idle workers sleep on it. The low bits are the number of workers of the program, less one. The
  // others count programs, so that a worker notices a new one even if it slept through some.
  alignas(64) std::atomic<uint32_t> job_{0};
  Entry entry_ = nullptr;
  void* context_ = nullptr;
  bool stop_ = false;
  std::vector<std::thread> threads_;  // worker_count_ - 1.
};

}  // namespace kvasir

#endif  // KVASIR_BASE_WORKER_TEAM_H_
