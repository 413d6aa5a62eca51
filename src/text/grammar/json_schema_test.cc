#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <map>
#include <regex>
#include <string>
#include <string_view>
#include <vector>

#include "text/grammar/grammar.h"
#include "text/grammar/walk_for_test.h"
#include "text/jinja/json.h"
#include "text/testing/small_vocabulary.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

Value Json(std::string_view text) {
  StatusOr<Value> value = jinja::ParseJson(text);
  KV_CHECK(value.ok());
  return *std::move(value);
}

std::string RefusalOf(std::string_view schema) {
  const StatusOr<Grammar::Shared> grammar = Grammar::FromSchema(Json(schema));
  return grammar.ok() ? "" : std::string(MessageOf(grammar.status()));
}

bool Accepts(const Grammar::Shared& grammar, std::string_view text) {
  GrammarMatcher matcher(grammar, nullptr);
  return matcher.Accept(text) == text.size() && matcher.can_end();
}

// A judge that knows nothing of grammars: a validator for the keywords that the tests use.
class Validator {
 public:
  explicit Validator(const Value& root) : root_(root) {}

  bool Valid(const Value& schema, const Value& value) const {
    if (schema.is(Kind::kBool)) return schema.as_bool();
    return std::all_of(
        schema.dict().entries.begin(), schema.dict().entries.end(),
        [&](const auto& entry) { return Holds(schema, entry.first.view(), entry.second, value); });
  }

 private:
  static const Value* Member(const Value& object, std::string_view name) {
    return object.dict().Find(name);
  }

  static bool Equal(const Value& a, const Value& b) {
    return a.is(Kind::kBool) == b.is(Kind::kBool) && jinja::Equals(a, b);
  }

  static bool HasType(const Value& value, std::string_view type) {
    if (type == "null") return value.is(Kind::kNone);
    if (type == "boolean") return value.is(Kind::kBool);
    if (type == "string") return value.is(Kind::kString);
    if (type == "object") return value.is(Kind::kDict);
    if (type == "array") return value.is(Kind::kSequence);
    const bool number = value.is(Kind::kInt) || value.is(Kind::kFloat);
    return number && (type == "number" || std::floor(value.as_double()) == value.as_double());
  }

  size_t CountValid(const Value& schemas, const Value& value) const {
    return static_cast<size_t>(
        std::count_if(schemas.items().begin(), schemas.items().end(),
                      [&](const Value& schema) { return Valid(schema, value); }));
  }

  bool Holds(const Value& schema, std::string_view key, const Value& given,
             const Value& value) const {
    if (key == "type") {
      if (given.is(Kind::kString)) return HasType(value, given.view());
      return std::any_of(given.items().begin(), given.items().end(),
                         [&](const Value& type) { return HasType(value, type.view()); });
    }
    if (key == "$ref")
      return Valid(*Member(*Member(root_, "$defs"), given.view().substr(8)), value);
    if (key == "const") return Equal(given, value);
    if (key == "enum") {
      return std::any_of(given.items().begin(), given.items().end(),
                         [&](const Value& each) { return Equal(each, value); });
    }
    if (key == "not") return !Valid(given, value);
    if (key == "if") {
      const Value* const result = Member(schema, Valid(given, value) ? "then" : "else");
      return result == nullptr || Valid(*result, value);
    }
    if (key == "anyOf") return CountValid(given, value) > 0;
    if (key == "oneOf") return CountValid(given, value) == 1;
    if (key == "allOf") return CountValid(given, value) == given.items().size();
    if (value.is(Kind::kString)) return StringHolds(key, given, value.view());
    if (value.is(Kind::kDict)) return ObjectHolds(schema, key, given, value);
    if (value.is(Kind::kSequence)) return ArrayHolds(schema, key, given, value.items());
    return !HasType(value, "number") || NumberHolds(key, given, value.as_double());
  }

