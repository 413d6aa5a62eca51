#include "io/fetch_patience.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr int kUsualRetries = 5;
constexpr std::chrono::minutes kMaxOutage{5};
constexpr std::chrono::milliseconds kPauseAfterProgress{100};

}  // namespace

std::optional<std::chrono::milliseconds> FetchPatience::PauseAfter(Failure failure,
                                                                   std::chrono::seconds asked) {
  using std::chrono::milliseconds;
  milliseconds pause = kPauseAfterProgress;
  if (failure == Failure::kAfterProgress) {
    failure_count_ = 0;
    paused_ = milliseconds(0);
    pause_.Reset();
  } else {
    ++failure_count_;
    pause = milliseconds(pause_.Next() / 1000);
  }
  const std::chrono::seconds max_asked = retries_ == 0 ? std::chrono::seconds(0) : kMaxAskedPause;
  if (asked > max_asked || !AllowsAnother(failure)) return std::nullopt;
  pause = std::max<milliseconds>(pause, asked);
  paused_ += pause;
  return pause;
}

bool FetchPatience::AllowsAnother(Failure failure) const {
  if (retries_.has_value()) return failure_count_ <= *retries_;
  return failure_count_ <= kUsualRetries || (failure == Failure::kOutage && paused_ < kMaxOutage);
}

}  // namespace kvasir
