#include "io/hub_access.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

TEST(SecondsOfRateLimit, OnlyALimitThatIsUsedUpCounts) {
  EXPECT_EQ(SecondsOfRateLimit(R"("api";r=0;t=200)"), 200u);
  EXPECT_EQ(SecondsOfRateLimit(R"("api"; t=200; r=0)"), 200u);
  EXPECT_EQ(SecondsOfRateLimit(R"("api";r=0;t=20, "pages";r=7;t=90, "files";r=0;t=30)"), 30u);
  for (const char* none : {"", R"("api";r=2990;t=200)", R"("api";r=0)", R"("api";r=0;t=soon)"})
    EXPECT_EQ(SecondsOfRateLimit(none), 0u) << none;
}

TEST(HubAccess, ALimitOfTheAccountIsShownInTheHubsWords) {
  const Status refusal = HubAccess().Refusal(402, "EgressLimitReached", "Egress limit\033reached");
  EXPECT_THAT(std::string(MessageOf(refusal)), testing::EndsWith(": Egress limit reached"));
  EXPECT_THAT(std::string(MessageOf(HubAccess().Refusal(402, "EgressLimitReached", ""))),
              testing::EndsWith(": EgressLimitReached"));
}

}  // namespace
}  // namespace kvasir