  static bool StringHolds(std::string_view key, const Value& given, std::string_view text) {
    size_t length = 0;
    for (size_t i = 0; i < text.size(); ++length) i += DecodeUtf8(text, i).length;
    if (key == "minLength") return length >= static_cast<size_t>(given.as_int());
    if (key == "maxLength") return length <= static_cast<size_t>(given.as_int());
    if (key == "pattern") {
      static std::map<std::string, std::regex> compiled;
      const std::string pattern(given.view());
      return std::regex_search(std::string(text),
                               compiled.try_emplace(pattern, pattern).first->second);
    }
    return true;
  }

  static bool NumberHolds(std::string_view key, const Value& given, double number) {
    if (key == "minimum") return number >= given.as_double();
    if (key == "maximum") return number <= given.as_double();
    if (key == "exclusiveMinimum") return number > given.as_double();
    if (key == "exclusiveMaximum") return number < given.as_double();
    if (key == "multipleOf") return std::fmod(number, given.as_double()) == 0;
    return true;
  }

  bool ArrayHolds(const Value& schema, std::string_view key, const Value& given,
                  const jinja::ValueList& items) const {
    const Value* const first = Member(schema, "prefixItems");
    const size_t first_count = first == nullptr ? 0 : first->items().size();
    if (key == "minItems") return items.size() >= static_cast<size_t>(given.as_int());
    if (key == "maxItems") return items.size() <= static_cast<size_t>(given.as_int());
    for (size_t i = 0; i < items.size(); ++i) {
      if (key == "contains" && Valid(given, items[i])) return true;
      for (size_t k = 0; k < i && key == "uniqueItems"; ++k) {
        if (Equal(items[k], items[i])) return false;
      }
      if (key == "prefixItems" && i < first_count && !Valid(first->items()[i], items[i])) {
        return false;
      }
      if (key == "items" && i >= first_count && !Valid(given, items[i])) return false;
    }
    return key != "contains";
  }

  bool ObjectHolds(const Value& schema, std::string_view key, const Value& given,
                   const Value& object) const {
    const auto& entries = object.dict().entries;
    if (key == "minProperties") return entries.size() >= static_cast<size_t>(given.as_int());
    if (key == "maxProperties") return entries.size() <= static_cast<size_t>(given.as_int());
    if (key == "required") {
      return std::all_of(given.items().begin(), given.items().end(),
                         [&](const Value& name) { return Member(object, name.view()) != nullptr; });
    }
    const Value* const properties = Member(schema, "properties");
    return std::all_of(entries.begin(), entries.end(), [&](const auto& entry) {
      const Value* const own =
          properties == nullptr ? nullptr : Member(*properties, entry.first.view());
      if (key == "propertyNames") return Valid(given, entry.first);
      if (key == "dependencies") {
        const Value* const then = Member(given, entry.first.view());
        if (then == nullptr) return true;
        return then->is(Kind::kSequence) ? Holds(schema, "required", *then, object)
                                         : Valid(*then, object);
      }
      const Value* const patterns = Member(schema, "patternProperties");
      if (patterns != nullptr && (key == "patternProperties" || key == "additionalProperties")) {
        for (const auto& [pattern, of_values] : patterns->dict().entries) {
          if (!StringHolds("pattern", pattern, entry.first.view())) continue;
          if (key == "additionalProperties") return true;
          if (!Valid(of_values, entry.second)) return false;
        }
      }
      if (key == "properties") return own == nullptr || Valid(*own, entry.second);
      return key != "additionalProperties" || own != nullptr || Valid(given, entry.second);
    });
  }

  const Value& root_;
};

constexpr std::string_view kPerson = R"({
  "type": "object", "title": "Person", "additionalProperties": false,
  "properties": {
    "name": {"type": "string", "minLength": 1, "maxLength": 20},
    "age": {"anyOf": [{"type": "integer", "minimum": 0, "maximum": 130}, {"type": "null"}],
            "default": null},
    "tags": {"type": "array", "items": {"enum": ["a\"b", "ü", 3, null]}, "maxItems": 3},
    "friend": {"anyOf": [{"$ref": "#/$defs/Person"}, {"type": "null"}]}},
  "required": ["name", "friend"],
  "$defs": {"Person": {"type": "object", "properties": {"name": {"type": "string"}},
                       "required": ["name"], "additionalProperties": false}}})";

