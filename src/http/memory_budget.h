// MemoryBudget: the memory that all connections of a server may hold together, for requests that
// arrive, wait or run, and for replies that their clients have not read yet.
//
// Each connection has a Share. Three rules keep one kind of client from starving the others:
//   - No share has more than half of the budget.
//   - A share grows by at most half of what is free. So large requests always leave room for
//     smaller ones, as in the shared buffers of a network switch.
//   - If that is not enough, the shares of clients that lag are taken away, the largest first.
// Invariant: used_bytes() is the sum of all shares, and at most the budget.
// Thread:    any. A Share is changed by one thread at a time.
// Source:    Choudhury, Hahne 1998, "Dynamic queue length thresholds for shared-memory packet
//            switches".
#ifndef KVASIR_HTTP_MEMORY_BUDGET_H_
#define KVASIR_HTTP_MEMORY_BUDGET_H_

#include <atomic>
#include <cstddef>
#include <functional>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"

namespace kvasir {

class MemoryBudget {
 public:
  class Share {
   public:
    explicit Share(MemoryBudget* budget) : budget_(budget) {}
    ~Share() { budget_->Resize(this, 0, 0); }
    Share(const Share&) = delete;
    Share& operator=(const Share&) = delete;

    // Changes the share to `bytes`. Returns false, and changes nothing, if the rules do not let it
    // grow so much. Takes no lock if the size stays the same.
    bool Resize(size_t bytes, TimeUs now) {
      return bytes == bytes_.load() || budget_->Resize(this, bytes, now);
    }

    // From `time` on the client lags, and the share may be taken away. kNever: the connection does
    // not wait for its client.
    void set_lags_at(TimeUs time) { lags_at_.store(time); }
    TimeUs lags_at() const { return lags_at_.load(); }

    // `evict` is called on the thread of another share after this one was set to 0. It must cause
    // the memory to be freed, or the share to be resized. REQUIRES: the share has never grown.
    void OnEvicted(std::function<void()> evict) { evict_ = std::move(evict); }

   private:
    friend class MemoryBudget;
    MemoryBudget* const budget_;
    std::atomic<size_t> bytes_{0};  // Changed under the budget's mutex.
    std::atomic<TimeUs> lags_at_{kNever};
    std::function<void()> evict_;
  };

  explicit MemoryBudget(size_t bytes) : bytes_(bytes) {}

  // Any thread. A smaller size changes nothing.
  void GrowTo(size_t bytes) KV_EXCLUDES(mutex_);

  size_t bytes() const { return bytes_; }
  size_t max_share_bytes() const { return bytes_ / 2; }
  size_t used_bytes() const KV_EXCLUDES(mutex_);

 private:
  bool Resize(Share* share, size_t bytes, TimeUs now) KV_EXCLUDES(mutex_);
  // The lagging shares that must go so that `wanted` bytes are free. Empty if all are not enough.
  std::vector<Share*> Victims(const Share* asker, size_t wanted, TimeUs now) const
      KV_REQUIRES(mutex_);
  void Set(Share* share, size_t bytes) KV_REQUIRES(mutex_);

  std::atomic<size_t> bytes_;  // Changed under the mutex.
  mutable Mutex mutex_;
  size_t used_bytes_ KV_GUARDED_BY(mutex_) = 0;
  std::vector<Share*> shares_ KV_GUARDED_BY(mutex_);  // Those that are not 0, oldest first.
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_MEMORY_BUDGET_H_
