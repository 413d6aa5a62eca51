// Large schemas and grammars: their work is counted in steps, grows linearly and has a limit.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "text/grammar/grammar.h"
#include "text/jinja/json.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// `count` copies of `item` with `separator` between them. In copy i, each @ is i.
std::string Numbered(std::string_view item, int count, std::string_view separator = ",") {
  std::string text;
  for (int i = 0; i < count; ++i) {
    if (i > 0) text += separator;
    for (const char c : item) text += c == '@' ? std::to_string(i) : std::string(1, c);
  }
  return text;
}

// A schema of any size: `before`, numbered items, `after`.
struct Growing {
  std::string before, item, after;

  StatusOr<Grammar::Shared> Compile(int count, const StopCheck& stop = {}) const {
    return Grammar::FromSchema(jinja::ParseJson(before + Numbered(item, count) + after).value(),
                               stop);
  }
};

bool IsAllowed(const Grammar::Shared& grammar, std::string_view text) {
  GrammarMatcher matcher(grammar, nullptr);
  return matcher.Accept(text) == text.size() && matcher.can_end();
}

std::string RefusalIn(const StatusOr<Grammar::Shared>& grammar) {
  return std::string(MessageOf(grammar.status()));
}

TEST(GrammarLimits, WorkGrowsLinearly) {
  const std::string row =
      R"({"properties": {)" + Numbered(R"("f@": {"type": "string"})", 50) + "}}";
  const Growing schemas[] = {
      {R"({"oneOf": [)", R"({"const": "c@", "title": "t"})", "]}"},
      {R"({"oneOf": [{"type": "null"}, )", R"({"enum": ["a@", @]})", "]}"},
      {R"({"type": "object", "oneOf": [)",
       R"({"properties": {"v": {"const": 1}, "kind": {"const": "k@"}}, "required": ["v", "kind"]})",
       "]}"},
      {R"({"oneOf": [)",
       R"({"const": "c@"}, {"type": "object", "properties": {"p@": {}}, "required": ["p@"]})",
       "]}"},
      {R"({"anyOf": [)", R"({"const": @})", "]}"},
      {R"({"allOf": [)", R"({"properties": {"p@": {"type": "null"}}, "required": ["p@"]})", "]}"},
      {R"({"required": [)", R"("p@")", "]}"},
      {R"({"properties": {)", R"("p@": {"type": "number"})", "}}"},
      {R"({"$defs": {"row": )" + row + R"(}, "properties": {)",
       R"("p@": {"$ref": "#/$defs/row", "title": "t"})", "}}"},
      {R"({"properties": {)", R"("p@": {"format": "uuid", "pattern": "^a"})", "}}"}};
  for (const Growing& schema : schemas) {
    const StatusOr<Grammar::Shared> small = schema.Compile(100), large = schema.Compile(1000);
    ASSERT_TRUE(small.ok() && large.ok()) << schema.item << ": " << large.status();
    EXPECT_LE((*large)->step_count(), 12 * (*small)->step_count()) << schema.item;
  }
}

TEST(GrammarLimits, OneOfFindsTheOneOverlapAmongManyBranches) {
  const std::string tagged =
      R"({"type": "object", "properties": {"k": {"const": @}}, "required": ["k"]})";
  const std::string own = R"({"type": "object", "properties": {"p@": {}}, "required": ["p@"]})";
  const Growing schemas[] = {
      {R"({"oneOf": [)", R"({"const": @})", R"(, {"enum": ["a", 7.0]}]})"},
      {R"({"oneOf": [)", tagged,
       R"(, {"type": "object", "properties": {"k": {"enum": [7, -1]}}, "required": ["k"]}]})"},
      {R"({"oneOf": [)", own,
       R"(, {"type": "object", "properties": {"p7": {}, "q": {}}, "required": ["q"]}]})"}};
  const std::string_view in_one[] = {"8", R"({"k":-1})", R"({"q":1})"};
  const std::string_view in_two[] = {"7", R"({"k":7})", R"({"p7":1,"q":1})"};
  for (size_t i = 0; i < std::size(schemas); ++i) {
    const Grammar::Shared grammar = schemas[i].Compile(300).value();
    EXPECT_TRUE(IsAllowed(grammar, in_one[i])) << in_one[i];
    EXPECT_FALSE(IsAllowed(grammar, in_two[i])) << in_two[i];
  }
}

TEST(GrammarLimits, ThousandsOfAlternativesCanAllBeFollowed) {
  constexpr int kCount = 5000;
  const std::pair<StatusOr<Grammar::Shared>, std::string_view> cases[] = {
      {Growing{R"({"enum": [)", R"("value @")", "]}"}.Compile(kCount), R"("value @")"},
      {Growing{R"({"items": {"enum": [)", R"("東京@")", "]}}"}.Compile(kCount),
       R"(["東京@", "\u6771京@"])"},
      {Growing{R"({"oneOf": [)", R"({"const": @})", "]}"}.Compile(kCount), "@"},
      {Growing{R"({"anyOf": [)", R"({"properties": {"k": {"const": @}}, "required": ["k"]})", "]}"}
           .Compile(kCount),
       R"({ "k": @})"},
      {Grammar::FromRegex(Numbered("w@", kCount, "|")), "w@"},
      {Grammar::FromGbnf("root ::= " + Numbered("\"w@\"", kCount, " | ")), "w@"}};
  for (const auto& [grammar, text] : cases) {
    ASSERT_TRUE(grammar.ok()) << text << ": " << grammar.status();
    const std::string texts = Numbered(text, kCount + 1, "\n");
    size_t begin = 0;
    for (int i = 0; i <= kCount; ++i) {
      const std::string one = texts.substr(begin, texts.find('\n', begin) - begin);
      ASSERT_EQ(IsAllowed(*grammar, one), i < kCount) << one;
      begin += one.size() + 1;
    }
  }
}

// The judge is each alternative alone, which is too narrow to be merged.
TEST(GrammarLimits, MergedAlternativesAllowTheSameTexts) {
  constexpr std::string_view kAtoms[] = {
      "\"a\"",      "\"a\"", "\"b\"", "[ab]", "\"a\"?", "\"b\"*", "(\"a\" | \"bb\")",
      "\"a\"{2,3}", "run",   "run"};
  const std::string run = "\nrun ::= \"a\"+ \"b\"";
  for (uint64_t seed = 0; seed < 4; ++seed) {
    Rng rng(seed);
    std::string all;
    std::vector<Grammar::Shared> each;
    for (int i = 0; i < 150; ++i) {
      std::string alternative = "\"a\" ";
      for (int k = 0; k < 5; ++k)
        alternative += fmt::format("{} ", kAtoms[rng.Below(std::size(kAtoms))]);
      alternative += fmt::format("\"{}\"", i % 10);
      each.push_back(Grammar::FromGbnf(fmt::format("root ::= {}{}", alternative, run)).value());
      all += (i == 0 ? "root ::= " : " | ") + alternative;
    }
    const Grammar::Shared merged = Grammar::FromGbnf(all + run).value();
    int allowed = 0;
    for (int i = 0; i < 1000; ++i) {
      std::string text = "a";
      for (uint64_t k = 3 + rng.Below(6); k > 0; --k) text += rng.Below(3) == 0 ? 'b' : 'a';
      text += std::to_string(rng.Below(10));
      const bool expected = std::any_of(each.begin(), each.end(),
                                        [&](const auto& one) { return IsAllowed(one, text); });
      ASSERT_EQ(IsAllowed(merged, text), expected) << "seed " << seed << ": " << text;
      allowed += expected ? 1 : 0;
    }
    EXPECT_THAT(allowed, testing::AllOf(testing::Gt(100), testing::Lt(900)));
  }
}

TEST(GrammarLimits, RefusalsNameTheirLimit) {
  EXPECT_EQ(RefusalIn(Growing{R"({"items": {"enum": [)", R"("v@")", "]}}"}.Compile(100'000)),
            "#/items/enum is too large: an enum may have 40000 values, with 400000 bytes in all");
  EXPECT_EQ(RefusalIn(Growing{R"({"required": [)", R"("p@")", "]}"}.Compile(1001)),
            "# is too large: an object may have 1000 properties");
  EXPECT_EQ(RefusalIn(Growing{R"({"items": [)", "{}", "]}"}.Compile(1001)),
            "#/items is too large: a tuple may have 1000 items");
  EXPECT_EQ(RefusalIn(Growing{R"({"anyOf": [)", "true", "]}"}.Compile(20'001)),
            "the schema is too large: it has more than 20000 schemas");
  EXPECT_EQ(RefusalIn(Grammar::FromRegex(std::string(1'000'000, '{'))),
            "the grammar is too large: it has more than 200000 parts");
  EXPECT_EQ(RefusalIn(Grammar::FromGbnf("root ::= \"a\"" + std::string(190'000, '?'))),
            "line 1: more than 16 signs of repetition in a row");
}

// Each level of references has two more to validate, so the work doubles forty times.
jinja::Value DoublingSchema() {
  std::string levels;
  for (int i = 1; i <= 40; ++i) {
    levels += fmt::format(R"({{"oneOf": [{{"$ref": "#/x/{0}"}}, {{"$ref": "#/x/{0}"}}]}}, )", i);
  }
  return jinja::ParseJson(R"({"const": 1, "$ref": "#/x/0", "x": [)" + levels + "{}]}").value();
}

TEST(GrammarLimits, WorkThatMultipliesEndsAtTheLimit) {
  constexpr std::string_view kRefusal = "compiling the grammar needs more than 20000000 steps";
  EXPECT_EQ(RefusalIn(Grammar::FromSchema(DoublingSchema())), kRefusal);
  EXPECT_EQ(RefusalIn(Growing{R"({"allOf": [)", R"({"anyOf": [{}]})", "]}"}.Compile(5000)),
            kRefusal);
}

TEST(GrammarLimits, WorkEndsWhenItsResultIsNotWanted) {
  int checks = 0;
  const StopCheck stop = [&] { return ++checks >= 3; };
  const auto expect_stopped = [&](const StatusOr<Grammar::Shared>& grammar) {
    EXPECT_EQ(grammar.status().code(), StatusCode::kCancelled) << grammar.status();
    EXPECT_EQ(std::exchange(checks, 0), 3);
  };
  expect_stopped(Grammar::FromSchema(DoublingSchema(), stop));
  expect_stopped(
      Grammar::FromSchema(jinja::ParseJson(R"({"format": "uri", "maxLength": 99})").value(), stop));
  expect_stopped(Grammar::FromRegex(Numbered("w@", 5000, "|"), stop));
  expect_stopped(Grammar::FromGbnf("root ::= " + Numbered("\"w@\"", 5000, " | "), stop));
  expect_stopped(Grammar::FromChoices(std::vector<std::string>(5000, "word"), stop));
}

TEST(GrammarLimits, LargeClassesOfCharactersMayComeInAnyOrder) {
  std::string characters;
  for (uint32_t c = 0x10000 + 2 * 2000; c > 0x10000; c -= 2) AppendUtf8(c, &characters);
  const Grammar::Shared grammar = Grammar::FromRegex("x[" + characters + "]").value();
  EXPECT_TRUE(IsAllowed(grammar, "x" + characters.substr(400, 4)));
  EXPECT_FALSE(IsAllowed(grammar, "x\U00010003"));
}

}  // namespace
}  // namespace kvasir
