// Schemas as drafts 4 to 2020-12 and OpenAPI spell them. The standards say which texts are valid.
#include <gtest/gtest.h>

#include <string>
#include <string_view>
#include <vector>

#include "text/grammar/grammar.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

void ExpectTexts(std::string_view schema, const std::vector<std::string_view>& valid,
                 const std::vector<std::string_view>& invalid) {
  const StatusOr<Grammar::Shared> grammar = Grammar::FromSchema(jinja::ParseJson(schema).value());
  ASSERT_TRUE(grammar.ok()) << schema << ": " << grammar.status();
  const auto accepts = [&](std::string_view text) {
    GrammarMatcher matcher(*grammar, nullptr);
    return matcher.Accept(text) == text.size() && matcher.can_end();
  };
  for (const std::string_view text : valid) EXPECT_TRUE(accepts(text)) << schema << " " << text;
  for (const std::string_view text : invalid) EXPECT_FALSE(accepts(text)) << schema << " " << text;
}

std::string SchemaError(std::string_view schema) {
  return std::string(MessageOf(Grammar::FromSchema(jinja::ParseJson(schema).value()).status()));
}

TEST(SchemaDialects, WholeNumbersMayHaveAPoint) {
  ExpectTexts(R"({"minLength": 1.0, "maxLength": 2e0})", {R"("a")", R"("ab")"},
              {R"("")", R"("abc")"});
  ExpectTexts(R"({"minItems": 1.0, "maxItems": 2.0})", {"[1]", "[1,2]"}, {"[]", "[1,2,3]"});
  ExpectTexts(R"({"minProperties": 1.0, "maxProperties": 1.0})", {R"({"a":1})"}, {"{}"});
  ExpectTexts(R"({"type": "integer", "multipleOf": 5.0, "maximum": 20.0})", {"20", "-5"},
              {"21", "25"});
  ExpectTexts(R"({"maxLength": 1e30})", {R"("abc")"}, {});
  for (const std::string count : {"2.5", "-1.0", "true", "\"2\""}) {
    EXPECT_EQ(SchemaError("{\"maxLength\": " + count + "}"),
              "#/maxLength must be a whole number that is not negative");
  }
}

TEST(SchemaDialects, NullableAddsNullToTheTypeBesideIt) {
  ExpectTexts(R"({"type": "string", "maxLength": 1, "nullable": true})", {"null", R"("a")"},
              {"1", R"("ab")"});
  ExpectTexts(R"({"type": "string", "nullable": false})", {R"("a")"}, {"null"});
  ExpectTexts(R"({"properties": {}, "nullable": true})", {"null", "{}"}, {});
  ExpectTexts(R"({"type": "string", "enum": ["a", null], "nullable": true})", {"null", R"("a")"},
              {});
  ExpectTexts(R"({"type": "string", "enum": ["a"], "nullable": true})", {R"("a")"}, {"null"});
  ExpectTexts(R"({"allOf": [{"type": "integer"}], "nullable": true})", {"1"}, {"null"});
  EXPECT_EQ(SchemaError(R"({"oneOf": [{"type": "string", "nullable": true}, {"type": "null"}]})"),
            "#/oneOf is not supported: a value may match both 0 and 1; use anyOf");
  EXPECT_EQ(SchemaError(R"({"nullable": 1})"), "#/nullable must be true or false");
}

TEST(SchemaDialects, AListOfItemsIsATuple) {
  const std::string tuple = R"({"items": [{"type": "integer"}, {"type": "null"}])";
  ExpectTexts(tuple + "}", {"[1,null]"}, {"[null,1]"});
  ExpectTexts(tuple + R"(, "additionalItems": false, "minItems": 1})", {"[1]", "[1,null]"},
              {"[1,null,2]"});
  ExpectTexts(tuple + R"(, "additionalItems": {"const": 7}})", {"[1,null,7,7]"}, {"[1,null,8]"});
  ExpectTexts(R"({"items": {"const": 1}, "additionalItems": false})", {"[1,1]"}, {"[2]"});
  EXPECT_EQ(SchemaError(R"({"items": [{}, 5]})"), "#/items/1 must be an object, true or false");
}

