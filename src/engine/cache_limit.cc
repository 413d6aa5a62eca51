#include "engine/cache_limit.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr TimeUs kReadingUs = 500'000, kReadingWhileShortUs = 50'000;
constexpr TimeUs kMaxWaitForStoresUs = 3'000'000;
// Giving back the last megabytes would help no other program, and would end batching and reuse.
constexpr uint64_t kKeptCacheBytes = uint64_t{64} << 20;

}  // namespace

uint64_t CacheLimit::Follow(const Reading& reading, TimeUs now) {
  const uint64_t room =
      reading.resident_bytes + std::min(reading.available_bytes, budget_bytes_ + reserve_bytes_);
  const uint64_t limit = std::clamp(room - std::min(room, reserve_bytes_),
                                    std::min(budget_bytes_ / 8, kKeptCacheBytes), budget_bytes_);
  const bool waits =
      limit < reading.used_bytes &&
      (short_since_ == kNever || (reading.saving && now - short_since_ < kMaxWaitForStoresUs));
  short_since_ = waits ? std::min(short_since_, now) : kNever;
  next_reading_ = now + (waits ? kReadingWhileShortUs : kReadingUs);
  return waits ? reading.used_bytes : limit;
}

}  // namespace kvasir
