#include "text/grammar/json_schema.h"

#include <algorithm>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "text/grammar/intersection.h"
#include "text/grammar/json_text.h"
#include "text/grammar/number_range.h"
#include "text/grammar/regex.h"
#include "text/grammar/string_formats.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;
using Piece = GrammarBuilder::Piece;

constexpr uint32_t kUnlimited = GrammarBuilder::kUnlimited;
constexpr size_t kMaxCompiled = 20'000;  // Schemas, each counted as often as it is used.
constexpr size_t kMaxProperties = 1000;  // The limit for one object.
constexpr int64_t kMaxStep = 200;        // For multipleOf.
constexpr int kMaxReferences = 64;       // That lead to one another without any text between.

enum Type : uint8_t {
  kNull = 1,
  kBoolean = 2,
  kInteger = 4,
  kFraction = 8,  // Numbers that are no integers.
  kNumber = kInteger | kFraction,
  kString = 16,
  kArray = 32,
  kObject = 64,
  kAnyType = 127,
  kNoType = 0,
};

struct TypeName {
  std::string_view name;
  uint8_t types;
};
constexpr TypeName kTypeNames[] = {
    {"null", kNull},     {"boolean", kBoolean}, {"integer", kInteger}, {"number", kNumber},
    {"string", kString}, {"array", kArray},     {"object", kObject}};

// The keywords that are known, with the types that they say something about.
struct Keyword {
  std::string_view name;
  uint8_t types;
};
constexpr Keyword kKeywords[] = {
    {"minLength", kString},
    {"maxLength", kString},
    {"pattern", kString},
    {"format", kString},
    {"minimum", kNumber},
    {"maximum", kNumber},
    {"exclusiveMinimum", kNumber},
    {"exclusiveMaximum", kNumber},
    {"multipleOf", kNumber},
    {"properties", kObject},
    {"required", kObject},
    {"additionalProperties", kObject},
    {"patternProperties", kObject},
    {"propertyNames", kObject},
    {"minProperties", kObject},
    {"maxProperties", kObject},
    {"items", kArray},
    {"prefixItems", kArray},
    {"minItems", kArray},
    {"maxItems", kArray},
    {"uniqueItems", kArray},
    {"type", kNoType},
    {"enum", kNoType},
    {"const", kNoType},
    {"anyOf", kNoType},
    {"oneOf", kNoType},
    {"allOf", kNoType},
    {"$ref", kNoType},
    // These say nothing about which values are valid.
    {"title", kNoType},
    {"description", kNoType},
    {"default", kNoType},
    {"example", kNoType},
    {"examples", kNoType},
    {"deprecated", kNoType},
    {"readOnly", kNoType},
    {"writeOnly", kNoType},
    {"discriminator", kNoType},
    {"$comment", kNoType},
    {"$schema", kNoType},
    {"$id", kNoType},
    {"$defs", kNoType},
    {"definitions", kNoType},
};

const Value* Find(const Value& object, std::string_view name) {
  return object.is(Kind::kDict) ? object.dict().Find(name) : nullptr;
}

bool IsList(const Value& value) { return value.is_sequence(jinja::SequenceType::kList); }
bool IsFalse(const Value& value) { return value.is(Kind::kBool) && !value.as_bool(); }

uint8_t TypeOf(const Value& value) {
  if (value.is(Kind::kNone)) return kNull;
  if (value.is(Kind::kBool)) return kBoolean;
  if (value.is(Kind::kInt)) return kInteger;
  if (value.is(Kind::kFloat)) {
    const bool whole = Decimal::Parse(jinja::ToText(value).view()).fraction.empty();
    return whole ? kInteger : kFraction;
  }
  if (value.is(Kind::kString)) return kString;
  return value.is(Kind::kDict) ? kObject : kArray;
}

// Python holds 1 and true for equal, JSON Schema does not.
bool SameValue(const Value& a, const Value& b) {
  return a.is(Kind::kBool) == b.is(Kind::kBool) && jinja::Equals(a, b);
}

// A schema where it is used.
struct Located {
  const Value* schema;
  std::string path;          // "#/properties/name"
  int named_by = -1;         // Index, in its Together, of the schema whose keyword refers to it.
  bool any_of_done = false;  // A branch of it was taken.
  bool one_of_done = false;

  std::string At(std::string_view keyword) const { return fmt::format("{}/{}", path, keyword); }
  friend auto operator<=>(const Located& a, const Located& b) {
    return std::tie(a.schema, a.any_of_done, a.one_of_done) <=>
           std::tie(b.schema, b.any_of_done, b.one_of_done);
  }
  bool operator==(const Located& other) const { return (*this <=> other) == 0; }
};
// Schemas that one value must satisfy together. All but `true` are objects or `false`.
using Together = std::vector<Located>;

