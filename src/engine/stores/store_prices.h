// StorePrices: predicts how long blocks of a prompt take to compute, and to load from each store.
//
// A store's speed is a moving average of what was measured. A store that a bad measurement rules out
// is not measured again, so that measurement fades each time, until the store gets another try. It also
// gets one after a minute. A single stall between good measurements does not count.
//
// Until the speed of prefill is measured, its estimate must not rule out a store of this machine. Such a
// store has a grace period on top of every deadline, until it has overrun one.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_PRICES_H_
#define KVASIR_ENGINE_STORES_STORE_PRICES_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/step_cost.h"
#include "kv/layout.h"
#include "request/snapshot.h"
#include "store/block_store.h"

namespace kvasir {

// The first block of `group` that a sequence needs in order to continue after `end` blocks, or to
// compute their last token again.
uint32_t FirstBlockFor(const KvLayout& layout, uint32_t group, uint32_t end);

class StorePrices {
 public:
  // If computing takes no longer than this, asking is not worth the wait.
  static constexpr double kWorthAskingUs = 2'000;
  static constexpr TimeUs kGraceUs = 20'000'000;

  // `layout` and `cost` must outlive it.
  StorePrices(std::span<const BlockStore::Kind> kinds, TimeUs extra_wait_us, const KvLayout& layout,
              const StepCost& cost);

  const KvLayout& layout() const { return layout_; }
  size_t store_count() const { return kinds_.size(); }
  BlockStore::Kind kind(size_t store) const { return kinds_[store]; }
  const StoreSpeed& speed(size_t store) const { return speeds_[store]; }

  TimeUs GraceUs(size_t store) const {
    return has_grace_[store] && !cost_.knows_rate() ? kGraceUs : 0;
  }
  void EndGrace(size_t store) { has_grace_[store] = false; }

  // These are for the blocks [begin, end) of a prompt.
  double ComputeUs(uint32_t begin, uint32_t end) const;
  double LoadUs(size_t store, uint32_t begin, uint32_t end) const;
  // How long a store may take for them: the time to compute them, and the extra wait.
  double PatienceUs(uint32_t begin, uint32_t end) const;
  // The same with the store's grace period.
  double PatienceUs(size_t store, uint32_t begin, uint32_t end) const;
  // Whether that is worth a question to any store.
  bool IsWorthAsking(uint32_t begin, uint32_t end) const;

  void Advance(TimeUs now) { now_ = now; }
  bool IsLatencyOld(size_t store) const { return answers_[store].IsOld(now_); }
  bool IsSpeedOld(size_t store) const { return loads_[store].IsOld(now_); }

  void MeasureAnswer(size_t store, TimeUs elapsed_us);
  // REQUIRES: bytes > 0.
  void MeasureLoad(size_t store, uint64_t bytes, TimeUs elapsed_us);
  // A load has brought nothing to measure before its deadline.
  void HalveSpeed(size_t store, TimeUs elapsed_us);
  // The store was ruled out by its latency, or by its speed of loading.
  void FadeLatency(size_t store) { speeds_[store].latency_us *= kFade; }
  void FadeSlowness(size_t store) { speeds_[store].us_per_byte *= kFade; }

 private:
  static constexpr double kFade = 0.9;
  static constexpr TimeUs kOldUs = 60'000'000;

  struct Measurements {
    TimeUs last_at = kNever;     // The time of the last measurement that counted.
    TimeUs stalled_at = kNever;  // The end of the first very slow transfer since then.

    bool IsOld(TimeUs now) const { return now - kOldUs >= last_at; }
    // Notes a very slow transfer, and returns whether to ignore it. It is ignored if it is the
    // first since a measurement that counted, or has begun before that first one ended.
    bool ExcuseStall(TimeUs elapsed_us, TimeUs now);
    void Add(double value, TimeUs elapsed_us, TimeUs now, double* average);
  };

  const std::vector<BlockStore::Kind> kinds_;
  const double extra_wait_us_;
  const KvLayout& layout_;
  const StepCost& cost_;
  std::vector<StoreSpeed> speeds_;
  std::vector<Measurements> answers_;
  std::vector<Measurements> loads_;
  std::vector<bool> has_grace_;
  TimeUs now_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_PRICES_H_
