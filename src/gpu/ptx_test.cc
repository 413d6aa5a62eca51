#include "gpu/ptx.h"

#include <gtest/gtest.h>

#include <string>

#include "gpu/emulator/kernel_tables.h"

namespace kvasir::gpu {
namespace {

// The driver gets one kernel at a time, so it would not find a function or a constant of C++.
TEST(GpuPtx, TheTextOfEachKernelIsCompleteByItself) {
  if (!HasPtx()) GTEST_SKIP() << "this build has no PTX";
  for (const emulator::Kernel* kernel : emulator::kKernelTables) {
    for (; kernel->name != nullptr; ++kernel) {
      const std::string ptx = PtxOfKernel(kernel->name);
      EXPECT_TRUE(ptx.ends_with("\n}")) << kernel->name;
      EXPECT_EQ(ptx.find("_Z"), std::string::npos) << kernel->name;
    }
  }
}

}  // namespace
}  // namespace kvasir::gpu