class SchemaCompiler {
 public:
  SchemaCompiler(const Value& root, GrammarBuilder& builder)
      : root_(root), builder_(builder), json_(builder) {}

  StatusOr<Piece> CompileRoot() {
    KV_ASSIGN_OR_RETURN(const Piece piece, Compile({{&root_, "#"}}));
    // Recursion goes through references. Each is a rule, which is compiled here.
    for (; !open_rules_.empty(); open_rules_.pop_front()) {
      KV_ASSIGN_OR_RETURN(const Piece body, CompileFlat(open_rules_.front().second));
      builder_.Define(open_rules_.front().first, body);
    }
    const std::vector<bool> finite = builder_.FindFinite();
    if (finite[static_cast<uint32_t>(piece)]) return piece;
    for (const auto& [part, path] : compiled_) {
      if (finite[static_cast<uint32_t>(part)]) continue;
      return Wrong(path, "allows no value: its keywords exclude each other");
    }
    return Wrong("#", "allows no value");
  }

 private:
  static Status Wrong(const std::string& path, std::string_view what) {
    return InvalidArgument("{} {}", path, what);
  }
  static Status Unsupported(const std::string& path, std::string_view why = "") {
    return InvalidArgument("{} is not supported{}{}", path, why.empty() ? "" : ": ", why);
  }

  // The values that satisfy `flat`, of which all references were followed, and `others`.
  StatusOr<Piece> Compile(const Together& others, Together flat = {});
  Status Flatten(Located located, int depth, Together* flat, bool* refers) const;
  StatusOr<const Value*> Resolve(const Located& located, std::string_view reference) const;
  StatusOr<Piece> CompileFlat(const Together& flat);
  StatusOr<Piece> CompileBranches(const Together& flat, size_t which, std::string_view keyword);
  Status CheckKeywords(const Located& located) const;
  StatusOr<bool> NeverSatisfies(const Together& made, const Together& other, const Together& common,
                                int depth) const;
  StatusOr<uint8_t> TypesOf(const Together& flat, bool implied) const;
  StatusOr<std::optional<std::vector<Value>>> LiteralsOf(const Together& flat) const;
  struct Pattern {
    std::string path;
    std::string text;
    bool forbidden = false;  // The string must not match it.
  };
  StatusOr<Piece> CompileString(const Together& flat);
  StatusOr<Piece> CompileNumber(const Together& flat, bool integer);
  StatusOr<Piece> CompileArray(const Together& flat);
  StatusOr<Piece> CompileObject(const Together& flat);
  // What an object has, as far as it is written here.
  struct Properties {
    std::vector<std::string_view> names;  // In the order of the schemas.
    std::set<std::string_view> required;  // Part of `names`.
    bool others = false;                  // It may have properties with other names.
  };
  StatusOr<Properties> PropertiesOf(const Together& flat) const;
  static Together SchemasOfProperty(const Together& flat, std::string_view name);
  StatusOr<Piece> CompileOtherProperty(const Together& flat, const Properties& properties);
  // The strictest of the limits `min` and `max`.
  struct Limits {
    uint32_t min = 0, max = kUnlimited;
    std::string min_path, max_path;  // Empty: not given.
  };
  StatusOr<Limits> LimitsOf(const Together& flat, std::string_view min, std::string_view max) const;
  StatusOr<Piece> CompilePatterns(const std::vector<Pattern>& patterns, const Limits& limits);

  const Value& root_;
  GrammarBuilder& builder_;
  JsonText json_;
  std::vector<std::pair<Piece, std::string>> compiled_;  // With their paths, the inner ones first.
  std::deque<Value> own_schemas_;                        // Made here; others point to them.
  std::map<Together, Piece> rules_;
  std::deque<std::pair<Piece, Together>> open_rules_;
};

StatusOr<Piece> SchemaCompiler::Compile(const Together& others, Together flat) {
  if (compiled_.size() >= kMaxCompiled) return ResourceExhausted("the schema is too large");
  const std::string path = others.empty() ? "" : others.front().path;
  bool refers = false;
  for (const Located& other : others) KV_RETURN_IF_ERROR(Flatten(other, 0, &flat, &refers));
  if (!refers) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileFlat(flat));
    compiled_.emplace_back(piece, path);
    return piece;
  }
  const auto [found, is_new] = rules_.try_emplace(flat);
  if (is_new) {
    found->second = builder_.NewRule(flat.front().path);
    open_rules_.emplace_back(found->second, std::move(flat));
  }
  compiled_.emplace_back(found->second, path);
  return found->second;
}

