// The profile of a GPU, which follows from its driver's numbers.
#ifndef KVASIR_MODEL_GPU_PROFILE_H_
#define KVASIR_MODEL_GPU_PROFILE_H_

#include "gpu/card.h"
#include "model/device_profile.h"

namespace kvasir {

// A step launches some hundred kernels.
inline DeviceProfile ProfileOf(const gpu::Card& card) {
  return {card.bytes_per_us, card.macs_per_us, /*launch_us=*/1'000, /*usual_bytes=*/8e9,
          /*copies_aside=*/true};
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_PROFILE_H_
