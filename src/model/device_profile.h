// DeviceProfile: how fast a device is, and the limits of a server that follow from that.
//
// The numbers are rough. They only set defaults and first guesses; the engine then measures its steps.
#ifndef KVASIR_MODEL_DEVICE_PROFILE_H_
#define KVASIR_MODEL_DEVICE_PROFILE_H_

#include <algorithm>
#include <bit>
#include <cstdint>

#include "base/clock.h"

namespace kvasir {

// By default, that of a few cores of a CPU.
struct DeviceProfile {
  double bytes_per_us = 6'250;  // Of its memory.
  double macs_per_us = 50'000;  // In int8 matrix multiplications.
  double launch_us = 0;         // What a step takes even if its model is tiny.
  double usual_bytes = 80e6;    // What a step reads at least, in a model that suits the device.
  bool copies_aside = false;    // KV is copied in and out while steps run.

  // Reading a weight takes as long as so many multiply-accumulates. So up to about as many rows, a step
  // costs little more than one of a single row.
  double macs_per_read() const { return macs_per_us / bytes_per_us; }

  uint32_t max_batch() const {
    return std::clamp(std::bit_ceil(static_cast<uint32_t>(macs_per_read())), 32U, 256U);
  }
  uint32_t max_queue() const { return std::max(8 * max_batch(), 512U); }
  uint32_t max_connections() const { return 2 * max_queue(); }
  // Of a step, beside a limit of `batch` sequences.
  uint32_t MaxRows(uint32_t batch) const { return std::max({8 * max_batch(), 512U, batch}); }
  // Even a full batch has room for some draft tokens.
  uint32_t MaxLogitsRows(uint32_t batch) const { return std::max(batch + max_batch(), 64U); }
  // With more streams, the model's rows are no longer cheap enough for a draft model's guesses.
  uint32_t draft_windows() const { return std::max(max_batch() / 8, 8U); }

  // The longest step of work that nobody waits for, and of one that is paced.
  TimeUs background_step_us() const {
    const double step_us = launch_us + usual_bytes / bytes_per_us;
    return std::clamp(static_cast<TimeUs>(4 * step_us), TimeUs{10'000}, TimeUs{50'000});
  }
  TimeUs paced_step_us() const { return std::min(3 * background_step_us(), TimeUs{80'000}); }
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DEVICE_PROFILE_H_