// Adds the schema and all that its $ref and allOf name.
Status SchemaCompiler::Flatten(Located located, int depth, Together* flat, bool* refers) const {
  const Value& schema = *located.schema;
  if (schema.is(Kind::kBool) && schema.as_bool()) return OkStatus();
  if (!IsFalse(schema) && !schema.is(Kind::kDict)) {
    return Wrong(located.path, "must be an object, true or false");
  }
  for (int i = located.named_by; i >= 0; i = (*flat)[static_cast<size_t>(i)].named_by) {
    const bool itself = (*flat)[static_cast<size_t>(i)].schema == &schema;
    if (itself || depth > kMaxReferences) return Wrong(located.path, "refers to itself");
  }
  const auto same = [&](const Located& other) { return other.schema == &schema; };
  if (std::any_of(flat->begin(), flat->end(), same)) return OkStatus();
  const int index = static_cast<int>(flat->size());
  flat->push_back(located);
  if (const Value* const reference = Find(schema, "$ref")) {
    if (!reference->is(Kind::kString)) return Wrong(located.At("$ref"), "must be a string");
    KV_ASSIGN_OR_RETURN(const Value* const target, Resolve(located, reference->view()));
    *refers = true;
    const Located named{target, std::string(reference->view()), index};
    KV_RETURN_IF_ERROR(Flatten(named, depth + 1, flat, refers));
  }
  if (const Value* const all = Find(schema, "allOf")) {
    if (!IsList(*all)) return Wrong(located.At("allOf"), "must be an array");
    for (size_t i = 0; i < all->items().size(); ++i) {
      const Located part{&all->items()[i], fmt::format("{}/allOf/{}", located.path, i), index};
      KV_RETURN_IF_ERROR(Flatten(part, depth + 1, flat, refers));
    }
  }
  return OkStatus();
}

// Follows a JSON pointer within the schema: "#/$defs/name".
StatusOr<const Value*> SchemaCompiler::Resolve(const Located& located,
                                               std::string_view reference) const {
  const std::string path = located.At("$ref");
  if (reference.substr(0, 1) != "#") return Unsupported(path, "it must begin with '#'");
  const Value* target = &root_;
  std::string decoded;  // Other characters than those of URLs are written as %20.
  for (size_t i = 1; i < reference.size(); ++i) {
    size_t at = i + 1;
    const bool escape = reference[i] == '%';
    const std::optional<uint32_t> byte =
        escape ? ReadHexCharacter(reference, 2, &at) : std::nullopt;
    decoded += byte.has_value() ? static_cast<char>(*byte) : reference[i];
    i = at - 1;
  }
  std::string_view rest = decoded;
  while (!rest.empty()) {
    if (rest[0] != '/') return Unsupported(path, "it must be '#' or begin with '#/'");
    const size_t end = std::min(rest.find('/', 1), rest.size());
    std::string key;
    for (size_t i = 1; i < end; ++i) {
      const std::string_view code = rest.substr(i, 2);
      const bool escape = code == "~0" || code == "~1";
      key += escape ? (code == "~0" ? '~' : '/') : rest[i];
      if (escape) ++i;
    }
    rest.remove_prefix(end);
    if (IsList(*target)) {
      const bool index = !key.empty() && key.size() < 8 &&
                         key.find_first_not_of("0123456789") == std::string::npos;
      const size_t i = index ? std::stoul(key) : SIZE_MAX;
      target = i < target->items().size() ? &target->items()[i] : nullptr;
    } else {
      target = Find(*target, key);
    }
    if (target == nullptr)
      return Wrong(path, fmt::format("names '{}', which is missing", reference));
  }
  return target;
}

Status SchemaCompiler::CheckKeywords(const Located& located) const {
  if (!located.schema->is(Kind::kDict)) return OkStatus();
  for (const auto& entry : located.schema->dict().entries) {
    const std::string_view name = entry.first.view();
    if (name.starts_with("x-")) continue;  // By convention these are notes.
    const auto is_name = [&](const Keyword& keyword) { return keyword.name == name; };
    if (std::none_of(std::begin(kKeywords), std::end(kKeywords), is_name)) {
      return Unsupported(located.At(name));
    }
  }
  return OkStatus();
}