TEST(JsonSchema, OnlyRequiredPropertiesKeepTheirOrder) {
  const Grammar::Shared grammar = *Grammar::FromSchema(Json(kPerson));
  for (const char* text :
       {R"({"name":"Ann","friend":null})", R"({"name": "Ann", "age": 130, "friend": {"name": ""}})",
        "{\n  \"name\": \"\\u00fc\\n\",\n  \"tags\": [\n    \"\\u00fc\",\n    3\n  ],\n"
        "  \"friend\": null\n}",
        R"({"tags":[],"name":"Ann","friend":null,"age":1})",
        R"({"name":"Ann","tags":["a\"b","ü",null],"friend":null})"}) {
    EXPECT_TRUE(Accepts(grammar, text)) << text;
  }
  for (const char* text :
       {R"({"friend":null,"name":"Ann"})", R"({"name":"Ann"})", R"({"name":"","friend":null})",
        R"({"name":"Ann","age":131,"friend":null})", R"({"name":"Ann","age":-1,"friend":null})",
        R"({"name":"Ann","x":1,"friend":null})", R"({"name":"Ann",  "friend":null})",
        R"({"age":1,"name":"Ann","age":1,"friend":null})", R"({"name":"Ann","friend":null,})",
        R"({"name":"A)"
        "\n"
        R"(","friend":null})",
        R"({"name":"\ud800","friend":null})"}) {
    EXPECT_FALSE(Accepts(grammar, text)) << text;
  }
}

TEST(JsonSchema, NumbersStayWithinTheirBounds) {
  const std::vector<std::string> schemas = {
      R"({"type":"integer","minimum":-17,"maximum":205})",
      R"({"type":"integer","exclusiveMinimum":0,"exclusiveMaximum":100})",
      R"({"type":"integer","minimum":0.5})",
      R"({"type":"integer","maximum":-9})",
      R"({"type":"number","minimum":-1.25,"maximum":3.5})",
      R"({"type":"number","exclusiveMinimum":0,"maximum":1})",
      R"({"type":"number","exclusiveMinimum":-2,"exclusiveMaximum":0.125})",
      R"({"type":"number","minimum":99.95})",
      R"({"type":"number","maximum":0})"};
  std::vector<std::string> numbers;
  for (int i = -300; i <= 300; ++i) {
    numbers.push_back(std::to_string(i));
    for (const char* fraction : {"0", "1", "12", "125", "2500", "49", "5", "51", "95", "96"}) {
      numbers.push_back(std::to_string(i) + "." + fraction);
    }
  }
  for (const std::string& schema : schemas) {
    const Value parsed = Json(schema);
    const Grammar::Shared grammar = *Grammar::FromSchema(parsed);
    const bool integer = schema.find("integer") != std::string::npos;
    for (const std::string& number : numbers) {
      // Integers are written without a point.
      const bool written_so = !integer || number.find('.') == std::string::npos;
      const bool valid = Validator(parsed).Valid(parsed, Json(number));
      EXPECT_EQ(Accepts(grammar, number), valid && written_so) << schema << " " << number;
    }
  }
}

