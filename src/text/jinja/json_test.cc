#include "text/jinja/json.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>

namespace kvasir::jinja {
namespace {

using testing::HasSubstr;
using testing::StartsWith;

// The value as Python prints it, or what is wrong with the text.
std::string Read(const std::string& json) {
  const StatusOr<Value> value = ParseJson(json);
  return value.ok() ? ToText(*value).bytes() : std::string(MessageOf(value.status()));
}

// An object of `count` members k0, k1, ...
std::string ObjectOf(size_t count) {
  std::string text = "{";
  for (size_t i = 0; i < count; ++i) text += fmt::format("{}\"k{}\": 1", i == 0 ? "" : ",", i);
  return text + "}";
}

TEST(ParseJson, KeepsOrderAndDigits) {
  EXPECT_EQ(
      Read(R"({"b": [1, -2.5, 1e3, true, null], "a": "x", "b": 123456789012345678901234567890})"),
      "{'b': 123456789012345678901234567890, 'a': 'x'}");
  EXPECT_EQ(Read("[18446744073709551615, -9223372036854775808, 0.1]"),
            "[18446744073709551615, -9223372036854775808, 0.1]");
}

TEST(ParseJson, TellsWhatIsWrongWithoutQuotingIt) {
  EXPECT_THAT(Read("[{]"), StartsWith("is not valid JSON: parse error at line 1, column 3: "));
  EXPECT_EQ(Read(""), "is empty");
  EXPECT_EQ(Read(" \n"), "is empty");
  EXPECT_THAT(Read("[\"\xff\"]"), HasSubstr("UTF-8"));
  for (const char* json :
       {R"({"a": "secret" x})", R"(["secret \x"])", "[1e4321]", R"({"x": 1, 4321: 1})"}) {
    EXPECT_THAT(Read(json), Not(testing::AnyOf(HasSubstr("secret"), HasSubstr("4321")))) << json;
  }
}

TEST(ParseJson, DepthIsThatOutsideOfStrings) {
  const auto nested = [](int depth) {
    const auto count = static_cast<size_t>(depth);
    return std::string(count, '[') + R"("[[[[{{\"[[")" + std::string(count, ']');
  };
  EXPECT_TRUE(ParseJson(nested(kMaxJsonDepth)).ok());
  EXPECT_EQ(Read(nested(kMaxJsonDepth + 1)), "is nested deeper than 64 levels");
  EXPECT_TRUE(ParseJson("[" + nested(60) + "," + nested(60) + "]").ok());
}

// Keys that share a hash bucket are compared with each other: 150,000 of them would take minutes.
TEST(ParseJson, ObjectsWithTooManyMembersAreRefused) {
  const std::string too_many =
      "has objects with too many members; the limit is 10,000 in one, less in several";
  EXPECT_TRUE(ParseJson(ObjectOf(8'000)).ok());
  EXPECT_EQ(Read(ObjectOf(15'000)), too_many);
  std::string many = "[" + ObjectOf(2'000);
  for (int i = 0; i < 40; ++i) many += "," + ObjectOf(2'000);
  EXPECT_EQ(Read(many + "]"), too_many);
  std::string messages = "[" + ObjectOf(3);
  for (int i = 0; i < 100'000; ++i) messages += "," + ObjectOf(3);
  EXPECT_TRUE(ParseJson(messages + "]").ok());
}

TEST(ParseJson, SizeIsBoundedBeforeAnythingIsBuilt) {
  const std::string blanks(kMaxJsonBytes - 2, ' ');
  EXPECT_EQ(Read("[" + blanks + "]"), "[]");
  EXPECT_EQ(Read("[ " + blanks + "]"), "has 67108865 bytes of JSON; at most 64 MiB are supported");
  std::string many = "[";
  for (int i = 0; i < 500'000; ++i) many += R"({"role":"user"},)";
  EXPECT_EQ(Read(many + "{}]"), "has more than 1000000 strings, arrays and objects");
  EXPECT_TRUE(ParseJson("[1, null, {}]", 4).ok());
  EXPECT_EQ(MessageOf(ParseJson("[1, null, {}]", 3).status()), "has more than 3 values");
}

}  // namespace
}  // namespace kvasir::jinja
