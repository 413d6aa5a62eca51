#include "base/strings.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace kvasir {
namespace {

using ::testing::ElementsAre;

TEST(Strings, AListKeepsItsEmptyPartsAndWordsDoNot) {
  EXPECT_THAT(SplitList("a,,b,"), ElementsAre("a", "", "b", ""));
  EXPECT_THAT(SplitList({}), ElementsAre(""));
  EXPECT_THAT(SplitWords(" a\t b ", " \t"), ElementsAre("a", "b"));
  EXPECT_THAT(SplitWords({}, " "), ElementsAre());
}

TEST(Strings, OneHighByteAtAnyPlaceIsNotAscii) {
  EXPECT_TRUE(IsAscii(std::string(19, '\x7f')));
  for (size_t at = 0; at < 19; ++at)
    EXPECT_FALSE(IsAscii(std::string(19, 'a').replace(at, 1, "\x80"))) << at;
}

TEST(Strings, OnlyWholePercentCodesAreDecoded) {
  EXPECT_EQ(PercentDecoded("a%2fb%2540+%00"), std::string("a/b%40+\0", 8));
  EXPECT_FALSE(HasMalformedPercentCode("a%2fb%25"));
  for (const char* text : {"%", "a%4", "%4g", "%-1", "%+1", "% 1"}) {
    EXPECT_EQ(PercentDecoded(text), text);
    EXPECT_TRUE(HasMalformedPercentCode(text)) << text;
  }
}

TEST(Strings, TrimmingRemovesOnlyTheWhiteSpaceOfJson) {
  EXPECT_EQ(Trim(" \t\r\n\fa b\v\n"), "\fa b\v");
  EXPECT_EQ(Trim(" \n"), "");
}

}  // namespace
}  // namespace kvasir