TEST(JsonSchema, FormatsAreThoseOfTheirStandards) {
  const std::vector<std::pair<std::string, std::vector<std::string>>> good = {
      {"date", {"2024-02-29", "2000-02-29", "1999-12-31"}},
      {"date-time", {"2024-06-30T23:59:59Z", "2024-06-30T00:00:00.123+02:00"}},
      {"time", {"12:00:00Z", "12:00:00.123456789Z"}},
      {"email", {"ann.lee+x@mail.example.org", "ann.o'hara@firm.example", "root@localhost"}},
      {"uuid", {"123e4567-e89b-12d3-a456-426614174000"}},
      {"ipv4", {"0.0.0.0", "255.249.10.1"}},
      {"ipv6",
       {"::", "::1", "2001:db8::ff00:42:8329", "1:2:3:4:5:6:7:8", "1:2:3:4:5:6::8",
        "::ffff:1.2.3.4"}},
      {"uri",
       {"https://example.org/a/b?x=1#y", "http://localhost:11434/v1", "http://a/b/c/d/e/f/g/h/i.py",
        "postgres://ann:x@[::1]:5432/db", "mailto:ann@firm.example", "urn:isbn:1",
        "file:///tmp/a%2fb", "http://a/" + std::string(3000, 'b')}},
      {"uri-reference", {"../a?b", "#c", ""}},
      {"iri", {"https://bücher.example/東京"}},
      {"uri-template", {"/a/{b}{?c,d*}"}},
      {"regex", {"^([a-z0-9_-]+|x{2,10})?$"}},
      {"duration", {"P3DT4H", "PT5M", "P2W", "P1Y2M"}},
      {"hostname", {"a-b.example.org", "db.shop.svc.cluster.local"}}};
  const std::vector<std::pair<std::string, std::vector<std::string>>> bad = {
      {"date", {"2023-02-29", "1900-02-29", "2024-04-31", "2024-13-01", "24-01-01"}},
      {"date-time", {"2024-06-30 23:59:59Z", "2024-06-30T24:00:00Z", "2024-06-30T23:59:59"}},
      {"email", {"ann", "a..b@c.org", "@c.org"}},
      {"uuid", {"123e4567e89b12d3a456426614174000"}},
      {"ipv4", {"1.2.3", "256.1.1.1", "01.2.3.4"}},
      {"ipv6", {"1:2:3", ":::", "1:2:3:4::5:6:7:8", "1::2::3", ":1"}},
      {"uri", {"no link", "/a", "http://a:65536", "http://a/%zz", "http://a/ü"}},
      {"regex", {"(a", "*a", "[z-a]"}},
      {"duration", {"P", "PT", "3D"}},
      {"hostname", {"-a.org", "a..b"}}};
  for (const auto& [cases, expected] : {std::pair(good, true), std::pair(bad, false)}) {
    for (const auto& [format, texts] : cases) {
      const std::string schema = "{\"type\":\"string\",\"format\":\"" + format + "\"}";
      const Grammar::Shared grammar = *Grammar::FromSchema(Json(schema));
      for (const std::string& text : texts) {
        EXPECT_EQ(Accepts(grammar, "\"" + text + "\""), expected) << format << " " << text;
      }
    }
  }
}

// Zod writes both keywords.
TEST(JsonSchema, FormatsMayComeWithPatterns) {
  const Grammar::Shared grammar = *Grammar::FromSchema(Json(
      R"re({"type": "string", "format": "email", "pattern":
        "^(?!\\.)(?!.*\\.\\.)([A-Za-z0-9_'+\\-\\.]*)[A-Za-z0-9_+-]@([A-Za-z0-9][A-Za-z0-9\\-]*\\.)+[A-Za-z]{2,}$"})re"));
  EXPECT_TRUE(Accepts(grammar, R"("ann.lee@example.org")"));
  for (const char* text : {"ann", ".ann@example.org", "a..b@example.org", "a@b"}) {
    EXPECT_FALSE(Accepts(grammar, "\"" + std::string(text) + "\"")) << text;
  }
}

