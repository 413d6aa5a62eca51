// The device that tests use: simulated, or the real one if KVASIR_GPU=1 is set.
#ifndef KVASIR_GPU_DEVICE_FOR_TEST_H_
#define KVASIR_GPU_DEVICE_FOR_TEST_H_

#include <cstdlib>
#include <memory>
#include <string_view>

#include "gpu/device.h"
#include "gpu/driver.h"

namespace kvasir::gpu {

inline const Driver& DriverForTest() {
  const char* const wanted = std::getenv("KVASIR_GPU");
  const bool real = wanted != nullptr && std::string_view(wanted) == "1";
  return real ? *LoadDriver().value() : SimulatedDriver();
}

inline std::unique_ptr<Device> DeviceForTest() { return Device::Open(DriverForTest()).value(); }

// The same device, posing as a card of compute capability 8.6 with 99 KB of shared memory.
inline std::unique_ptr<Device> SmallDeviceForTest() {
  static const Driver driver = [] {
    Driver small = DriverForTest();
    small.cuDeviceGetAttribute = [](int* value, int attribute, int device) {
      const int error = DriverForTest().cuDeviceGetAttribute(value, attribute, device);
      if (attribute == kMajorCapability) *value = 8;
      if (attribute == kMinorCapability) *value = 6;
      if (attribute == kMaxSharedBytes) *value = 99 << 10;
      return error;
    };
    return small;
  }();
  return Device::Open(driver).value();
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_DEVICE_FOR_TEST_H_
