#include "hub/config.h"

#include <gtest/gtest.h>

#include <limits>
#include <string>
#include <utility>

#include "hub/tensors_for_test.h"

namespace kvasir {
namespace {

TEST(HubConfig, ReadsWhatPythonWrites) {
  const HubConfig config =
      HubConfig::Parse("c", R"({"old": 4096.0, "new": null, "one": 7, "text": "NaN",
      "limits": [0, Infinity, {"__float__": "-Infinity"}], "inner": {"on": true}})")
          .value();
  constexpr double kInfinity = std::numeric_limits<double>::infinity();
  EXPECT_EQ(config.Size("new|old"), 4096u);
  EXPECT_EQ(config.Count("new", 3), 3u);
  EXPECT_EQ(config.Counts("one"), std::vector<int32_t>{7});
  EXPECT_EQ(config.Text("text"), "NaN");
  EXPECT_EQ(config.Numbers("limits"), (std::vector<double>{0, kInfinity, -kInfinity}));
  EXPECT_TRUE(config.Child("inner").Flag("on", false));
  EXPECT_TRUE(config.status().ok());
}

TEST(HubConfig, ADefaultDoesNotReplaceAnExplicitNull) {
  const HubConfig own = HubConfig::Parse("c", R"({"a": 1, "b": null})").value();
  const HubConfig other = HubConfig::Parse("d", R"({"a": 2, "b": 2, "c": 2, "d": 2})").value();
  const HubConfig merged = own.WithDefaults(other, {"a", "b", "c"});
  EXPECT_EQ(DumpSortedJson(merged.json()), R"({"a":1,"b":null,"c":2})");
}

TEST(HubConfig, KeepsTheFirstErrorWithTheWholePathOfItsKey) {
  const std::pair<const char*, const char*> cases[] = {
      {"null", " is missing"},
      {"0", ": '0' must be at least 1"},
      {"-1", ": '-1' is not a whole number"},
      {"1.5", ": '1.5' is not a whole"},
      {"2147483648", ": '2147483648' is not a whole"},
      {R"("3")", ": '3' is not a whole"},
      {"[1]", ": '[1]' is not a whole"}};
  for (const auto& [value, part] : cases) {
    const HubConfig config =
        HubConfig::Parse("c", fmt::format(R"({{"a": {{"b": {}}}}})", value)).value();
    EXPECT_EQ(config.Child("a").Size("b"), 1u);
    config.Refuse("a");
    EXPECT_TRUE(Says(config.status(), std::string("c: key 'a.b'") + part));
  }
}

TEST(HubConfig, ASyntaxErrorHasItsLineAndColumn) {
  const std::pair<std::string, const char*> cases[] = {
      {"{\r\n  \"a\": 1,\r\n}", "c: line 3, column 1: JSON allows no comma before '}'"},
      {"{\"a\": [1, ]}", "line 1, column 11: JSON allows no comma before ']'"},
      {"{\n\"\xC3\xA4\": [Infinity, NaN], x}", "line 2, column 23: is not valid JSON near"},
      {"{\"a\": True}", "line 1, column 7: is not valid JSON near '{\"a\": True}'"},
      {"{\"a\": 1e999}", "line 1, column 11"},
      {"{}\n{}", "line 2, column 1"},
      {"<html>", "line 1, column 1"},
      {"{\n\"a\": \"b", "line 2, column 8: the JSON ends too early"},
      {"", "line 1, column 1: the JSON ends too early"},
      {"{" + std::string(1 << 20, '\n') + "?", "line 1048577, column 1"},
      {"[1]", "is not a JSON object"},
      {std::string(100, '['), "nested deeper than 64"},
      {"version https://git-lfs.github.com/spec/v1", "git lfs pull"}};
  for (const auto& [text, part] : cases)
    EXPECT_TRUE(Says(HubConfig::Parse("c", text).status(), part));
}

}  // namespace
}  // namespace kvasir
