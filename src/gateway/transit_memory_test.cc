#include "gateway/transit_memory.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

constexpr size_t kMiB = size_t{1} << 20;

TEST(TransitMemory, SmallBlocksFindRoomWhenLargeOnesFillIt) {
  const std::shared_ptr<TransitMemory> memory = *TransitMemory::Create(4 * kMiB);
  const std::optional<BlockBuffer> all = memory->Take(4 * kMiB, 0);
  ASSERT_TRUE(all.has_value());
  EXPECT_FALSE(memory->Take(kMiB, 0).has_value());
  EXPECT_TRUE(memory->Take(8192, 0).has_value());
  EXPECT_EQ(memory->refusal_count(), 1U);
}

TEST(TransitMemory, TheSmallestWaitingRequestIsServedFirst) {
  const std::shared_ptr<TransitMemory> memory = *TransitMemory::Create(4 * kMiB);
  std::optional<BlockBuffer> all = memory->Take(4 * kMiB, 0);
  EXPECT_FALSE(memory->Take(kMiB, 0).has_value());
  all.reset();
  EXPECT_FALSE(memory->Take(4 * kMiB, 1).has_value());
  EXPECT_TRUE(memory->Take(kMiB, 2).has_value());
  EXPECT_TRUE(memory->Take(4 * kMiB, 3).has_value());
}

TEST(TransitMemory, ARequestThatIsNotRepeatedStopsWaiting) {
  const std::shared_ptr<TransitMemory> memory = *TransitMemory::Create(4 * kMiB);
  std::optional<BlockBuffer> all = memory->Take(4 * kMiB, 0);
  EXPECT_FALSE(memory->Take(kMiB, 0).has_value());
  all.reset();
  EXPECT_TRUE(memory->Take(4 * kMiB, 1'000'000).has_value());
}

}  // namespace
}  // namespace kvasir
