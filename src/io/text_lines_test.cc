#include "io/text_lines.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace kvasir {
namespace {

TEST(TextLines, LinesLoseVisibleAndInvisibleBlanks) {
  EXPECT_THAT(TrimmedLines(" \u00A0a b\u200B\t\n\n\u00E0"),
              testing::ElementsAre("a b", "", "\u00E0"));
}

}  // namespace
}  // namespace kvasir
