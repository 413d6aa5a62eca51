#include "base/worker_team.h"

#include <sched.h>

#include <algorithm>
#include <chrono>
#include <ctime>
#include <utility>

#include "base/check.h"
#include "base/machine_share.h"
#include "base/start_thread.h"

namespace kvasir {
namespace {

// The spin is longer than any imbalance inside a phase on quiet cores. It goes by the clock, because
// a pause takes between 1 and 140 cycles, depending on the processor.
constexpr std::chrono::microseconds kSpinTime{30};
constexpr int kPausesPerClockRead = 32;
constexpr int kYieldCount = 200;
// After a wait this long, the time to wake up no longer matters.
constexpr std::chrono::milliseconds kMaxAwakeTime{10};
// A thread may need this long to wake up on an idle core.
constexpr std::chrono::microseconds kWakeTime{200};

// How long this thread has slept at barriers of its own accord.
thread_local std::chrono::nanoseconds barrier_sleep{0};

// This clock stands still while the thread sleeps, is preempted or throttled, and during steal time.
std::chrono::nanoseconds ThreadCpuTime() {
  timespec time{};
  ::clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
  return std::chrono::seconds(time.tv_sec) + std::chrono::nanoseconds(time.tv_nsec);
}

inline void Pause() {
#if defined(__x86_64__)
  __builtin_ia32_pause();
#elif defined(__aarch64__)
  asm volatile("isb");  // Most cores ignore `yield`.
#endif
}

// Spins for a moment. Returns whether word != old.
bool ChangesSoon(const std::atomic<uint32_t>& word, uint32_t old) {
  for (int i = 0; i < kPausesPerClockRead; ++i) {
    if (word.load(std::memory_order_acquire) != old) return true;
    Pause();
  }
  return false;
}

bool ChangesWhileSpinning(const std::atomic<uint32_t>& word, uint32_t old) {
  if (ChangesSoon(word, old)) return true;
  const auto end = std::chrono::steady_clock::now() + kSpinTime;
  while (std::chrono::steady_clock::now() < end) {
    if (ChangesSoon(word, old)) return true;
  }
  return false;
}

// Yields kYieldCount times, and goes on until `end`.
bool ChangesWhileYielding(const std::atomic<uint32_t>& word, uint32_t old,
                          std::chrono::steady_clock::time_point end = {}) {
  for (int i = 0; i < kYieldCount; ++i) {
    if (word.load(std::memory_order_acquire) != old) return true;
    ::sched_yield();
  }
  while (std::chrono::steady_clock::now() < end) {
    if (ChangesWhileSpinning(word, old)) return true;
    ::sched_yield();
  }
  return false;
}

constexpr uint32_t kCountBits = 10;  // The low bits of WorkerTeam::job_ count workers.
constexpr uint32_t kMostWorkers = 1u << kCountBits;

}  // namespace

StatusOr<std::unique_ptr<WorkerTeam>> WorkerTeam::Create(int worker_count,
                                                         std::vector<NumaNode> nodes) {
  std::unique_ptr<WorkerTeam> team(new WorkerTeam(worker_count, NotStarted{}));
  team->nodes_ = std::move(nodes);
  if (!team->StartThreads()) {
    return ResourceExhausted("the system does not grant {} threads", worker_count);
  }
  return team;
}

WorkerTeam::WorkerTeam(int worker_count, NotStarted)
    : worker_count_(worker_count),
      near_(std::make_unique<NearCounter[]>(
          static_cast<size_t>(worker_count > 0 ? worker_count : 0))),
      policy_(worker_count) {
  KV_CHECK_GE(worker_count, 1);
  KV_CHECK_LE(static_cast<uint32_t>(worker_count), kMostWorkers);
}

WorkerTeam::WorkerTeam(int worker_count) : WorkerTeam(worker_count, NotStarted{}) {
  KV_CHECK(StartThreads());
}

bool WorkerTeam::StartThreads() {
  threads_.reserve(static_cast<size_t>(worker_count_ - 1));
  for (int worker = 1; worker < worker_count_; ++worker) {
    if (!TryStartThread([this, worker] { WorkerMain(worker); }, threads_)) return false;
  }
  return true;
}

WorkerTeam::~WorkerTeam() {
  stop_ = true;
  StartJob(static_cast<uint32_t>(worker_count_));
  for (std::thread& thread : threads_) thread.join();
}

void WorkerTeam::StartJob(uint32_t workers) {
  const uint32_t started = (job_.load(std::memory_order_relaxed) >> kCountBits) + 1;
  job_.store(started << kCountBits | (workers - 1), std::memory_order_seq_cst);
  job_.notify_all();
}

template <typename Work>
void WorkerTeam::CountLostTime(Work work) {
  if (!elastic_ || active_ == 1) return work();
  const std::chrono::nanoseconds before = ThreadCpuTime() + barrier_sleep;
  const Instant due = std::min(std::chrono::steady_clock::now(), started_ + kWakeTime);
  work();
  const std::chrono::nanoseconds elapsed = std::chrono::steady_clock::now() - due;
  const std::chrono::nanoseconds lost = elapsed - (ThreadCpuTime() + barrier_sleep - before);
  // Interrupts take a little from every core, which would add up in a large team.
  if (lost * 50 > elapsed) {
    lost_ns_.fetch_add(static_cast<uint64_t>(lost.count()), std::memory_order_relaxed);
  }
}

void WorkerTeam::RunErased(Entry entry, void* context, int workers) {
  active_ = static_cast<uint32_t>(workers);
  // A program for a few workers leaves them where the steps need them.
  const int spread = std::max(workers, policy_.count());
  const bool is_bound = spread == worker_count_ || !policy_.needs_free_cores();
  bound_count_ = is_bound ? static_cast<uint32_t>(spread) : 0;
  if (workers > 1) {
    entry_ = entry;
    context_ = context;
    StartJob(active_);
  }
  // Threads that the caller starts later must not inherit the binding.
  const NodeBinding binding(HomeOf(0));
  CountLostTime([&] {
    entry(context, 0);
    // All workers must have left the program before its context dies.
    Barrier();
  });
}

void WorkerTeam::RunLearning(Entry entry, void* context) {
  stalled_ns_.store(0, std::memory_order_relaxed);
  lost_ns_.store(0, std::memory_order_relaxed);
  started_ = std::chrono::steady_clock::now();
  elastic_ = true;
  RunErased(entry, context, policy_.count());
  elastic_ = false;
  const std::chrono::nanoseconds stalled(stalled_ns_.load(std::memory_order_relaxed));
  const std::chrono::nanoseconds lost(lost_ns_.load(std::memory_order_relaxed));
  policy_.Observe(std::chrono::steady_clock::now() - started_, stalled, lost);
}

void WorkerTeam::WorkerMain(int worker) {
  uint32_t seen = 0;
  NodeBinding binding(nullptr);
  while (true) {
    if (!ChangesWhileSpinning(job_, seen) && !ChangesWhileYielding(job_, seen)) job_.wait(seen);
    // Programs that do not use this worker may have come and gone; one that uses it waits for it.
    seen = job_.load(std::memory_order_acquire);
    if (static_cast<uint32_t>(worker) > (seen & (kMostWorkers - 1))) continue;
    if (stop_) return;
    binding.MoveTo(HomeOf(worker));
    CountLostTime([&] { entry_(context_, worker); });
    Barrier();
  }
}

void WorkerTeam::Barrier() {
  const uint32_t phase = phase_.load(std::memory_order_relaxed);
  // Read them before arriving: afterwards the program may end, and the next Run may change them.
  const uint32_t active = active_;
  const bool stays_awake = elastic_ && policy_.owns_cores();
  if (arrived_.fetch_add(1, std::memory_order_acq_rel) + 1 == active) {
    arrived_.store(0, std::memory_order_relaxed);
    claims_[phase & 1].next.store(0, std::memory_order_relaxed);
    phase_.store(phase + 1, std::memory_order_seq_cst);
    if (sleepers_.load(std::memory_order_seq_cst) == 0) return;
    woken_.store(std::chrono::steady_clock::now());
    phase_.notify_all();
    return;
  }
  if (ChangesWhileSpinning(phase_, phase)) return;
  const Instant start = std::chrono::steady_clock::now();
  if (!ChangesWhileYielding(phase_, phase, stays_awake ? start + kMaxAwakeTime : start)) {
    SleepThrough(phase);
  }
  const std::chrono::nanoseconds waited = std::chrono::steady_clock::now() - start;
  stalled_ns_.fetch_add(static_cast<uint64_t>(waited.count()), std::memory_order_relaxed);
}

void WorkerTeam::SleepThrough(uint32_t phase) {
  const Instant start = std::chrono::steady_clock::now();
  sleepers_.fetch_add(1, std::memory_order_seq_cst);
  phase_.wait(phase, std::memory_order_seq_cst);
  sleepers_.fetch_sub(1, std::memory_order_relaxed);
  // A thread that comes back later than this has waited for a core.
  const Instant due = std::max(start, woken_.load()) + kWakeTime;
  barrier_sleep += std::min(std::chrono::steady_clock::now(), due) - start;
}

uint32_t WorkerTeam::running_count() const { return active_; }

const NumaNode* WorkerTeam::HomeOf(int worker) const {
  for (const NumaNode& node : nodes_) {
    if (static_cast<uint32_t>(worker) < node.cores.Of(bound_count_).end) return &node;
  }
  return nullptr;
}

Slice WorkerTeam::NodeOf(int worker) const {
  const NumaNode* home = active_ == bound_count_ ? HomeOf(worker) : nullptr;
  return (home != nullptr ? home->cores : Slice{}).Of(active_);
}

// Two counters take turns, and the barrier after a Claim resets the one that was used. So a fast
// worker never sees an old count.
uint64_t WorkerTeam::progress() const {
  uint64_t sum = phase_.load(std::memory_order_relaxed);
  for (const ClaimCounter& claims : claims_) sum += claims.next.load(std::memory_order_relaxed);
  for (const NearCounter& near : std::span(near_.get(), static_cast<size_t>(worker_count_)))
    sum += near.taken.load(std::memory_order_relaxed);
  return sum;
}

uint32_t WorkerTeam::Take(uint32_t count, uint32_t grain) {
  const uint32_t phase = phase_.load(std::memory_order_relaxed);
  return std::min(claims_[phase & 1].next.fetch_add(grain, std::memory_order_relaxed), count);
}

uint32_t WorkerTeam::TakeNear(uint32_t owner, uint32_t count) {
  const uint32_t phase = phase_.load(std::memory_order_relaxed);
  std::atomic<uint64_t>& taken = near_[owner].taken;
  uint64_t seen = taken.load(std::memory_order_relaxed);
  while (true) {
    const uint32_t next = seen >> 32 == phase ? static_cast<uint32_t>(seen) : 0;
    if (next >= count) return count;
    const uint64_t after = uint64_t{phase} << 32 | (next + 1);
    if (taken.compare_exchange_weak(seen, after, std::memory_order_relaxed)) return next;
  }
}

void WorkerTeam::CloseRange(uint32_t crew, uint32_t range_count) {
  NearCounter& counter = near_[crew];
  if (counter.closed_ranges.fetch_add(1, std::memory_order_relaxed) + 1 < range_count) return;
  counter.closed_ranges.store(0, std::memory_order_relaxed);
  counter.drained_phase.store(phase_.load(std::memory_order_relaxed), std::memory_order_relaxed);
}

// When phases wrap around, an old number may match. No unit is lost, because a worker always
// finishes its own range without this check.
bool WorkerTeam::IsDrained(uint32_t crew) const {
  return near_[crew].drained_phase.load(std::memory_order_relaxed) ==
         phase_.load(std::memory_order_relaxed);
}

int WorkerTeam::UsableCores() { return std::min(CoreCount(AllowedCpus()), kMaxThreads); }

}  // namespace kvasir