StatusOr<Piece> SchemaCompiler::CompileFlat(const Together& flat) {
  for (const Located& located : flat) {
    if (IsFalse(*located.schema)) return builder_.Never();
    KV_RETURN_IF_ERROR(CheckKeywords(located));
  }
  for (size_t i = 0; i < flat.size(); ++i) {
    if (!flat[i].any_of_done && Find(*flat[i].schema, "anyOf")) {
      return CompileBranches(flat, i, "anyOf");
    }
    if (!flat[i].one_of_done && Find(*flat[i].schema, "oneOf")) {
      return CompileBranches(flat, i, "oneOf");
    }
  }
  KV_ASSIGN_OR_RETURN(const uint8_t types, TypesOf(flat, /*implied=*/true));
  KV_ASSIGN_OR_RETURN(const std::optional<std::vector<Value>> literals, LiteralsOf(flat));
  std::vector<Piece> choices;
  if (literals.has_value()) {
    for (const Value& literal : *literals) {
      if (types & TypeOf(literal)) choices.push_back(json_.Literal(literal));
    }
    return builder_.Choice(std::move(choices));
  }
  const bool constrained = std::any_of(flat.begin(), flat.end(), [](const Located& located) {
    const auto& entries = located.schema->dict().entries;
    return std::any_of(entries.begin(), entries.end(), [](const auto& entry) {
      const auto says = [&](const Keyword& keyword) {
        return keyword.types != kNoType && keyword.name == entry.first.view();
      };
      return std::any_of(std::begin(kKeywords), std::end(kKeywords), says);
    });
  });
  if (types == kAnyType && !constrained) return json_.value();
  if (types & kNull) choices.push_back(builder_.Text("null"));
  if (types & kBoolean) {
    choices.push_back(builder_.Text("true"));
    choices.push_back(builder_.Text("false"));
  }
  if (types & kNumber) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileNumber(flat, !(types & kFraction)));
    choices.push_back(piece);
  }
  if (types & kString) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileString(flat));
    choices.push_back(piece);
  }
  if (types & kArray) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileArray(flat));
    choices.push_back(piece);
  }
  if (types & kObject) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileObject(flat));
    choices.push_back(piece);
  }
  return builder_.Choice(std::move(choices));
}

// A choice of the branches of anyOf or oneOf, each together with all other schemas.
StatusOr<Piece> SchemaCompiler::CompileBranches(const Together& flat, size_t which,
                                                std::string_view keyword) {
  const std::string path = flat[which].At(keyword);
  const Value* const branches = Find(*flat[which].schema, keyword);
  if (!IsList(*branches)) return Wrong(path, "must be an array");
  const bool only_one = keyword == "oneOf";
  Together rest = flat;
  (only_one ? rest[which].one_of_done : rest[which].any_of_done) = true;
  Together all;
  std::vector<Piece> choices;
  for (size_t i = 0; i < branches->items().size(); ++i) {
    all.push_back({&branches->items()[i], fmt::format("{}/{}", path, i), static_cast<int>(which)});
    KV_ASSIGN_OR_RETURN(const Piece piece, Compile({all.back()}, rest));
    choices.push_back(piece);
    all.back().named_by = -1;
    for (size_t j = 0; only_one && j < i; ++j) {
      KV_ASSIGN_OR_RETURN(const bool first, NeverSatisfies({all[j]}, {all[i]}, rest, 0));
      KV_ASSIGN_OR_RETURN(const bool second, NeverSatisfies({all[i]}, {all[j]}, rest, 0));
      if (first && second) continue;
      return Unsupported(path, fmt::format("a value may match both {} and {}; use anyOf", j, i));
    }
  }
  return builder_.Choice(std::move(choices));
}

// True if no text that is generated for `made` satisfies `other`; false if one may. The schemas in
// `common` apply to both, and their references were already followed.
StatusOr<bool> SchemaCompiler::NeverSatisfies(const Together& made, const Together& other,
                                              const Together& common, int depth) const {
  Together flat = common, others = common;
  bool refers = false;
  for (const Located& schema : made) KV_RETURN_IF_ERROR(Flatten(schema, 0, &flat, &refers));
  for (const Located& schema : other) KV_RETURN_IF_ERROR(Flatten(schema, 0, &others, &refers));
  const auto never = [](const Located& located) { return IsFalse(*located.schema); };
  if (std::any_of(flat.begin(), flat.end(), never)) return true;
  if (std::any_of(others.begin(), others.end(), never)) return true;
  KV_ASSIGN_OR_RETURN(const auto literals, LiteralsOf(flat));
  KV_ASSIGN_OR_RETURN(const auto other_literals, LiteralsOf(others));
  if (literals.has_value() && other_literals.has_value()) {
    return std::none_of(literals->begin(), literals->end(), [&](const Value& literal) {
      return std::any_of(other_literals->begin(), other_literals->end(),
                         [&](const Value& each) { return SameValue(literal, each); });
    });
  }
  const auto types_of = [](const std::optional<std::vector<Value>>& values) -> uint8_t {
    uint8_t types = values.has_value() ? kNoType : kAnyType;
    for (size_t i = 0; values.has_value() && i < values->size(); ++i) types |= TypeOf((*values)[i]);
    return types;
  };
  KV_ASSIGN_OR_RETURN(const uint8_t types, TypesOf(flat, /*implied=*/true));
  KV_ASSIGN_OR_RETURN(const uint8_t other_types, TypesOf(others, /*implied=*/false));
  const uint8_t shared = types & other_types & types_of(literals) & types_of(other_literals);
  if (shared == kNoType) return true;
  if (shared != kObject || literals.has_value() || depth == kMaxReferences) return false;
  KV_ASSIGN_OR_RETURN(const Properties properties, PropertiesOf(flat));
  for (const std::string_view name : properties.required) {
    KV_ASSIGN_OR_RETURN(const bool never_fits,
                        NeverSatisfies(SchemasOfProperty(flat, name),
                                       SchemasOfProperty(others, name), {}, depth + 1));
    if (never_fits) return true;
  }
  // The other schema needs a property that these texts do not have.
  KV_ASSIGN_OR_RETURN(const Properties needed, PropertiesOf(others));
  return !properties.others &&
         std::any_of(needed.required.begin(), needed.required.end(), [&](std::string_view name) {
           return std::count(properties.names.begin(), properties.names.end(), name) == 0;
         });
}

