// Products on the GPU against the CPU's, bit by bit, for every weight format.
#include <gtest/gtest.h>

#include "gpu/device_for_test.h"
#include "gpu/products_for_test.h"

namespace kvasir::gpu {
namespace {

TEST(GpuMatMul, GivesTheCpusBitsInEveryFormat) { CompareAllProducts(*DeviceForTest()); }

}  // namespace
}  // namespace kvasir::gpu