TEST(JsonSchema, RefusesWhatItCannotGuarantee) {
  const std::vector<std::pair<std::string_view, std::string_view>> cases = {
      {R"({"not": {}})", "# allows no value: its keywords exclude each other"},
      {R"({"properties": {"a": {"items": {"multipleOf": 1.2345}}}})",
       "#/properties/a/items/multipleOf is not supported: it must be a whole number up to 1024, "
       "times a power of ten from 1e-12 to 1e12"},
      {R"({"type": "array", "uniqueItems": true})",
       "#/uniqueItems is not supported: the items must have at most 1000 possible values"},
      {R"({"unevaluatedProperties": false})", "#/unevaluatedProperties is not supported"},
      {R"({"minProperties": 2})",
       "#/minProperties is not supported: it needs several properties with free names"},
      {R"({"pattern": "(?=a)b"})",
       "#/pattern: the expression has a group of this kind at byte 2, which is not supported"},
      {R"({"$ref": "#/$defs/a"})", "#/$ref names '#/$defs/a', which is missing"},
      {R"({"$ref": "other.json"})", "#/$ref is not supported: it must begin with '#'"},
      {R"({"$ref": "#"})", "# refers to itself"},
      {R"({"anyOf": [{"$ref": "#"}, {"type": "null"}]})", "# refers to itself"},
      {R"({"type": "text"})", "#/type is not a type"},
      {R"({"type": "string", "oneOf": [{"format": "ipv4"}, {"format": "hostname"}]})",
       "#/oneOf is not supported: it needs values that violate 'format' in another branch; use "
       "anyOf"},
      {R"({"type": "object", "properties": {"a": {"$ref": "#"}}, "required": ["a"]})",
       "#/properties/a allows no value: its keywords exclude each other"},
      {R"({"properties": {"a": {"minLength": 3, "maxLength": 2}}, "required": ["a"]})",
       "#/properties/a allows no value: its keywords exclude each other"},
      {R"({"not": {"additionalProperties": {"type": "null"}}})",
       "#/not is not supported: it needs values that violate 'additionalProperties'"},
      {R"({"pattern": "a.{14}b", "maxLength": 99})",
       "#/pattern is not supported: too complex together with the other keywords"},
      {R"({"type": "string", "enum": [1]})", "# allows no value: its keywords exclude each other"}};
  for (const auto& [schema, expected] : cases) EXPECT_EQ(RefusalOf(schema), expected) << schema;
}

// Whatever tokens a model chooses, the answer parses and validates.
TEST(JsonSchema, EveryCompleteTextValidates) {
  const std::vector<std::string> schemas = {
      std::string(kPerson),
      "{}",
      R"({"type": "object"})",
      R"({"type": "object", "properties": {"ab": {"type": "integer"}, "a": {"type": "null"}},
          "additionalProperties": {"type": "boolean"}})",
      R"({"additionalProperties": {"type": "integer"}, "minProperties": 1, "maxProperties": 2})",
      R"({"propertyNames": {"pattern": "^[a-c]{2}$"}, "additionalProperties": {"const": 1}})",
      R"({"type": "array", "prefixItems": [{"type": "string"}, {"type": "integer"}],
          "items": {"type": "null"}, "minItems": 1, "maxItems": 4})",
      R"({"type": ["string", "null"], "pattern": "b+[^a]", "maxLength": 9})",
      R"({"allOf": [{"pattern": "^[a-z]+$"}, {"pattern": "a.?b"}], "type": "string"})",
      R"({"pattern": "^(?!a)(?!.*bb)[a-c]*$", "minLength": 2, "maxLength": 8})",
      R"({"pattern": "^(?!^[-+.]*$)[+-]?0*\\d*\\.?\\d*$"})",
      R"({"pattern": "^[a-z]+(-[a-z]+)*$", "minLength": 7, "maxLength": 20})",
      R"({"type": "integer", "multipleOf": 7, "minimum": -100, "exclusiveMaximum": 98})",
      R"({"patternProperties": {"^a{1,3}$": {"type": "integer"}}})",
      R"({"type": "string", "pattern": "^(a|[\"\\\\\n]{2,9})(é)?$", "minLength": 2, "maxLength": 7})",
      R"({"allOf": [{"properties": {"a": {"type": "integer"}}, "required": ["a"]},
                    {"properties": {"b": {"type": "string"}, "a": {"minimum": 5}}}]})",
      R"({"oneOf": [{"type": "object", "properties": {"kind": {"const": "x"}, "v": {"minimum": 2}},
                     "required": ["kind", "v"]},
                    {"type": "object", "properties": {"kind": {"const": "y"}}, "required": ["kind"]},
                    {"type": "string"}]})",
      R"({"type": "object", "properties": {"a": {"type": "null"}, "b": {"type": "null"}},
          "oneOf": [{"required": ["a"], "additionalProperties": false, "properties": {"a": {}}},
                    {"required": ["b"], "additionalProperties": false, "properties": {"b": {}}}]})",
      R"({"items": {"enum": [1, 12, "a", null]}, "uniqueItems": true, "minItems": 2, "maxItems": 3})",
      R"({"properties": {"a": {"const": 1}, "b": {"const": 2}, "c": false}, "minProperties": 2,
          "maxProperties": 3, "patternProperties": {"^[a-d]$": {"type": "integer"}}})",
      R"({"pattern": "^(ab)+c*d{50}$", "maxLength": 57})",
      R"({"type": "number", "exclusiveMinimum": 2.5e-9, "exclusiveMaximum": 6.02e23})",
      R"({"multipleOf": 0.25, "not": {"multipleOf": 1.5}, "minimum": -40, "maximum": 90})",
      R"({"$ref": "#/$defs/tree", "$defs": {"tree": {"type": "object",
          "properties": {"v": {"type": "number"}, "kids": {"type": "array",
          "items": {"$ref": "#/$defs/tree"}, "maxItems": 2}}, "required": ["v"]}}})"};
  const auto tokenizer = SmallBpeVocabulary().Create();
  for (const std::string& schema : schemas) {
    const Value parsed = Json(schema);
    const StatusOr<Grammar::Shared> grammar = Grammar::FromSchema(parsed);
    ASSERT_TRUE(grammar.ok()) << schema << grammar.status();
    int complete = 0;
    for (uint64_t seed = 0; seed < 60; ++seed) {
      const std::string text = RandomText(*grammar, *tokenizer, seed, 150, /*check=*/seed < 3);
      if (!Accepts(*grammar, text)) continue;
      ++complete;
      const StatusOr<Value> value = jinja::ParseJson(text);
      ASSERT_TRUE(value.ok()) << schema << "\n" << text;
      EXPECT_TRUE(Validator(parsed).Valid(parsed, *value)) << schema << "\n" << text;
    }
    EXPECT_GT(complete, 10) << schema;
  }
}