// The types that the schemas allow. If none gives a type: with `implied`, the types that their
// keywords apply to, otherwise all.
StatusOr<uint8_t> SchemaCompiler::TypesOf(const Together& flat, bool implied) const {
  uint8_t types = kAnyType;
  uint8_t described = kNoType;
  bool given = false;
  for (const Located& located : flat) {
    if (!located.schema->is(Kind::kDict)) continue;
    for (const Keyword& keyword : kKeywords) {
      if (keyword.types != kNoType && Find(*located.schema, keyword.name))
        described |= keyword.types;
    }
    const Value* const type = Find(*located.schema, "type");
    if (type == nullptr) continue;
    given = true;
    uint8_t allowed = kNoType;
    for (const Value& name : IsList(*type) ? type->items() : jinja::ValueList{*type}) {
      uint8_t known = kNoType;
      for (const TypeName& each : kTypeNames) {
        if (name.is(Kind::kString) && each.name == name.view()) known = each.types;
      }
      if (known == kNoType) return Wrong(located.At("type"), "is not a type");
      allowed |= known;
    }
    types &= allowed;
  }
  return given || !implied || described == kNoType ? types : described;
}

// The values that enum and const leave, or nullopt without them.
StatusOr<std::optional<std::vector<Value>>> SchemaCompiler::LiteralsOf(const Together& flat) const {
  std::optional<std::vector<Value>> literals;
  for (const Located& located : flat) {
    for (const std::string_view keyword : {"enum", "const"}) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      const bool single = keyword == "const";
      if (!single && !IsList(*given)) return Wrong(located.At(keyword), "must be an array");
      const std::vector<Value> allowed = single ? std::vector<Value>{*given} : given->items();
      if (!literals.has_value()) {
        literals = allowed;
        continue;
      }
      std::erase_if(*literals, [&](const Value& literal) {
        return std::none_of(allowed.begin(), allowed.end(),
                            [&](const Value& other) { return SameValue(literal, other); });
      });
    }
  }
  if (!literals.has_value()) return literals;
  for (const Located& located : flat) {
    for (const Keyword& keyword : kKeywords) {
      if (keyword.types == kNoType || !Find(*located.schema, keyword.name)) continue;
      return Unsupported(located.At(keyword.name), "enum or const says which values are allowed");
    }
  }
  return literals;
}

StatusOr<SchemaCompiler::Limits> SchemaCompiler::LimitsOf(const Together& flat,
                                                          std::string_view min,
                                                          std::string_view max) const {
  Limits limits;
  for (const Located& located : flat) {
    for (const std::string_view keyword : {min, max}) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      const bool count = given->is(Kind::kInt) && given->as_int() >= 0;
      if (!count) return Wrong(located.At(keyword), "must be a whole number that is not negative");
      const uint32_t limit =
          static_cast<uint32_t>(std::min<int64_t>(given->as_int(), int64_t{kUnlimited} - 1));
      if (keyword == min) {
        limits.min = std::max(limits.min, limit);
        limits.min_path = located.At(keyword);
      } else {
        limits.max = std::min(limits.max, limit);
        limits.max_path = located.At(keyword);
      }
    }
  }
  return limits;
}

