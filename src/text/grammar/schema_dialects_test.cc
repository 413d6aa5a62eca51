// Schemas as drafts 4 to 2020-12 and OpenAPI spell them. The standards say which texts are valid.
#include <gtest/gtest.h>

#include <string>
#include <string_view>
#include <vector>

#include "text/grammar/grammar.h"
#include "text/grammar/schema_keywords.h"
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
  ExpectTexts(R"({"oneOf": [{"type": "string", "nullable": true}, {"type": "null"}]})", {R"("a")"},
              {"null"});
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
  ExpectTexts(R"({"type": "integer", "minimum": 0, "maximum": 18446744073709551615})",
              {"12", "18446744073709551615"}, {"-1", "18446744073709551616"});
  ExpectTexts(R"({"minimum": -1.7976931348623157e308, "maximum": 1.7976931348623157e308})",
              {"-0.5"}, {"1e999"});
  ExpectTexts(R"({"minimum": 1e30})", {"1e30", "2.5E+300"}, {"9.9e29", "1.8e308"});
}

TEST(SchemaDialects, AnEnumMayHaveOtherKeywordsBesideIt) {
  ExpectTexts(R"({"type": "integer", "format": "uint8", "minimum": 1, "enum": [0, 1, 2]})",
              {"1", "2"}, {"0"});
  ExpectTexts(R"({"enum": ["é", "ab", 5], "maxLength": 1})", {R"("é")", "5"}, {R"("ab")"});
  ExpectTexts(
      R"({"enum": [1, true, [1], {"a": 1, "b": 2}], "allOf": [{"enum": [1.0, [true], {"b": 2, "a": 1}]}]})",
      {"1", R"({"a":1,"b":2})"}, {"true", "[1]"});
  ExpectTexts(R"({"enum": ["a", "b"], "pattern": "b"})", {R"("b")"}, {R"("a")"});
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

TEST(SchemaDialects, AnIdBeginsAScope) {
  ExpectTexts(R"({"anyOf": [{"type": "integer"}, {"$id": "urn:a", "anyOf": [{"type": "string"},
                  {"type": "array", "items": {"$ref": "#"}}]}]})",
              {"1", R"([["a"]])"}, {"[1]"});
  for (const std::string_view schema : {
           R"({"$defs": {"n": {"const": 2}},
               "items": {"$id": "a", "$defs": {"n": {"const": 1}}, "$ref": "#/$defs/n"}})",
           R"({"$defs": {"a": {"$id": "a", "$anchor": "n", "const": 2},
               "default": {"$anchor": "n", "const": 1}}, "items": {"$ref": "#n"}})",
           R"({"$id": "http://h/x/root", "$defs": {"a": {"$id": "n", "const": 2},
               "b": {"$id": "/y/n", "const": 1}}, "items": {"$id": "../y/list", "$ref": "n"}})",
           R"({"$schema": "http://json-schema.org/draft-04/schema#", "n": {"const": 2},
               "items": {"id": "a", "n": {"const": 1}, "allOf": [{"$ref": "#/n"}]}})",
           R"({"$schema": "http://json-schema.org/draft-07/schema#", "n": {"const": 1},
               "items": {"$id": "a", "n": {"const": 2}, "$ref": "#/n"}})",
           // This $id is only a label.
           R"({"$defs": {"n": {"const": 1}}, "items": {"$id": "a", "$ref": "#/$defs/n"}})"}) {
    ExpectTexts(schema, {"[1,1]"}, {"[2]"});
  }
  ExpectTexts(R"({"type": "array", "maxItems": 1, "items": {"$ref": "#/n"}, "n": {"enum": [1, 2]},
                  "not": {"$id": "a", "items": {"$ref": "#/n"}, "n": {"const": 2}}})",
              {"[1]"}, {"[2]"});
}

