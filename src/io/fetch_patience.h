// FetchPatience: whether a download is tried again after a failed attempt, and after which pause.
//
// Pauses double from half a second to 30 s, and are longer if the server asks for that. Progress
// starts the count anew. A value; it reads no clock.
#ifndef KVASIR_IO_FETCH_PATIENCE_H_
#define KVASIR_IO_FETCH_PATIENCE_H_

#include <chrono>
#include <optional>

#include "base/growing_pause.h"

namespace kvasir {

class FetchPatience {
 public:
  // A server that asks for more gets no further attempt. The hub counts requests in windows this long.
  static constexpr std::chrono::seconds kMaxAskedPause{300};

  enum class Failure {
    kAfterProgress,
    kWithoutProgress,
    kOutage,  // Nothing has arrived, although the download had begun.
  };

  // `retries` limits the attempts after one without progress. If it is not given, the limit is five,
  // but an outage is also given five minutes to end.
  explicit FetchPatience(std::optional<int> retries) : retries_(retries) {}

  // Counts a failed attempt. `asked` is the pause that the server has asked for, or 0.
  // nullopt: give up. With 0 retries, it never waits for the server, so a cached model starts at once.
  std::optional<std::chrono::milliseconds> PauseAfter(Failure failure, std::chrono::seconds asked);

  int failure_count() const { return failure_count_; }  // In a row, without progress.

 private:
  bool AllowsAnother(Failure failure) const;

  const std::optional<int> retries_;
  int failure_count_ = 0;
  std::chrono::milliseconds paused_{0};  // Since the last progress.
  GrowingPause pause_{500'000, 30'000'000};
};

}  // namespace kvasir

#endif  // KVASIR_IO_FETCH_PATIENCE_H_