StatusOr<Piece> SchemaCompiler::CompileString(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, LimitsOf(flat, "minLength", "maxLength"));
  std::vector<Pattern> patterns;
  for (const Located& located : flat) {
    for (const std::string_view keyword : {"pattern", "format"}) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      const std::string path = located.At(keyword);
      if (!given->is(Kind::kString)) return Wrong(path, "must be a string");
      std::string_view pattern = given->view();
      if (keyword == "format") {
        const std::optional<std::string_view> of_format = PatternOfFormat(pattern);
        if (!of_format.has_value()) return Unsupported(path, fmt::format("'{}'", pattern));
        if (of_format->empty()) continue;  // Says nothing about the text.
        pattern = *of_format;
      }
      SplitPattern split = SplitLookAhead(pattern);
      patterns.push_back({path, std::move(split.rest)});
      for (std::string& each : split.required) patterns.push_back({path, std::move(each)});
      for (std::string& each : split.forbidden) patterns.push_back({path, std::move(each), true});
    }
  }
  if (patterns.empty()) {
    if (limits.min == 0 && limits.max == kUnlimited) return json_.string();
    return json_.Quoted(builder_.Repeat(json_.character(), limits.min, limits.max));
  }
  if (patterns.size() == 1) {
    const StatusOr<Piece> piece = AddRegex(patterns.front().text, RegexUse::kJsonString, builder_);
    if (!piece.ok()) return WithPrefix(piece.status(), patterns.front().path);
    const std::optional<Piece> limited = builder_.WithLength(*piece, limits.min, limits.max);
    if (limited.has_value()) return json_.Quoted(*limited);
  }
  return CompilePatterns(patterns, limits);
}

// Strings that match several patterns, or one whose length is hard to limit.
StatusOr<Piece> SchemaCompiler::CompilePatterns(const std::vector<Pattern>& patterns,
                                                const Limits& limits) {
  std::vector<CharacterGrammar> grammars;
  for (const Pattern& pattern : patterns) {
    CharacterGrammar& grammar = grammars.emplace_back();
    const StatusOr<Piece> root = AddRegex(pattern.text, RegexUse::kJsonString, grammar.builder);
    if (!root.ok()) return WithPrefix(root.status(), pattern.path);
    grammar.root = *root;
    grammar.forbidden = pattern.forbidden;
  }
  if (limits.min > 0 || limits.max != kUnlimited) {
    CharacterGrammar& grammar = grammars.emplace_back();
    const Piece any = grammar.builder.Character(CharacterSet::All());
    grammar.root = grammar.builder.Repeat(any, limits.min, limits.max);
  }
  const StatusOr<Piece> both = AddIntersection(grammars, builder_);
  if (both.ok()) return json_.Quoted(*both);
  return Unsupported(patterns.front().path, MessageOf(both.status()));
}

StatusOr<Piece> SchemaCompiler::CompileNumber(const Together& flat, bool integer) {
  NumberRange range;
  std::vector<CharacterGrammar> grammars;  // Numbers must be allowed by all of them.
  std::string step_path;
  // Whether `a` is below `b`.
  const auto below = [](const Decimal& a, const Decimal& b) {
    if (a.negative != b.negative) return a.negative;
    const bool smaller = a.whole != b.whole ? a.whole < b.whole : a.fraction < b.fraction;
    const bool equal = a.whole == b.whole && a.fraction == b.fraction;
    return !equal && smaller != a.negative;
  };
  constexpr std::string_view kBounds[] = {"minimum", "exclusiveMinimum", "maximum",
                                          "exclusiveMaximum"};
  for (const Located& located : flat) {
    for (const std::string_view keyword : kBounds) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      if (!(TypeOf(*given) & kNumber)) return Wrong(located.At(keyword), "must be a number");
      const Decimal bound = Decimal::Parse(jinja::ToText(*given).view());
      if (bound.whole >= Decimal::kTooLarge) return Unsupported(located.At(keyword), "too large");
      const bool excluded = keyword.substr(0, 9) == "exclusive";
      const bool is_low = keyword == kBounds[0] || keyword == kBounds[1];
      std::optional<Decimal>& limit = is_low ? range.low : range.high;
      bool& limit_excluded = is_low ? range.above_low : range.below_high;
      const bool stricter =
          !limit.has_value() || (is_low ? below(*limit, bound) : below(bound, *limit));
      const bool weaker =
          limit.has_value() && (is_low ? below(bound, *limit) : below(*limit, bound));
      if (stricter) limit = bound;
      if (!weaker) limit_excluded = excluded || (!stricter && limit_excluded);
    }
    const Value* const step = Find(*located.schema, "multipleOf");
    if (step == nullptr) continue;
    const bool small = step->is(Kind::kInt) && step->as_int() > 0 && step->as_int() <= kMaxStep;
    if (!small)
      return Unsupported(located.At("multipleOf"),
                         fmt::format("it must be a whole number from 1 to {}", kMaxStep));
    integer = true;
    if (step->as_int() == 1) continue;
    step_path = located.At("multipleOf");
    CharacterGrammar& multiples = grammars.emplace_back();
    multiples.root = AddMultiples(static_cast<uint32_t>(step->as_int()), multiples.builder);
  }
  if (grammars.empty()) return integer ? AddInteger(range, builder_) : AddNumber(range, builder_);
  CharacterGrammar& within = grammars.emplace_back();
  within.root = AddInteger(range, within.builder);
  const StatusOr<Piece> both = AddIntersection(grammars, builder_);
  return both.ok() ? both : Unsupported(step_path, MessageOf(both.status()));
}

