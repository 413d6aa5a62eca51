#include "model/gpu/support.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace kvasir {
namespace {

TEST(GpuSupport, AKindThatTheGpuLacksIsRefusedByName) {
  const Status status = CheckGpuSupport("key index", {});
  EXPECT_EQ(status.code(), StatusCode::kUnimplemented);
  EXPECT_EQ(MessageOf(status),
            "a GPU cannot compute parts of the kind 'key index'; use --device cpu");
}

TEST(GpuSupport, ASettingThatTheGpuLacksIsRefusedByName) {
  for (const Part& part : {Part{"norm", Attention{}}, Part{"norm", FeedForward{}}}) {
    std::vector<ModelSetting> settings = part.Settings();
    EXPECT_TRUE(CheckGpuSupport(part.kind(), settings).ok());
    settings.push_back({"token_taps", true});
    EXPECT_THAT(std::string(MessageOf(CheckGpuSupport(part.kind(), settings))),
                testing::HasSubstr(std::string(part.kind()) + " with the setting 'token_taps'"));
  }
}

}  // namespace
}  // namespace kvasir