TEST(SchemaDialects, TheOutermostDynamicAnchorCounts) {
  const std::string list = R"("list": {"$id": "list", "items": {"$dynamicRef": "#n"},
                                       "$defs": {"any": {"$dynamicAnchor": "n"}}})";
  ExpectTexts(
      R"({"$ref": "list", "$defs": {"n": {"$dynamicAnchor": "n", "const": 1}, )" + list + "}}",
      {"[1]"}, {"[2]"});
  ExpectTexts(R"({"$recursiveAnchor": true, "maxItems": 1, "$ref": "a", "$defs": {"a": {"$id": "a",
                  "$recursiveAnchor": true, "type": "array", "items": {"$recursiveRef": "#"}}}})",
              {"[[[]]]"}, {"[[[],[]]]"});
  EXPECT_EQ(SchemaError(R"({"$ref": "ones", "$defs": {"ones": {"$id": "ones", "$ref": "list",
                            "$defs": {"n": {"$dynamicAnchor": "n", "const": 1}}}, )" +
                        list + "}}"),
            "list/items/$dynamicRef is not supported: '#n' has several targets; use $ref");
}

TEST(SchemaDialects, ANestedObjectWithEmptyPropertiesIsFreeForm) {
  const std::string free = R"({"type": "object", "properties": {}, "required": []})";
  for (const std::string& schema :
       {R"({"items": )" + free + "}", R"({"items": {"anyOf": [{"type": "null"}, )" + free + "]}}",
        R"({"items": {"$ref": "#/$defs/a"}, "$defs": {"a": )" + free + "}}"}) {
    ExpectTexts(schema, {"[{}]", R"([{"a":{"b":1},"c":2}])"}, {"[1]"});
  }
  ExpectTexts(free, {"{}"}, {R"({"a":1})"});
  ExpectTexts(R"({"$ref": "#/$defs/a", "$defs": {"a": )" + free + "}}", {"{}"}, {R"({"a":1})"});
  ExpectTexts(R"({"items": {"properties": {}, "additionalProperties": false}})", {"[{}]"},
              {R"([{"a":1}])"});
}

TEST(SchemaDialects, NotesAndFormatsOfAllDraftsAreKnown) {
  ExpectTexts(
      R"({"type": "string", "format": "byte", "contentEncoding": "base64", "contentMediaType": "image/png",
                  "xml": {"name": "a"}, "externalDocs": {"url": "a"}})",
      {R"("YQ==")", R"("YWI=")", R"("YWJj")"}, {R"("YQ")", R"("a b=")"});
  ExpectTexts(R"({"format": "json-pointer"})", {R"("/a~1b/0")"}, {R"("a")", R"("/~2")"});
  ExpectTexts(R"({"format": "uri-reference"})", {R"("https://example.org/a")"}, {R"("a b")"});
}

TEST(SchemaDialects, NumbersKeepTheirExponentsAndDigits) {
  ExpectTexts(R"({"type": "integer"})", {"1290384756102938475", "-9223372036854775808"},
              {"1.5", "01"});
  ExpectTexts(R"({"type": "number"})", {"-0.0", "-0.0000001", "1e-300", "0.25e3"}, {"1e309", "1e"});
  ExpectTexts(R"({"minimum": 0})", {"2.5e-9", "6.02e23", "25E-010", "0"}, {"-2.5e-9"});
  ExpectTexts(R"({"exclusiveMinimum": 0, "maximum": 1})", {"1e-12", "0.00000001", "1.0000"},
              {"0e1", "1e-400", "1.1e0", "0.2e1"});
  ExpectTexts(R"({"minimum": 150, "exclusiveMaximum": 1e6})", {"1.5e2", "250e3"},
              {"1.4e2", "10e5", "999999.99999999999999"});
  ExpectTexts(R"({"multipleOf": 0.01})", {"19.99", "-0.070", "3"}, {"0.125"});
  ExpectTexts(R"({"multipleOf": 3600})", {"0", "86400", "7200.0"}, {"360", "3600.5"});
  ExpectTexts(R"({"type": "number", "not": {"const": 0}})", {"2.5e-9", "-1"}, {"0", "-0.0", "0e3"});
}

TEST(SchemaDialects, FormsThatLibrariesWriteAreEnforced) {
  ExpectTexts(R"({"$ref": "#/b", "not": {"allOf": [{"$ref": "#/b"}, {"$ref": "#/c"}]},
      "b": {"properties": {"a": {}}}, "c": {"required": ["a"]}})",
              {"{}"}, {R"({"a":1})"});
  ExpectTexts(R"({"anyOf": [{"not": {}}, {"type": "number"}]})", {"4.5"}, {"null"});
  ExpectTexts(R"({"format": "starts_with", "pattern": "^SKU-", "ui": 1})", {R"("SKU-1")"},
              {R"("1")"});
  const std::string blanks = '"' + std::string(1999, ' ');
  ExpectTexts(R"({"pattern": "\\S", "maxLength": 2000})", {blanks + "é\""},
              {blanks + '"', blanks + "ab\""});
  ExpectTexts(R"({"format": "uri", "minLength": 1, "maxLength": 2083})", {R"("http://a:11434")"},
              {R"("a")"});
  ExpectTexts(R"~({"pattern": "(^a|b)[\\w-.](c|$)"})~", {R"("a-")", R"("xb.cx")"},
              {R"("xa-")", R"("a-x")"});
  ExpectTexts(R"({"items": {"type": "integer", "minimum": 1, "maximum": 7}, "uniqueItems": true})",
              {"[7,1,3]"}, {"[1,3,1]", "[8]"});
  ExpectTexts(R"({"properties": {"a": {}, "b": {}}, "anyOf": [{"required": ["a", "b"]}]})",
              {R"({"b":1,"a":1})"}, {R"({"b":1})"});
}

TEST(SchemaDialects, ABranchMayBeNamedBeforeThePropertiesThatItSelects) {
  ExpectTexts(R"({"properties": {"radius": {}, "shape": {}, "side": {}}, "required": ["shape"],
      "oneOf": [{"properties": {"shape": {"const": "circle"}}, "required": ["radius"]},
                {"properties": {"shape": {"const": "square"}}, "required": ["side"]}]})",
              {R"({"shape":"circle","radius":5})", R"({"radius":5,"shape":"circle"})"},
              {R"({"shape":"circle"})", R"({"shape":"square","radius":5})"});
  ExpectTexts(R"({"anyOf": [{"properties": {"a": {}, "b": {}}, "required": ["a", "b"]}]})",
              {R"({"a":1,"b":1})"}, {R"({"b":1,"a":1})"});
}