StatusOr<Piece> SchemaCompiler::CompileArray(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, LimitsOf(flat, "minItems", "maxItems"));
  size_t first_count = 0;  // Items that have schemas of their own.
  bool closed = false;     // There are no others.
  for (const Located& located : flat) {
    const Value* const unique = Find(*located.schema, "uniqueItems");
    if (unique != nullptr && !IsFalse(*unique) && limits.max > 1) {
      return Unsupported(located.At("uniqueItems"));
    }
    const Value* const first = Find(*located.schema, "prefixItems");
    if (first == nullptr) continue;
    if (!IsList(*first)) return Wrong(located.At("prefixItems"), "must be an array");
    first_count = std::max(first_count, first->items().size());
    closed = closed || !Find(*located.schema, "items");
  }
  if (first_count > kMaxProperties) return ResourceExhausted("the schema is too large");
  // What item i must satisfy; i == first_count stands for all later ones.
  const auto item = [&](size_t i) {
    Together schemas;
    for (const Located& located : flat) {
      const Value* const first = Find(*located.schema, "prefixItems");
      const Value* const items = Find(*located.schema, "items");
      if (first != nullptr && i < first->items().size()) {
        schemas.push_back({&first->items()[i], fmt::format("{}/prefixItems/{}", located.path, i)});
      } else if (items != nullptr) {
        schemas.push_back({items, located.At("items")});
      }
    }
    return Compile(schemas);
  };
  const uint32_t count = static_cast<uint32_t>(first_count);
  const uint32_t max = closed && limits.min <= count ? std::min(limits.max, count) : limits.max;
  // All items with schemas of their own come, unless minItems asks for fewer.
  const uint32_t min = limits.min_path.empty() ? std::min(count, max) : limits.min;
  if (min > max) return builder_.Never();
  Piece rest = builder_.Empty();
  if (max > count) {
    KV_ASSIGN_OR_RETURN(const Piece other, item(count));
    const uint32_t most = max == kUnlimited ? max : max - count;
    const uint32_t least = min > count ? min - count : 0;
    rest = count == 0 ? builder_.Repeat(other, least, most, json_.comma())
                      : builder_.Repeat(builder_.Sequence({json_.comma(), other}), least, most);
  }
  for (uint32_t i = std::min(count, max); i-- > 0;) {
    KV_ASSIGN_OR_RETURN(const Piece own, item(i));
    rest = builder_.Sequence({own, rest});
    if (i > 0) rest = builder_.Sequence({json_.comma(), rest});
    if (i >= min) rest = builder_.Optional(rest);
  }
  return json_.Array(rest);
}

StatusOr<SchemaCompiler::Properties> SchemaCompiler::PropertiesOf(const Together& flat) const {
  Properties properties;
  std::set<std::string_view> known;
  const auto add = [&](std::string_view name) {
    if (known.insert(name).second) properties.names.push_back(name);
  };
  bool closed = false, open = false, listed = false;
  std::string pattern_path;
  for (const Located& located : flat) {
    if (const Value* const given = Find(*located.schema, "properties")) {
      if (!given->is(Kind::kDict)) return Wrong(located.At("properties"), "must be an object");
      listed = true;
      for (const auto& [name, schema] : given->dict().entries) add(name.view());
    }
    if (Find(*located.schema, "patternProperties")) {
      pattern_path = located.At("patternProperties");
      open = true;
    } else if (const Value* const others = Find(*located.schema, "additionalProperties")) {
      (IsFalse(*others) ? closed : open) = true;
    }
  }
  for (const Located& located : flat) {
    const Value* const required = Find(*located.schema, "required");
    if (required == nullptr) continue;
    if (!IsList(*required)) return Wrong(located.At("required"), "must be an array");
    for (const Value& name : required->items()) {
      if (!name.is(Kind::kString)) return Wrong(located.At("required"), "must have strings only");
      add(name.view());
      properties.required.insert(name.view());
    }
  }
  if (!pattern_path.empty() && !properties.names.empty()) {
    return Unsupported(pattern_path, "together with named properties");
  }
  properties.others = !closed && (open || !listed);
  return properties;
}