TEST(SchemaDialects, ExclusiveBoundsMayBeFlags) {
  ExpectTexts(
      R"({"type": "integer", "minimum": 1, "exclusiveMinimum": true, "maximum": 3, "exclusiveMaximum": false})",
      {"2", "3"}, {"1", "4"});
  ExpectTexts(R"({"type": "number", "maximum": 3, "exclusiveMaximum": true})", {"2.9"},
              {"3", "3.0"});
}

TEST(SchemaDialects, TheEndsOfMachineTypesAreNoObstacle) {
  ExpectTexts(R"({"type": "integer", "minimum": 0, "maximum": 18446744073709551615})", {"12"},
              {"-1", "18446744073709551616"});
  ExpectTexts(R"({"minimum": -1.7976931348623157e308, "maximum": 1.7976931348623157e308})",
              {"-0.5"}, {"1e999"});
  EXPECT_EQ(SchemaError(R"({"minimum": 1e30})"), "#/minimum is not supported: too large");
}

TEST(SchemaDialects, AnEnumMayHaveOtherKeywordsBesideIt) {
  ExpectTexts(R"({"type": "integer", "format": "uint8", "minimum": 1, "enum": [0, 1, 2]})",
              {"1", "2"}, {"0"});
  ExpectTexts(R"({"enum": ["é", "ab", 5], "maxLength": 1})", {R"("é")", "5"}, {R"("ab")"});
  ExpectTexts(
      R"({"enum": [1, true, [1], {"a": 1, "b": 2}], "allOf": [{"enum": [1.0, [true], {"b": 2, "a": 1}]}]})",
      {"1", R"({"a":1,"b":2})"}, {"true", "[1]"});
  EXPECT_EQ(SchemaError(R"({"enum": ["a"], "pattern": "b"})"),
            "#/pattern is not supported: enum or const says which values are allowed");
}

TEST(SchemaDialects, ReferencesMayNameIdsAndAnchors) {
  for (
      const std::string_view schema :
      {R"({"items": {"$ref": "#/components/schemas/N"}, "components": {"schemas": {"N": {"const": 1}}}})",
       R"({"items": {"$ref": "#n"}, "definitions": {"N": {"id": "#n", "const": 1}}})",
       R"({"items": {"$ref": "#n"}, "$defs": {"N": {"$anchor": "n", "const": 1}}})",
       R"({"items": {"$dynamicRef": "#n"}, "$defs": {"N": {"$dynamicAnchor": "n", "const": 1}}})",
       R"({"items": {"$ref": "N"}, "default": [{"id": "N"}], "$defs": {"N": {"$id": "N", "const": 1}}})",
       R"({"id": "urn:a#", "items": {"$ref": "urn:a#/definitions/a%20b"}, "definitions": {"a b": {"const": 1}}})"}) {
    ExpectTexts(schema, {"[1,1]"}, {"[2]"});
  }
  ExpectTexts(R"({"$recursiveAnchor": true, "type": "array", "items": {"$recursiveRef": "#"}})",
              {"[[],[[]]]"}, {"[1]"});
  EXPECT_EQ(SchemaError(R"({"$ref": "#n"})"), "#/$ref names '#n', which is missing");
}

TEST(SchemaDialects, NotesAndFormatsOfAllDraftsAreKnown) {
  ExpectTexts(
      R"({"type": "string", "format": "byte", "contentEncoding": "base64", "contentMediaType": "image/png",
                  "xml": {"name": "a"}, "externalDocs": {"url": "a"}})",
      {R"("YQ==")", R"("YWI=")", R"("YWJj")"}, {R"("YQ")", R"("a b=")"});
  ExpectTexts(R"({"format": "json-pointer"})", {R"("/a~1b/0")"}, {R"("a")", R"("/~2")"});
  ExpectTexts(R"({"format": "uri-reference"})", {R"("https://example.org/a")"}, {R"("a b")"});
}

}  // namespace
}  // namespace kvasir
