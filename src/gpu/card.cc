#include "gpu/card.h"

#include <algorithm>

#include "base/start_thread.h"
#include "gpu/driver.h"
#include "gpu/ptx.h"

namespace kvasir::gpu {
namespace {

constexpr const char* kChooseAnother =
    "choose another GPU with CUDA_VISIBLE_DEVICES, or use --device cpu";

// For one multiprocessor in a cycle. Cards for data centres have the minor number 0.
uint32_t TensorMacs(uint32_t major, uint32_t minor) {
  if (minor != 0 || major >= 12) return 1024;
  return major == 8 ? 2048 : 4096;
}

}  // namespace

StatusOr<const Driver*> DriverOf(DeviceKind kind) {
#ifdef KVASIR_WITHOUT_GPU
  return MakeStatus(
      StatusCode::kUnavailable,
      "this kvasir was built without the GPU's code; run `./dev build release kvasir`, or use "
      "--device cpu");
#else
  if (kind == DeviceKind::kSimulated || TestCardFile() != nullptr) return &SimulatedDriver();
  if (HasPtx()) return LoadDriver();
  return MakeStatus(StatusCode::kUnavailable,
                    "this kvasir was built without GPU kernels, because clang was missing; "
                    "install clang and build again, or use --device cpu");
#endif
}

std::string ErrorText(const Driver& driver, int error) {
  const char* text = nullptr;
  if (driver.cuGetErrorString(error, &text) != 0 || text == nullptr) text = "unknown error";
  return fmt::format("{} (error {})", text, error);
}

Status Unusable(const Driver& driver, const Card& card, int error) {
  return MakeStatus(StatusCode::kUnavailable, "{} cannot be used: {}; {}", card.name,
                    ErrorText(driver, error), kChooseAnother);
}

StatusOr<Card> Card::Find(const Driver& driver) {
  const NoSignals no_signals;  // The driver starts threads.
  int count = 0;
  int error = driver.cuInit(0);
  if (error == 0) error = driver.cuDeviceGetCount(&count);
  if (error != 0 || count == 0) {
    return MakeStatus(StatusCode::kUnavailable,
                      "the NVIDIA driver finds no GPU ({}); check `nvidia-smi` and "
                      "CUDA_VISIBLE_DEVICES, or use --device cpu",
                      error == 0 ? "there is none" : ErrorText(driver, error));
  }
  // After the first error, no further call is made.
  const auto call = [&](auto function, auto... arguments) {
    if (error == 0) error = function(arguments...);
  };
  Card card;
  char name[256] = "the first GPU";
  call(driver.cuDeviceGet, &card.handle, 0);
  call(driver.cuDeviceGetName, name, int{sizeof(name)}, card.handle);
  const auto attribute = [&](int which) {
    int value = 0;
    call(driver.cuDeviceGetAttribute, &value, which, card.handle);
    return static_cast<uint32_t>(value);
  };
  const uint32_t major = attribute(kMajorCapability), minor = attribute(kMinorCapability);
  card.name = name;
  card.is_integrated = attribute(kIntegrated) != 0;
  card.multiprocessor_count = attribute(kMultiprocessorCount);
  card.max_shared_bytes = attribute(kMaxSharedBytes);
  // Some integrated GPUs state no clock of their memory.
  const double bus_bytes = attribute(kMemoryBusBits) / 8.0;
  card.bytes_per_us = std::max(2 * bus_bytes * attribute(kMemoryKilohertz) / 1000, 50'000.0);
  card.macs_per_us =
      attribute(kKilohertz) / 1000.0 * card.multiprocessor_count * TensorMacs(major, minor);
  if (error != 0) return Unusable(driver, card, error);
  if (major >= 8) return card;
  return MakeStatus(StatusCode::kUnavailable,
                    "{} has compute capability {}.{}, and 8.0 (Ampere) or newer is needed; {}",
                    card.name, major, minor, kChooseAnother);
}

}  // namespace kvasir::gpu
