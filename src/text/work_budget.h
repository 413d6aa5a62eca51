// WorkBudget: counts the steps of work on input from outside, and ends that work at a limit or when
// its result is not wanted any more.
//
// Steps are a measure of time that repeats exactly. Their prices are chosen so that one takes at
// most about 0.1 us.
// Invariant: once Spend has returned false, it always does.
// Thread: one.
#ifndef KVASIR_TEXT_WORK_BUDGET_H_
#define KVASIR_TEXT_WORK_BUDGET_H_

#include <algorithm>
#include <cstdint>
#include <string_view>
#include <utility>

#include "base/status.h"
#include "base/stop_check.h"

namespace kvasir {

class WorkBudget {
 public:
  static constexpr uint64_t kStepsBetweenChecks = 10'000;

  // `subject` begins the message of a refusal: "the template". It must outlive the budget.
  WorkBudget(std::string_view subject, uint64_t max_steps, StopCheck stop)
      : subject_(subject), max_steps_(max_steps), stop_(std::move(stop)) {}

  // Returns whether the work may go on. If not, status() says why.
  bool Spend(uint64_t steps) {
    spent_ += std::min(steps, max_steps_ + 1);
    return spent_ < next_check_ || Check();
  }
  Status Pay(uint64_t steps) { return Spend(steps) ? OkStatus() : status_; }

  uint64_t spent() const { return spent_; }
  // OK, ResourceExhausted with the limit, or Cancelled.
  const Status& status() const { return status_; }

 private:
  bool Check() {
    if (!status_.ok()) return false;
    if (spent_ > max_steps_) {
      status_ = ResourceExhausted("{} needs more than {} steps", subject_, max_steps_);
    } else if (stop_ && stop_()) {
      status_ = MakeStatus(StatusCode::kCancelled, "the request has ended");
    } else {
      next_check_ = std::min(spent_ + kStepsBetweenChecks, max_steps_ + 1);
    }
    return status_.ok();
  }

  const std::string_view subject_;
  const uint64_t max_steps_;
  const StopCheck stop_;
  uint64_t spent_ = 0;
  uint64_t next_check_ = 0;
  Status status_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_WORK_BUDGET_H_
