// KeyMeter: keeps one API key within its limits on running requests and on tokens a minute.
//
// A running request reserves the tokens that it is expected to use, and is charged the real number when
// it ends. The charge falls steadily, by the limit in each minute. Requests are refused while charge
// and reservations reach the limit. So a long request is never cut short, and the key waits afterwards.
// Thread: any.
// Source: the leaky bucket; the headers are those of OpenAI's API.
#ifndef KVASIR_DOOR_KEY_METER_H_
#define KVASIR_DOOR_KEY_METER_H_

#include <array>
#include <cstdint>
#include <memory>
#include <optional>

#include "base/clock.h"
#include "base/mutex.h"
#include "http/parser.h"
#include "protocol/error.h"
#include "wire/token_counts.h"

namespace kvasir {

struct KeyLimits {
  uint64_t max_requests = 0;  // At the same time. 0: no limit, here and below.
  uint64_t tokens_per_minute = 0;
  uint64_t computed_tokens_per_minute = 0;  // Without cached tokens.

  bool operator==(const KeyLimits&) const = default;
};

// An answer reserves at most this much in advance, because agents set limits that they never reach.
inline constexpr uint64_t kExpectedAnswerTokens = 256;

class KeyMeter {
 public:
  void SetLimits(const KeyLimits& limits) KV_EXCLUDES(mutex_);

  // Counts a request as running, or returns the 429 for it. Adds the headers of its reply either way.
  std::optional<ApiError> Begin(const TokenCounts& reserved, TimeUs now, HttpHeaders* headers)
      KV_EXCLUDES(mutex_);
  // Replaces a reservation.
  void Reserve(const TokenCounts& before, const TokenCounts& after) KV_EXCLUDES(mutex_);
  // REQUIRES: called once for each Begin that succeeded.
  void End(const TokenCounts& reserved, const TokenCounts& used, TimeUs now) KV_EXCLUDES(mutex_);

 private:
  struct Bucket {
    bool counts_cached = true;
    uint64_t limit = 0;
    double charged = 0;  // As of drained_at_.
    double reserved = 0;

    double TokensOf(const TokenCounts& counts) const;
    double left() const { return static_cast<double>(limit) - charged - reserved; }
    double SecondsFor(double tokens) const { return tokens * 60 / static_cast<double>(limit); }
  };

  void Drain(TimeUs now) KV_REQUIRES(mutex_);
  std::optional<ApiError> CheckTokens(HttpHeaders* headers) const KV_REQUIRES(mutex_);

  Mutex mutex_;
  uint64_t max_requests_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t running_count_ KV_GUARDED_BY(mutex_) = 0;
  std::array<Bucket, 2> buckets_ KV_GUARDED_BY(mutex_) = {{{true}, {false}}};
  TimeUs drained_at_ KV_GUARDED_BY(mutex_) = 0;
};

// KeyUse: a request's place in a KeyMeter, which it gives back at the latest when it is destroyed.
// Thread: one at a time.
class KeyUse {
 public:
  KeyUse() = default;
  ~KeyUse() { End({}); }
  KeyUse(const KeyUse&) = delete;
  KeyUse& operator=(const KeyUse&) = delete;

  // As KeyMeter::Begin, on the steady clock. Without a meter, there are no limits.
  std::optional<ApiError> Begin(std::shared_ptr<KeyMeter> meter, const TokenCounts& expected,
                                HttpHeaders* headers);
  // Corrects the reservation. That for generated tokens never shrinks.
  void Reserve(TokenCounts tokens);
  // Only the first call counts.
  void End(const TokenCounts& used);

 private:
  std::shared_ptr<KeyMeter> meter_;
  TokenCounts reserved_;
};

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEY_METER_H_