// One to three keywords about a few values. In a keyword, @ stands for another schema.
std::string RandomSchema(Rng& rng, int depth) {
  constexpr std::string_view kSimple[] = {R"("type": "object")",
                                          R"("type": ["integer", "string"])",
                                          R"("type": ["number", "array", "null"])",
                                          R"("enum": [1, 1.5, "a", null])",
                                          R"("enum": [2, "ab", true])",
                                          R"("const": 1)",
                                          R"("required": ["a"])",
                                          R"("required": ["b"])",
                                          R"("dependencies": {"a": ["b"]})",
                                          R"("pattern": "^a")",
                                          R"("pattern": "b$")",
                                          R"("minLength": 2)",
                                          R"("maxLength": 1)",
                                          R"("multipleOf": 2)",
                                          R"("multipleOf": 1.5)",
                                          R"("minimum": 1.5)",
                                          R"("exclusiveMaximum": 2)",
                                          R"("minItems": 2)",
                                          R"("maxItems": 1)",
                                          R"("minProperties": 1)",
                                          R"("maxProperties": 1)"};
  constexpr std::string_view kNested[] = {R"("not": @)",
                                          R"("oneOf": [@, @])",
                                          R"("oneOf": [@, @, @])",
                                          R"("anyOf": [@, @])",
                                          R"("allOf": [@, @])",
                                          R"("if": @, "then": @)",
                                          R"("if": @, "else": @)",
                                          R"("dependencies": {"b": @})",
                                          R"("properties": {"a": @})",
                                          R"("properties": {"b": @, "a": @})",
                                          R"("additionalProperties": @)",
                                          R"("patternProperties": {"a": @, "b": @})",
                                          R"("propertyNames": @)",
                                          R"("items": @)",
                                          R"("contains": @)",
                                          R"("prefixItems": [@], "items": true)",
                                          R"("items": {"enum": [1, 2, "a"]}, "uniqueItems": true)"};
  if (rng.Below(16) == 0) return rng.Below(2) == 0 ? "true" : "false";
  std::string text;
  for (uint64_t count = 1 + rng.Below(5) / 2; count > 0; --count) {
    text += text.empty() ? "{" : ", ";
    const bool nests = depth > 0 && rng.Below(4) > 0;
    for (const char c :
         nests ? kNested[rng.Below(std::size(kNested))] : kSimple[rng.Below(std::size(kSimple))]) {
      text += c == '@' ? RandomSchema(rng, depth - 1) : std::string(1, c);
    }
  }
  return text + "}";
}

