// What a user reads when a device cannot be used.
#include "gpu/device.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

#include "gpu/driver.h"
#include "gpu/row_params.h"

namespace kvasir::gpu {
namespace {

using ::testing::AllOf;
using ::testing::HasSubstr;
using ::testing::Not;

std::string ErrorOf(const Driver& driver) {
  const StatusOr<std::unique_ptr<Device>> device = Device::Open(driver);
  if (!device.ok()) return std::string(MessageOf(device.status()));
  (*device)->Require<NormalizeParams>("normalize");
  return std::string(MessageOf((*device)->CompileKernels()));
}

template <int kError>
Driver WithCompilerError() {
  Driver driver = SimulatedDriver();
  driver.cuModuleLoadDataEx = [](auto...) { return kError; };
  return driver;
}

TEST(GpuDevice, AnOldCardPointsToTheOthers) {
  Driver driver = SimulatedDriver();
  driver.cuDeviceGetAttribute = [](int* value, int attribute, int) {
    *value = attribute == kMajorCapability ? 7 : 5;
    return 0;
  };
  EXPECT_THAT(ErrorOf(driver),
              AllOf(HasSubstr("capability 7.5"), HasSubstr("CUDA_VISIBLE_DEVICES")));
}

TEST(GpuDevice, TheAdviceSuitsTheCompilersError) {
  EXPECT_THAT(ErrorOf(WithCompilerError<kOutOfMemory>()),
              AllOf(HasSubstr("normalize"), HasSubstr("fill its memory"), Not(HasSubstr("newer"))));
  EXPECT_THAT(ErrorOf(WithCompilerError<kNoCompiler>()), HasSubstr("libnvidia-ptxjitcompiler"));
  EXPECT_THAT(ErrorOf(WithCompilerError<kUnsupportedPtxVersion>()),
              HasSubstr("newer NVIDIA driver"));
  EXPECT_EQ(ErrorOf(SimulatedDriver()), "");
}

}  // namespace
}  // namespace kvasir::gpu
