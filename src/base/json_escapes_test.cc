#include "base/json_escapes.h"

#include <gtest/gtest.h>

#include <string>

namespace kvasir {
namespace {

std::string RepairedJson(std::string_view json) {
  std::string storage;
  return std::string(RepairSurrogates(json, &storage));
}

TEST(RepairSurrogates, EachLoneHalfBecomesTheReplacementCharacter) {
  EXPECT_EQ(RepairedJson(R"("a\ud83d")"), R"("a\ufffd")");
  EXPECT_EQ(RepairedJson(R"({"\uDE00":"\uD83Dx\udbff\n"})"), R"({"\ufffd":"\ufffdx\ufffd\n"})");
  EXPECT_EQ(RepairedJson(R"("\ude00\ud83d")"), R"("\ufffd\ufffd")");
  EXPECT_EQ(RepairedJson(R"("\ud83d\ud83d\ude00\ude00")"), R"("\ufffd\ud83d\ude00\ufffd")");
  EXPECT_EQ(RepairedJson(R"("\ud83d\u0041\\\ud83d")"), R"("\ufffd\u0041\\\ufffd")");
}

TEST(RepairSurrogates, AllOtherTextStays) {
  for (const char* json : {R"("\ud83d\uDE00")", R"("\\ud83d")", R"("\ud7ff\ue000")", R"("\ud83")",
                           R"("\ud83)", R"("\u-d83d")", "\\", ""}) {
    EXPECT_EQ(RepairedJson(json), json);
  }
}

}  // namespace
}  // namespace kvasir