TEST(SchemaDialects, AnUnknownFormatImpliesNoType) {
  ExpectTexts(R"({"format": "int64"})", {"1", R"("1")"}, {});
  ExpectTexts(R"({"format": "date"})", {R"("2024-02-29")"}, {"1"});
}

TEST(SchemaDialects, AClassWithItsOppositeIsAnyCharacter) {
  ExpectTexts(R"({"pattern": "^[\\w\\W][\\S\\s][\\d\\D]$"})", {"\"é\u3000😀\""}, {R"("ab")"});
  ExpectTexts(R"({"pattern": "^[\\w][\\W]\\w$"})", {R"("a-a")"}, {R"("aaa")", R"("a--")"});
}

TEST(SchemaDialects, PatternsHaveOctalEscapes) {
  ExpectTexts(R"({"pattern": "^a\\0401$"})", {R"("a 1")"}, {R"("a\u0000401")"});
}

TEST(SchemaDialects, KeywordsThatLookMisspelledAreNamed) {
  const auto found = json_schema::FindMisspellings(*jinja::ParseJson(R"({
      "requried": [], "x-type": 1, "title": "", "note": "", "id": "", "default": {"tpye": 1},
      "properties": {"typo": {"anyOf": [{"max_length": 3, "requried": []}]}}})"));
  ASSERT_EQ(found.size(), 2u);
  EXPECT_EQ(found[0].keyword, "requried");
  EXPECT_EQ(
      found[1].message,
      "#/properties/typo/anyOf/0/max_length is unknown and has no effect; did you mean maxLength?");
}

}  // namespace
}  // namespace kvasir
