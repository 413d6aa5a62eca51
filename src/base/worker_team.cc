#include "base/worker_team.h"

#include <sched.h>

#include <algorithm>
#include <chrono>
#include <system_error>

#include "base/check.h"
#include "base/machine_share.h"

namespace kvasir {
namespace {

// The spin is longer than any imbalance inside a phase on quiet cores. It goes by the clock, because
// a pause takes between 1 and 140 cycles, depending on the processor.
constexpr std::chrono::microseconds kSpinTime{30};
constexpr int kPausesPerClockRead = 32;
constexpr int kYieldCount = 200;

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

// Waits until word != old: spin, yield, sleep. `sleepers` tells the waker whether a syscall is
// needed. Returns how long it took after the spinning.
std::chrono::nanoseconds WaitWhile(std::atomic<uint32_t>& word, uint32_t old,
                                   std::atomic<uint32_t>* sleepers) {
  if (ChangesSoon(word, old)) return std::chrono::nanoseconds(0);
  const auto start = std::chrono::steady_clock::now() + kSpinTime;
  while (std::chrono::steady_clock::now() < start) {
    if (ChangesSoon(word, old)) return std::chrono::nanoseconds(0);
  }
  for (int i = 0; i < kYieldCount; ++i) {
    if (word.load(std::memory_order_acquire) != old) {
      return std::chrono::steady_clock::now() - start;
    }
    ::sched_yield();
  }
  if (sleepers != nullptr) sleepers->fetch_add(1, std::memory_order_seq_cst);
  while (word.load(std::memory_order_seq_cst) == old) {
    word.wait(old, std::memory_order_seq_cst);
  }
  if (sleepers != nullptr) sleepers->fetch_sub(1, std::memory_order_relaxed);
  return std::chrono::steady_clock::now() - start;
}

constexpr uint32_t kCountBits = 10;  // The low bits of WorkerTeam::job_ count workers.
constexpr uint32_t kMostWorkers = 1u << kCountBits;

}  // namespace

StatusOr<std::unique_ptr<WorkerTeam>> WorkerTeam::Create(int worker_count) {
  std::unique_ptr<WorkerTeam> team(new WorkerTeam(worker_count, NotStarted{}));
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
    try {
      threads_.emplace_back([this, worker] { WorkerMain(worker); });
    } catch (const std::system_error&) {
      return false;
    }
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

void WorkerTeam::RunErased(Entry entry, void* context, int workers) {
  active_ = static_cast<uint32_t>(workers);
  if (workers > 1) {
    entry_ = entry;
    context_ = context;
    StartJob(active_);
  }
  entry(context, 0);
  // All workers must have left the program before its context dies.
  Barrier();
}

void WorkerTeam::RunLearning(Entry entry, void* context) {
  stalled_ns_.store(0, std::memory_order_relaxed);
  const auto start = std::chrono::steady_clock::now();
  RunErased(entry, context, policy_.count());
  const std::chrono::nanoseconds stalled(stalled_ns_.load(std::memory_order_relaxed));
  policy_.Observe(std::chrono::steady_clock::now() - start, stalled);
}

void WorkerTeam::WorkerMain(int worker) {
  uint32_t seen = 0;
  while (true) {
    WaitWhile(job_, seen, nullptr);
    // Programs that do not use this worker may have come and gone; one that uses it waits for it.
    seen = job_.load(std::memory_order_acquire);
    if (static_cast<uint32_t>(worker) > (seen & (kMostWorkers - 1))) continue;
    if (stop_) return;
    entry_(context_, worker);
    Barrier();
  }
}

void WorkerTeam::Barrier() {
  const uint32_t phase = phase_.load(std::memory_order_relaxed);
  // Read it before arriving: afterwards the program may end, and the next Run may change active_.
  const uint32_t active = active_;
  if (arrived_.fetch_add(1, std::memory_order_acq_rel) + 1 == active) {
    arrived_.store(0, std::memory_order_relaxed);
    claims_[phase & 1].next.store(0, std::memory_order_relaxed);
    phase_.store(phase + 1, std::memory_order_seq_cst);
    if (sleepers_.load(std::memory_order_seq_cst) != 0) phase_.notify_all();
    return;
  }
  const std::chrono::nanoseconds waited = WaitWhile(phase_, phase, &sleepers_);
  if (waited.count() > 0) {
    stalled_ns_.fetch_add(static_cast<uint64_t>(waited.count()), std::memory_order_relaxed);
  }
}

uint32_t WorkerTeam::running_count() const { return active_; }

Slice WorkerTeam::NodeOf(int worker) const { return {0, active_, active_}; }

// Two counters take turns, and the barrier after a Claim resets the one that was used. So a fast
// worker never sees an old count.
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

int WorkerTeam::UsableCores() { return CoreCount(AllowedCpus()); }

}  // namespace kvasir
