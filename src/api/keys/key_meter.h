// KeyMeter: keeps one API key within its limits on running requests and on tokens a minute.
//
// A request's tokens are known only when it ends, so they count from then on. The count falls
// steadily, by the limit in each minute, and requests are refused while it is at the limit or above.
// So a long request is never cut short, and the key waits for it afterwards.
// Thread: any.
// Source: the leaky bucket; the headers are those of OpenAI's API.
#ifndef KVASIR_API_KEYS_KEY_METER_H_
#define KVASIR_API_KEYS_KEY_METER_H_

#include <cstdint>
#include <memory>
#include <optional>

#include "api/error.h"
#include "base/clock.h"
#include "base/mutex.h"
#include "http/parser.h"

namespace kvasir {

struct KeyLimits {
  uint64_t max_requests = 0;  // At the same time. 0: no limit, here and below.
  uint64_t tokens_per_minute = 0;
};

class KeyMeter {
 public:
  void SetLimits(const KeyLimits& limits) KV_EXCLUDES(mutex_);

  // Counts a request as running, or returns the 429 for it. Adds the headers of its reply either way.
  std::optional<ApiError> Begin(TimeUs now, HttpHeaders* headers) KV_EXCLUDES(mutex_);
  // REQUIRES: called once for each Begin that succeeded.
  void End(uint64_t tokens, TimeUs now) KV_EXCLUDES(mutex_);

 private:
  void Drain(TimeUs now) KV_REQUIRES(mutex_);

  Mutex mutex_;
  KeyLimits limits_ KV_GUARDED_BY(mutex_);
  uint64_t running_count_ KV_GUARDED_BY(mutex_) = 0;
  double tokens_ KV_GUARDED_BY(mutex_) = 0;  // As of drained_at_.
  TimeUs drained_at_ KV_GUARDED_BY(mutex_) = 0;
};

// KeyUse: a request's place in a KeyMeter, which it gives back at the latest when it is destroyed.
// Thread: one at a time.
class KeyUse {
 public:
  KeyUse() = default;
  ~KeyUse() { End(0); }
  KeyUse(const KeyUse&) = delete;
  KeyUse& operator=(const KeyUse&) = delete;

  // As KeyMeter::Begin, on the steady clock. Without a meter, there are no limits.
  std::optional<ApiError> Begin(std::shared_ptr<KeyMeter> meter, HttpHeaders* headers);
  // Only the first call counts.
  void End(uint64_t tokens);

 private:
  std::shared_ptr<KeyMeter> meter_;
};

}  // namespace kvasir

#endif  // KVASIR_API_KEYS_KEY_METER_H_
