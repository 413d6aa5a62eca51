#include "model/layers/statements.h"

#include <gtest/gtest.h>

#include <vector>

namespace kvasir {
namespace {

// As C's "%a" prints them, and as the names of stored blocks have them.
TEST(ModelSettingTest, NumbersHaveTheSameTextWithEveryLibrary) {
  EXPECT_EQ((ModelSetting{"cap", 0.0}.ExactText()), "0x0p+0");
  EXPECT_EQ((ModelSetting{"base", 1e7}.ExactText()), "0x1.312dp+23");
  EXPECT_EQ((ModelSetting{"scale", -0.1}.ExactText()), "-0x1.999999999999ap-4");
  EXPECT_EQ((ModelSetting{"divisors", std::vector<float>{0, 1.5F, 1e-5F}}.ExactText()),
            " 0x0p+0 0x1.8p+0 0x1.4f8b58p-17");
}

}  // namespace
}  // namespace kvasir
