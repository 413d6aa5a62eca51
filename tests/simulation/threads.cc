#include "tests/simulation/threads.h"

#include <pthread.h>
#include <ucontext.h>

#include <algorithm>
#include <deque>
#include <mutex>

#include "base/check.h"

namespace kvasir {

// The same layout as libstdc++'s std::thread::_State, which may be private.
class ThreadBody {
 public:
  virtual ~ThreadBody() = default;
  virtual void Run() = 0;
};

namespace {

constexpr size_t kStackBytes = 256 << 10;

struct Coroutine {
  std::unique_ptr<ThreadBody> body;  // nullptr: it has ended, and the next one takes its place.
  MachineClock* machine = nullptr;
  const void* condition = nullptr;  // What it waits for.
  bool has_time_limit = false;
  ucontext_t context{};
  std::unique_ptr<char[]> stack{new char[kStackBytes]};
};

std::deque<Coroutine> coroutines;
std::deque<Coroutine*> ready_coroutines;
Coroutine* running_coroutine = nullptr;
ucontext_t scheduler_context;

void RunBody() {
  running_coroutine->body->Run();
  running_coroutine->body.reset();
}

void Suspend(const void* condition, pthread_mutex_t* mutex, bool has_time_limit) {
  KV_CHECK(running_coroutine != nullptr);
  running_coroutine->condition = condition;
  running_coroutine->has_time_limit = has_time_limit;
  pthread_mutex_unlock(mutex);
  swapcontext(&running_coroutine->context, &scheduler_context);
  pthread_mutex_lock(mutex);
}

void MakeReady(Coroutine& coroutine) {
  coroutine.condition = nullptr;
  ready_coroutines.push_back(&coroutine);
}

}  // namespace

void RunThreads() {
  while (!ready_coroutines.empty()) {
    running_coroutine = ready_coroutines.front();
    ready_coroutines.pop_front();
    const MachineClock::Use use(*running_coroutine->machine);
    swapcontext(&scheduler_context, &running_coroutine->context);
  }
  running_coroutine = nullptr;
}

void WakeSleepingThreads(const MachineClock& machine) {
  for (Coroutine& each : coroutines) {
    if (each.machine == &machine && each.condition != nullptr && each.has_time_limit)
      MakeReady(each);
  }
}

// These stand for the members of std::thread and std::condition_variable.
void StartThread(void* thread, std::unique_ptr<ThreadBody> body, void (*)()) asm(
    "__wrap__ZNSt6thread15_M_start_threadESt10unique_ptrINS_6_StateESt14default_deleteIS1_EEPFvvE");
void JoinThread(void* thread) asm("__wrap__ZNSt6thread4joinEv");
void WaitForCondition(void* condition, std::unique_lock<std::mutex>& lock) asm(
    "__wrap__ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE");
int WaitWithTimeLimit(void* condition, pthread_mutex_t* mutex, clockid_t,
                      const timespec*) asm("__wrap_pthread_cond_clockwait");
void NotifyOneThread(void* condition) asm("__wrap__ZNSt18condition_variable10notify_oneEv");
void NotifyAllThreads(void* condition) asm("__wrap__ZNSt18condition_variable10notify_allEv");

void StartThread(void* thread, std::unique_ptr<ThreadBody> body, void (*)()) {
  KV_CHECK(MachineClock::current != nullptr);
  const auto ended =
      std::ranges::find_if(coroutines, [](const Coroutine& each) { return each.body == nullptr; });
  Coroutine& coroutine = ended != coroutines.end() ? *ended : coroutines.emplace_back();
  coroutine.body = std::move(body);
  coroutine.machine = MachineClock::current;
  getcontext(&coroutine.context);
  coroutine.context.uc_stack.ss_sp = coroutine.stack.get();
  coroutine.context.uc_stack.ss_size = kStackBytes;
  coroutine.context.uc_link = &scheduler_context;
  makecontext(&coroutine.context, RunBody, 0);
  MakeReady(coroutine);
}

void JoinThread(void* thread) { RunThreads(); }

void WaitForCondition(void* condition, std::unique_lock<std::mutex>& lock) {
  Suspend(condition, lock.mutex()->native_handle(), /*has_time_limit=*/false);
}

int WaitWithTimeLimit(void* condition, pthread_mutex_t* mutex, clockid_t, const timespec*) {
  Suspend(condition, mutex, /*has_time_limit=*/true);
  return 0;
}

void NotifyOneThread(void* condition) {
  const auto waiting = std::ranges::find(coroutines, condition, &Coroutine::condition);
  if (waiting != coroutines.end()) MakeReady(*waiting);
}

void NotifyAllThreads(void* condition) {
  for (Coroutine& each : coroutines) {
    if (each.condition == condition) MakeReady(each);
  }
}

}  // namespace kvasir
