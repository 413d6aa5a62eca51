#include "wire/body_fields.h"

#include <gtest/gtest.h>

#include <nlohmann/json.hpp>
#include <optional>
#include <string>

#include "base/json.h"
#include "base/rng.h"

namespace kvasir {
namespace {

// The judge is a complete JSON parser. Bodies are random edits of one with all kinds of traps.
TEST(ClientMark, ABodyMeansTheSameAsBeforeExceptForItsSalt) {
  const std::string original = R"({"model":"a","x":[{"cache_salt":"}"},1e3],"cache_salt":"s\"\\", )"
                               R"("mo\u0064el" : "b","y":null,"cache\u005fsalt":"t"})";
  const std::string alphabet = "{}[]\",:\\ \nab1";
  Rng rng(1);
  int valid = 0;
  for (int round = 0; round < 20'000; ++round) {
    std::string body = original;
    for (uint64_t edits = rng.Below(3); edits > 0 && !body.empty(); --edits) {
      const size_t at = rng.Below(body.size());
      if (rng.Below(2) == 0) {
        body.erase(at, rng.Below(30));
      } else {
        body.insert(at, 1, alphabet[rng.Below(alphabet.size())]);
      }
    }
    const std::optional<BodyFields> fields = ReadBodyFields(body);
    SortedJson expected = ReadSortedJson(body);
    if (!expected.is_object()) continue;
    ++valid;
    ASSERT_TRUE(fields.has_value()) << body;
    const SortedJson model = expected.value("model", SortedJson());
    ASSERT_EQ(fields->model, model.is_string() ? model.get<std::string>() : "") << body;
    const SortedJson salt = expected.value("cache_salt", SortedJson());
    ASSERT_EQ(fields->cache_salt, salt.is_string() ? std::optional(salt.get<std::string>())
                                  : salt.is_null() ? std::optional(std::string())
                                                   : std::nullopt)
        << body;
    expected["cache_salt"] = "mark";
    ASSERT_TRUE(ReadSortedJson(WithMark(body, *fields, "mark")) == expected) << body;
  }
  EXPECT_GT(valid, 5000);
}

TEST(ClientMark, BodiesThatOnlySomeEnginesAcceptAreRead) {
  const std::string deep = std::string(100'000, '[') + std::string(100'000, ']');
  for (const std::string& value : {deep, std::string("NaN"), std::string(R"("\ud83d")")}) {
    const std::string body = "\xef\xbb\xbf {\"prompt\": " + value + R"(, "model": "m"})";
    const std::optional<BodyFields> fields = ReadBodyFields(body);
    ASSERT_TRUE(fields.has_value());
    EXPECT_EQ(fields->model, "m");
  }
  EXPECT_EQ(WithMark("{ }", *ReadBodyFields("{ }"), "m"), R"({"cache_salt":"m" })");
  for (const char* body : {"", "[]", "{", "{\"a\"", "{\"a\":}", "{\"a\":\"b", "{\"a\":\"\\"}) {
    EXPECT_FALSE(ReadBodyFields(body).has_value()) << body;
  }
}

}  // namespace
}  // namespace kvasir