TEST(JsonSchema, RandomSchemasAllowExactlyTheirValidValues) {
  std::vector<std::pair<std::string, std::string>> values;  // Each in both orders of its members.
  for (const char* x : {"null", "true", "1", "2", "3", "1.5", R"("a")", R"("ab")", R"("c")", "[]",
                        "{}", R"({"a":1})"}) {
    for (const char* form :
         {"{}", "[{}]", "[1,{}]", R"({{"a":{}}})", R"({{"b":{}}})", R"({{"ab":{}}})"}) {
      const std::string text = fmt::format(fmt::runtime(form), x);
      values.emplace_back(text, text);
    }
    values.emplace_back(fmt::format(R"({{"a":{},"b":2}})", x),
                        fmt::format(R"({{"b":2,"a":{}}})", x));
  }
  // Beside this schema, which allows everything, the grammar's stricter rules leave out nothing.
  constexpr std::string_view kOpen = R"("$ref": "#/$defs/any", "$defs": {"any": {"minItems": 0,
      "type": ["null", "boolean", "number", "string", "array", "object"],
      "items": {"$ref": "#/$defs/any"}, "additionalProperties": {"$ref": "#/$defs/any"}}})";
  constexpr int kSchemaCount = 500;
  int compiled = 0;
  Rng rng(1);
  for (int i = 0; i < kSchemaCount; ++i) {
    const std::string text = RandomSchema(rng, 1 + i % 3);
    const Value schema = Json(text);
    const auto plain = Grammar::FromSchema(schema);
    const auto open =
        Grammar::FromSchema(Json(fmt::format(R"({{"allOf": [{}], {}}})", text, kOpen)));
    if (MessageOf(open.status()).find("not supported") != std::string::npos) continue;
    compiled += open.ok() ? 1 : 0;
    for (const auto& value : values) {
      const auto allows = [&](const StatusOr<Grammar::Shared>& grammar) {
        return grammar.ok() && (Accepts(*grammar, value.first) || Accepts(*grammar, value.second));
      };
      const bool valid = Validator(schema).Valid(schema, Json(value.first));
      ASSERT_EQ(allows(open), valid) << text << "\n" << value.first << "\n" << open.status();
      ASSERT_TRUE(valid || !allows(plain)) << text << "\n" << value.first;
    }
  }
  EXPECT_GT(compiled, kSchemaCount * 2 / 3);
}

TEST(JsonSchema, ABegunObjectRemembersItsProperties) {
  const Grammar::Shared rest =
      (*Grammar::FromSchema(Json(kPerson)))->After(R"({"age":1,"name":"A)");
  EXPECT_TRUE(Accepts(rest, R"(","friend":null,"tags":[]})"));
  EXPECT_FALSE(Accepts(rest, R"(","friend":null,"age":1})"));
}

TEST(JsonSchema, WideUnionsWithOptionalPropertiesHaveWholeMasks) {
  std::string branches = "false";
  for (int i = 0; i < 2500; ++i) {
    branches += fmt::format(
        R"(, {{"properties": {{"why": {{"type": "string"}}, "k": {{"const": {}}}, "x": {{}}}}, "required": ["why", "k"]}})",
        i);
  }
  const auto tokenizer = SmallBpeVocabulary().Create();
  GrammarMatcher matcher(Grammar::FromSchema(Json("{\"anyOf\": [" + branches + "]}")).value(),
                         &tokenizer->trie());
  std::vector<uint64_t> mask(tokenizer->trie().mask_words());
  for (const char byte : std::string_view(R"({ "why": "so", "k": 2499, "x": 1})")) {
    matcher.Allow(mask);
    ASSERT_EQ(matcher.Accept({&byte, 1}), 1u) << byte;
    ASSERT_FALSE(matcher.limited()) << byte;
  }
}

}  // namespace
}  // namespace kvasir
