// Card: what the driver tells about the GPU that Kvasir would use. Asking takes none of its memory,
// because it opens no context.
#ifndef KVASIR_GPU_CARD_H_
#define KVASIR_GPU_CARD_H_

#include <cstdint>
#include <string>

#include "base/status.h"

namespace kvasir::gpu {

struct Driver;

enum class DeviceKind : uint8_t { kGpu, kSimulated };

// kUnavailable with the reason and the remedy if there is no driver, or no GPU code in this build.
StatusOr<const Driver*> DriverOf(DeviceKind kind);

struct Card {
  // kUnavailable with the reason and the remedy if there is no GPU that can run the kernels.
  static StatusOr<Card> Find(const Driver& driver);

  int handle = 0;
  std::string name;
  bool is_integrated = false;  // Its memory is the machine's.
  uint32_t multiprocessor_count = 0;
  uint32_t max_shared_bytes = 0;  // For one block.
  // Its peaks: reading memory, and int8 multiply-accumulates on the tensor cores.
  double bytes_per_us = 0, macs_per_us = 0;
};

// For messages.
std::string ErrorText(const Driver& driver, int error);
Status Unusable(const Driver& driver, const Card& card, int error);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_CARD_H_
