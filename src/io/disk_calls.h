// DiskCalls: makes the calls of an event loop to a disk that may hang, in order, on another thread.
//
// A system call cannot be ended, but its caller can stop waiting. The disk is stalled once a call
// has lasted for the patience. From then on no method waits, until that call returns. So a hang
// costs the loop one patience. A call may outlive its caller, and must own what it uses.
// Thread: any. The other thread starts with the first call.
#ifndef KVASIR_IO_DISK_CALLS_H_
#define KVASIR_IO_DISK_CALLS_H_

#include <functional>
#include <memory>
#include <optional>
#include <type_traits>
#include <utility>

#include "base/clock.h"
#include "io/job_thread.h"

namespace kvasir {

class DiskCalls {
 public:
  // With a patience of 0, each call runs on its caller's thread, as the simulation needs it.
  explicit DiskCalls(TimeUs patience_us);
  // Waits as Wait does, and leaves the thread behind if the disk is stalled.
  ~DiskCalls();
  DiskCalls(const DiskCalls&) = delete;
  DiskCalls& operator=(const DiskCalls&) = delete;

  // Queues the call, even if the disk is stalled.
  void Post(std::function<void()> call);
  // Waits for the calls that were posted so far. False if the disk is stalled.
  bool Wait() const;
  // Waits for them however long they take.
  void Finish() const;

  // Returns the call's result, or nullopt if the disk is stalled. The call is then left out, unless
  // it was queued before the stall.
  template <typename Call>
  std::optional<std::invoke_result_t<Call>> Ask(Call call) {
    if (is_stalled()) return std::nullopt;
    const auto result = std::make_shared<std::optional<std::invoke_result_t<Call>>>();
    Post([result, call = std::move(call)] { result->emplace(call()); });
    if (!Wait()) return std::nullopt;
    return std::move(*result);
  }

  // Makes a short call on this thread, beside any others. Only silence_us and is_stalled count it.
  void RunHere(const std::function<void()>& call);

  // Renews the patience. A call of many steps does that after each.
  void NoteProgress();
  // The longest time for which a running call has made no progress; 0 if none runs.
  TimeUs silence_us() const;
  bool is_stalled() const { return patience_us_ > 0 && silence_us() >= patience_us_; }

 private:
  struct State;

  const TimeUs patience_us_;
  const std::shared_ptr<State> state_;
  std::optional<JobThread> thread_;  // The first Post starts it, under the lock of state_.
};

}  // namespace kvasir

#endif  // KVASIR_IO_DISK_CALLS_H_
