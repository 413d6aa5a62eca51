// RowPatience: whether and when a row of a batch is sent again. A value; it reads no clock.
#ifndef KVASIR_BATCH_ROW_PATIENCE_H_
#define KVASIR_BATCH_ROW_PATIENCE_H_

#include <algorithm>
#include <cstdint>
#include <utility>

#include "base/clock.h"
#include "base/growing_pause.h"

namespace kvasir {

enum class Setback : uint8_t {
  kBusy,      // Status 429.
  kCut,       // The server had the row, but gave no complete reply. The row may be the cause.
  kDeclined,  // A server that was ready has answered with 503, or the like.
  kNoServer,
  kUnread,  // A library is still reading its files, which may take hours.
};

class RowPatience {
 public:
  static constexpr TimeUs kMaxOutageUs = 600'000'000;
  static constexpr uint32_t kMaxCuts = 6;
  enum class Step : uint8_t { kRetry, kFailRow, kEndJob };

  Step After(Setback setback, TimeUs now) {
    // A server that stops declines even the answers on which it has worked for a long time.
    const bool took_long = now - std::exchange(last_at_, now) > kMaxRefusalUs;
    if (setback == Setback::kDeclined && took_long) setback = Setback::kCut;
    if (setback == Setback::kCut && ++cut_count_ >= kMaxCuts) return Step::kFailRow;
    if (setback != Setback::kDeclined && setback != Setback::kNoServer) {
      failing_since_ = kNever;  // The server was there.
      return Step::kRetry;
    }
    failing_since_ = std::min(failing_since_, now);
    if (now - failing_since_ < kMaxOutageUs) return Step::kRetry;
    return setback == Setback::kNoServer ? Step::kEndJob : Step::kFailRow;
  }

  // `asked_s` is the reply's Retry-After, or 0.
  TimeUs NextPauseUs(uint64_t asked_s) {
    constexpr uint64_t kMaxAskedSeconds = 60;
    const auto asked_us = static_cast<TimeUs>(std::min(asked_s, kMaxAskedSeconds)) * 1'000'000;
    return asked_us > 0 ? asked_us : pause_.Next();
  }

 private:
  static constexpr TimeUs kMaxRefusalUs = 120'000'000;  // With the pause before it.

  TimeUs last_at_ = kNever;
  GrowingPause pause_{50'000, 4'000'000};
  TimeUs failing_since_ = kNever;
  uint32_t cut_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_ROW_PATIENCE_H_