Together SchemaCompiler::SchemasOfProperty(const Together& flat, std::string_view name) {
  Together schemas;
  for (const Located& located : flat) {
    const Value* const given = Find(*located.schema, "properties");
    const Value* const own = given == nullptr ? nullptr : Find(*given, name);
    const Value* const others = Find(*located.schema, "additionalProperties");
    if (own != nullptr) {
      schemas.push_back({own, fmt::format("{}/properties/{}", located.path, name)});
    } else if (others != nullptr) {
      schemas.push_back({others, located.At("additionalProperties")});
    }
  }
  return schemas;
}

StatusOr<Piece> SchemaCompiler::CompileOtherProperty(const Together& flat,
                                                     const Properties& properties) {
  static const Value* const kStringSchema =
      new Value(Value::Dict({{"type", Value::String("string", /*trusted=*/false)}}));
  Together name_schemas, schemas;
  for (const Located& located : flat) {
    if (const Value* const names = Find(*located.schema, "propertyNames")) {
      name_schemas.push_back({names, located.At("propertyNames")});
    }
    if (const Value* const patterns = Find(*located.schema, "patternProperties")) {
      // Other names are not offered, so that additionalProperties says nothing.
      const std::string path = located.At("patternProperties");
      const bool single = patterns->is(Kind::kDict) && patterns->dict().entries.size() == 1;
      if (!single) return Unsupported(path, "it must have exactly one pattern");
      const auto& [pattern, schema] = patterns->dict().entries.front();
      name_schemas.push_back(
          {&own_schemas_.emplace_back(Value::Dict({{"pattern", pattern}})), path});
      schemas.push_back({&schema, fmt::format("{}/{}", path, pattern.view())});
    } else if (const Value* const others = Find(*located.schema, "additionalProperties")) {
      schemas.push_back({others, located.At("additionalProperties")});
    }
  }
  Piece name = json_.OtherName(properties.names);
  if (!name_schemas.empty()) {
    if (!properties.names.empty()) {
      return Unsupported(name_schemas.front().path, "together with named properties");
    }
    name_schemas.push_back({kStringSchema, name_schemas.front().path});
    KV_ASSIGN_OR_RETURN(name, Compile(name_schemas));
  }
  KV_ASSIGN_OR_RETURN(const Piece value, Compile(schemas));
  return json_.Member(name, value);
}

StatusOr<Piece> SchemaCompiler::CompileObject(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, LimitsOf(flat, "minProperties", "maxProperties"));
  KV_ASSIGN_OR_RETURN(const Properties properties, PropertiesOf(flat));
  const size_t count = properties.names.size();
  if (count > kMaxProperties) return ResourceExhausted("the schema is too large");
  // Properties with free names may get the same name, so only one of them can be guaranteed.
  const bool only_others = count == 0 && properties.others;
  if (limits.min > std::max<size_t>(properties.required.size(), only_others ? 1 : 0)) {
    return Unsupported(limits.min_path, "more properties than are required");
  }
  if (!only_others && (properties.others ? limits.max != kUnlimited : limits.max < count)) {
    return Unsupported(limits.max_path, "together with named properties");
  }
  // What follows if no property came yet, and if one did.
  Piece first = builder_.Empty(), later = builder_.Empty();
  if (properties.others) {
    KV_ASSIGN_OR_RETURN(const Piece other, CompileOtherProperty(flat, properties));
    first = builder_.Repeat(other, only_others ? limits.min : 0, limits.max, json_.comma());
    later = builder_.Repeat(builder_.Sequence({json_.comma(), other}), 0, kUnlimited);
  }
  for (size_t i = count; i-- > 0;) {
    const std::string_view name = properties.names[i];
    KV_ASSIGN_OR_RETURN(const Piece value, Compile(SchemasOfProperty(flat, name)));
    const Piece with = builder_.Sequence({json_.Member(json_.Literal(name), value), later});
    const Piece with_comma = builder_.Sequence({json_.comma(), with});
    const bool required = properties.required.contains(name);
    first = required ? with : builder_.Choice({with, first});
    later = required ? with_comma : builder_.Choice({with_comma, later});
  }
  return json_.Object(first);
}

}  // namespace

StatusOr<Piece> AddJsonSchema(const Value& schema, GrammarBuilder& builder) {
  return SchemaCompiler(schema, builder).CompileRoot();
}

}  // namespace kvasir
