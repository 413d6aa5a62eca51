#include "text/grammar/json_schema.h"

#include <algorithm>
#include <deque>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "text/grammar/argument_types.h"
#include "text/grammar/bare_values.h"
#include "text/grammar/grammar.h"
#include "text/grammar/intersection.h"
#include "text/grammar/json_text.h"
#include "text/grammar/number_range.h"
#include "text/grammar/one_of.h"
#include "text/grammar/regex.h"
#include "text/grammar/schema_reader.h"
#include "text/grammar/string_formats.h"
#include "text/jinja/unicode.h"
#include "text/utf8.h"

namespace kvasir {
namespace json_schema {
namespace {

using jinja::Kind;
using jinja::Value;
using Piece = GrammarBuilder::Piece;

constexpr uint32_t kUnlimited = GrammarBuilder::kUnlimited;
constexpr size_t kMaxCompiled = 20'000;  // Schemas, each counted as often as it is used.
constexpr size_t kMaxProperties = 1000;  // The limit for one object.
constexpr uint32_t kMaxStep = 200;       // For multipleOf.
constexpr uint64_t kStepsPerPattern = 500;
// Up to this maxLength, a string without escapes is counted while its end is watched for.
constexpr uint32_t kMaxWatchedLength = 64;

// The texts that contain `part`.
Piece AddContaining(std::string_view part, GrammarBuilder& builder) {
  const Piece any = builder.Repeat(builder.Character(CharacterSet::All()), 0, kUnlimited);
  std::vector<Piece> parts = {any};
  for (size_t at = 0; at < part.size(); at += DecodeUtf8(part, at).length) {
    const uint32_t character = DecodeUtf8(part, at).code_point;
    parts.push_back(builder.Character({{character, character}}));
  }
  parts.push_back(any);
  return builder.Sequence(std::move(parts));
}

class SchemaCompiler {
 public:
  SchemaCompiler(const SchemaSource& source, JsonText& json, GrammarBuilder& builder)
      : root_(source.schema),
        unenforced_count_(source.unenforced_count),
        builder_(builder),
        place_{&json},
        reader_(&root_, &builder.budget()) {
    if (unenforced_count_ == nullptr && json.inner().has_bare_strings()) {
      place_.read_as.emplace(root_);
    }
  }

  StatusOr<Piece> CompileRoot() {
    KV_ASSIGN_OR_RETURN(const Piece piece, Compile({{&root_, "#"}}));
    // Recursion goes through references. Each is a rule, which is compiled here.
    for (; !open_rules_.empty(); open_rules_.pop_front()) {
      const OpenRule& open = open_rules_.front();
      place_ = open.place;
      KV_ASSIGN_OR_RETURN(const Piece body, OrAny(CompileFlat(open.flat), open.flat));
      builder_.Define(open.rule, body);
    }
    KV_RETURN_IF_ERROR(builder_.status());
    return piece;
  }

  // Names the innermost schema that allows no value. `finite` is GrammarBuilder::FindFinite.
  Status ExplainEmpty(const std::vector<bool>& finite) const {
    for (const auto& [part, path] : compiled_) {
      if (finite[static_cast<uint32_t>(part)]) continue;
      return Wrong(path, "allows no value: its keywords exclude each other");
    }
    return Wrong("#", "allows no value");
  }

 private:
  struct Pattern {
    std::string path;
    std::string text;
    bool forbidden = false;  // The string must not match it.
  };
  // The schemas of a flat list that restrict the value, and the branches that were taken in them.
  using RuleKey = std::vector<std::tuple<const Value*, bool, bool>>;
  using PlaceKey = std::tuple<const JsonText*, uint8_t, uint8_t, std::vector<const Value*>>;
  // Where a value stands. Only `json` matters, except for the bare values (bare_values.h) of a
  // strict schema.
  struct Place {
    JsonText* json;                             // Writes the value.
    uint8_t types = kAnyType;                   // Its reader knows no others.
    uint8_t mistakable = kNoType;               // No string may look like one of these types.
    std::optional<ArgumentTypes> read_as = {};  // Set if its members and items are bare values.

    PlaceKey key() const {
      return {json, types, mistakable,
              read_as.has_value() ? read_as->schemas() : std::vector<const Value*>()};
    }
  };
  struct OpenRule {
    Piece rule;
    Together flat;
    Place place;
  };

  JsonText& json() const { return *place_.json; }

  // `refusal` says that a keyword cannot be guaranteed. OK if the keyword is left unenforced.
  Status Tolerate(Status refusal);
  // `compiled`, or, if its error is tolerated, any value of the types that `flat` names.
  StatusOr<Piece> OrAny(StatusOr<Piece> compiled, const Together& flat);
  // The place of a member or an item. `of_inner` finds its ArgumentTypes from those of this value.
  template <typename OfInner>
  StatusOr<Place> InnerPlace(const Together& schemas, OfInner of_inner);
  StatusOr<Piece> CompileAt(Place place, const Together& schemas);
  StatusOr<Piece> CompileMember(Piece key, const StatusOr<Place>& place, const Together& schemas);
  // The values that satisfy `flat`, of which all references were followed, and `others`.
  StatusOr<Piece> Compile(const Together& others, Together flat = {});
  StatusOr<Piece> CompileFlat(const Together& flat);
  StatusOr<Piece> CompileBranches(const Together& flat, size_t which, std::string_view keyword);
  StatusOr<Piece> CompileLiterals(const Together& flat, const std::vector<const Value*>& literals);
  // Leaves out the literals that would be read as other values.
  Status EraseMistakable(const Together& flat, std::vector<const Value*>* literals);
  StatusOr<Piece> CompileString(const Together& flat);
  StatusOr<std::vector<Pattern>> PatternsOf(const Together& flat);
  StatusOr<Piece> CompileQuotings(const std::vector<Pattern>& patterns, const Limits& limits,
                                  const std::string& path);
  StatusOr<Piece> CompileJsonString(const std::vector<Pattern>& patterns, const Limits& limits);
  StatusOr<Piece> CompileRawString(const std::vector<Pattern>& patterns, Limits limits,
                                   const Notation::Quoting& quoting);
  StatusOr<Piece> CompilePatterns(const std::vector<Pattern>& patterns, const Limits& limits,
                                  const std::vector<std::string>& forbidden);
  StatusOr<Piece> CompileNumber(const Together& flat, bool integer);
  StatusOr<Piece> CompileArray(const Together& flat);
  StatusOr<Piece> CompileObject(const Together& flat);
  StatusOr<Piece> CompileProperty(const Together& flat, const Properties& properties,
                                  std::string_view name);
  StatusOr<Piece> CompileOtherProperty(const Together& flat, const Properties& properties);
  StatusOr<Piece> Intersect(std::vector<CharacterGrammar>& grammars, std::string_view path,
                            GrammarBuilder::Spelling spelling);

  const Value& root_;
  size_t* const unenforced_count_;
  GrammarBuilder& builder_;
  Place place_;  // The value that is being compiled stands here.
  SchemaReader reader_;
  std::vector<std::pair<Piece, std::string>> compiled_;  // With their paths, the inner ones first.
  std::deque<Value> own_schemas_;                        // Made here; others point to them.
  std::map<std::pair<PlaceKey, RuleKey>, Piece> rules_;
  std::deque<OpenRule> open_rules_;
  std::map<std::string, Piece> intersections_;     // By their patterns and lengths.
  std::map<uint8_t, Grammar::Shared> lookalikes_;  // By Place::mistakable.
};

Status SchemaCompiler::Tolerate(Status refusal) {
  if (refusal.ok() || unenforced_count_ == nullptr || !builder_.status().ok()) return refusal;
  ++*unenforced_count_;
  return OkStatus();
}

StatusOr<Piece> SchemaCompiler::OrAny(StatusOr<Piece> compiled, const Together& flat) {
  if (compiled.ok()) return compiled;
  KV_RETURN_IF_ERROR(Tolerate(compiled.status()));
  for (const Located& located : flat) {
    const Value* const type = Find(*located.schema, "type");
    if (type == nullptr) continue;
    const Value& bare = own_schemas_.emplace_back(Value::Dict({{"type", *type}}));
    compiled = CompileFlat({{&bare, located.path}});
    if (compiled.ok()) return compiled;
  }
  return json().value();
}

template <typename OfInner>
StatusOr<SchemaCompiler::Place> SchemaCompiler::InnerPlace(const Together& schemas,
                                                           OfInner of_inner) {
  Place inner = {&json().inner()};
  if (!place_.read_as.has_value()) return inner;
  ArgumentTypes read_as = of_inner(*place_.read_as);
  KV_RETURN_IF_ERROR(builder_.budget().Pay(read_as.step_count()));
  const bool is_tree = inner.json->has_item_tags();
  inner.types = read_as.types();
  KV_ASSIGN_OR_RETURN(inner.mistakable,
                      FindMistakableTypes(reader_, schemas, inner.types, is_tree));
  if (is_tree) inner.read_as = std::move(read_as);
  return inner;
}

StatusOr<Piece> SchemaCompiler::CompileAt(Place place, const Together& schemas) {
  std::swap(place_, place);
  StatusOr<Piece> piece = Compile(schemas);
  place_ = std::move(place);
  return piece;
}

StatusOr<Piece> SchemaCompiler::CompileMember(Piece key, const StatusOr<Place>& place,
                                              const Together& schemas) {
  KV_RETURN_IF_ERROR(place.status());
  KV_ASSIGN_OR_RETURN(const Piece value, CompileAt(*place, schemas));
  // The reader believes a key that announces a string, if the types leave it a choice.
  if (!place_.read_as.has_value() || !json().has_type_words() || place->types == kString ||
      (place->types & kString) == 0) {
    return json().Member(key, value);
  }
  KV_ASSIGN_OR_RETURN(const Piece string, CompileAt({place->json, kString}, schemas));
  return json().TypedMember(key, string, value);
}

StatusOr<Piece> SchemaCompiler::Compile(const Together& others, Together flat) {
  KV_RETURN_IF_ERROR(builder_.status());
  if (compiled_.size() >= kMaxCompiled) {
    return ResourceExhausted("the schema is too large: it has more than {} schemas", kMaxCompiled);
  }
  const std::string path = others.empty() ? "" : others.front().path;
  const StatusOr<bool> refers = reader_.Flatten(others, &flat);
  if (!refers.ok()) return OrAny(refers.status(), flat);
  if (!*refers) {
    KV_ASSIGN_OR_RETURN(const Piece piece, OrAny(CompileFlat(flat), flat));
    compiled_.emplace_back(piece, path);
    return piece;
  }
  // All places that merely refer to a schema share its rule.
  RuleKey key;
  for (const Located& located : flat) {
    if (OnlyRefers(*located.schema)) continue;
    key.emplace_back(located.schema, located.any_of_done, located.one_of_done);
  }
  const auto [found, is_new] = rules_.try_emplace({place_.key(), std::move(key)});
  if (is_new) {
    found->second = builder_.NewRule(flat.front().path);
    open_rules_.push_back({found->second, std::move(flat), place_});
  }
  compiled_.emplace_back(found->second, path);
  return found->second;
}

StatusOr<Piece> SchemaCompiler::CompileFlat(const Together& flat) {
  for (const Located& located : flat) {
    if (IsFalse(*located.schema)) return builder_.Never();
    KV_RETURN_IF_ERROR(Tolerate(SchemaReader::CheckKeywords(located)));
  }
  for (size_t i = 0; i < flat.size(); ++i) {
    if (!flat[i].any_of_done && Find(*flat[i].schema, "anyOf")) {
      return CompileBranches(flat, i, "anyOf");
    }
    if (!flat[i].one_of_done && Find(*flat[i].schema, "oneOf")) {
      return CompileBranches(flat, i, "oneOf");
    }
  }
  KV_ASSIGN_OR_RETURN(Literals literals, reader_.LiteralsOf(flat));
  KV_ASSIGN_OR_RETURN(const uint8_t named, reader_.TypesOf(flat, !literals.has_value()));
  uint8_t types = named & place_.types;
  if (literals.has_value()) {
    std::erase_if(*literals, [&](const Value* literal) { return !(types & TypeOf(*literal)); });
    KV_RETURN_IF_ERROR(EraseMistakable(flat, &*literals));
    return CompileLiterals(flat, *literals);
  }
  const bool constrained = std::any_of(flat.begin(), flat.end(), [](const Located& located) {
    const auto& entries = located.schema->dict().entries;
    return std::any_of(entries.begin(), entries.end(), [](const auto& entry) {
      return TypesOfKeyword(entry.first.view()) != kNoType;
    });
  });
  if (named == kAnyType && !constrained) {
    if (types == kAnyType && place_.mistakable == kNoType) return json().value();
    // The reader follows the schemas of other branches here, which may be recursive.
    if (place_.read_as.has_value()) types &= static_cast<uint8_t>(~(kArray | kObject));
  }
  std::vector<Piece> choices;
  if (types & kNull) choices.push_back(json().Literal(Value::None()));
  if (types & kBoolean) {
    choices.push_back(json().Literal(Value::Bool(true)));
    choices.push_back(json().Literal(Value::Bool(false)));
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
  }
  if (only_one) KV_RETURN_IF_ERROR(Tolerate(CheckBranchesApart(reader_, all, rest, path)));
  return builder_.Choice(std::move(choices));
}

Status SchemaCompiler::EraseMistakable(const Together& flat, std::vector<const Value*>* literals) {
  const auto has_parts = [](const Value* literal) { return TypeOf(*literal) & (kArray | kObject); };
  if (place_.read_as.has_value() && std::any_of(literals->begin(), literals->end(), has_parts)) {
    return Unsupported(flat.front().path,
                       "this model writes no quotes, so enum and const must not have arrays or "
                       "objects here");
  }
  if (place_.mistakable == kNoType) return OkStatus();
  Grammar::Shared& lookalikes = lookalikes_[place_.mistakable];
  if (lookalikes == nullptr) {
    KV_ASSIGN_OR_RETURN(lookalikes, Grammar::FromRegex(PatternOfLookalikes(place_.mistakable)));
    KV_RETURN_IF_ERROR(builder_.budget().Pay(lookalikes->step_count()));
  }
  std::erase_if(*literals, [&](const Value* literal) {
    GrammarMatcher matcher(lookalikes, nullptr);
    return literal->is(Kind::kString) &&
           matcher.Accept(literal->view()) == literal->view().size() && matcher.can_end();
  });
  return OkStatus();
}

// The values of enum or const that satisfy the bounds and lengths beside them.
StatusOr<Piece> SchemaCompiler::CompileLiterals(const Together& flat,
                                                const std::vector<const Value*>& literals) {
  constexpr std::string_view kChecked[] = {"minLength", "maxLength",        "minimum",
                                           "maximum",   "exclusiveMinimum", "exclusiveMaximum"};
  uint8_t types = kNoType;
  for (const Value* const literal : literals) types |= TypeOf(*literal);
  for (const Located& located : flat) {
    for (const auto& [key, given] : located.schema->dict().entries) {
      const std::string_view keyword = key.view();
      const bool is_hint =
          keyword == "format" && given.is(Kind::kString) && PatternOfFormat(given.view()) == "";
      const bool checked = std::count(std::begin(kChecked), std::end(kChecked), keyword) > 0;
      if (is_hint || checked || !(TypesOfKeyword(keyword) & types)) continue;
      KV_RETURN_IF_ERROR(Tolerate(
          Unsupported(located.At(keyword), "enum or const says which values are allowed")));
    }
  }
  KV_ASSIGN_OR_RETURN(const Limits lengths, SchemaReader::LimitsOf(flat, "minLength", "maxLength"));
  KV_ASSIGN_OR_RETURN(const NumberRange range, SchemaReader::RangeOf(flat));
  std::vector<Piece> choices;
  for (const Value* const literal : literals) {
    if (literal->is(Kind::kString)) {
      const size_t length = jinja::CodePointCount(literal->view());
      if (length < lengths.min || length > lengths.max) continue;
    } else if (TypeOf(*literal) & kNumber) {
      if (!range.Contains(Decimal::Parse(jinja::ToText(*literal).view()))) continue;
    }
    choices.push_back(json().Literal(*literal));
  }
  return builder_.Choice(std::move(choices));
}

StatusOr<Piece> SchemaCompiler::CompileString(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat, "minLength", "maxLength"));
  KV_ASSIGN_OR_RETURN(std::vector<Pattern> patterns, PatternsOf(flat));
  for (;;) {
    StatusOr<Piece> piece =
        CompileQuotings(patterns, limits, flat.empty() ? "#" : flat.front().path);
    if (piece.ok() || patterns.empty()) return piece;
    KV_RETURN_IF_ERROR(Tolerate(piece.status()));
    // The error begins with the path of the keyword that is at fault.
    const auto at_fault = [&](const Pattern& pattern) {
      return MessageOf(piece.status()).starts_with(pattern.path);
    };
    if (std::erase_if(patterns, at_fault) == 0) patterns.clear();
  }
}

StatusOr<std::vector<SchemaCompiler::Pattern>> SchemaCompiler::PatternsOf(const Together& flat) {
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
        if (!of_format.has_value()) {
          KV_RETURN_IF_ERROR(Tolerate(Unsupported(path, fmt::format("'{}'", pattern))));
          continue;
        }
        if (of_format->empty()) continue;  // Says nothing about the text.
        pattern = *of_format;
      }
      if (pattern.size() > Grammar::kMaxSourceBytes) {
        return ResourceExhausted("{} is too large: it may have {} bytes", path,
                                 Grammar::kMaxSourceBytes);
      }
      KV_RETURN_IF_ERROR(builder_.budget().Pay(pattern.size()));
      SplitPattern split = SplitLookAhead(pattern);
      const size_t count = 1 + split.required.size() + split.forbidden.size();
      KV_RETURN_IF_ERROR(builder_.budget().Pay(count * (kStepsPerPattern + path.size())));
      patterns.push_back({path, std::move(split.rest)});
      for (std::string& each : split.required) patterns.push_back({path, std::move(each)});
      for (std::string& each : split.forbidden) patterns.push_back({path, std::move(each), true});
    }
  }
  return patterns;
}

StatusOr<Piece> SchemaCompiler::CompileQuotings(const std::vector<Pattern>& patterns,
                                                const Limits& limits, const std::string& path) {
  const bool is_any = patterns.empty() && limits.min == 0 && limits.max == kUnlimited;
  if (is_any && place_.mistakable == kNoType) return json().string();
  std::vector<Piece> choices;
  if (json().notation().json_strings) {
    KV_ASSIGN_OR_RETURN(const Piece piece, CompileJsonString(patterns, limits));
    choices.push_back(piece);
  }
  for (const Notation::Quoting& quoting : json().notation().quotings) {
    std::vector<Pattern> all = patterns;
    if (quoting.open.empty() && place_.mistakable != kNoType) {
      all.push_back({path, PatternOfLookalikes(place_.mistakable), /*forbidden=*/true});
    }
    const StatusOr<Piece> inside = CompileRawString(all, limits, quoting);
    if (inside.ok()) choices.push_back(json().Quoted(quoting, *inside));
    if (choices.empty()) return inside.status();
  }
  return builder_.Choice(std::move(choices));
}

StatusOr<Piece> SchemaCompiler::CompileRawString(const std::vector<Pattern>& patterns,
                                                 Limits limits, const Notation::Quoting& quoting) {
  const bool is_long = limits.max > kMaxWatchedLength && limits.max != kUnlimited;
  if (patterns.empty() && (is_long || quoting.escapes)) {
    // Counting is cheap only if the string lacks the characters that could begin its end. That is
    // too much to ask of a text such as source code, unless the schema is strict.
    if (quoting.escapes || !Tolerate(Unsupported(limits.max_path)).ok()) {
      CharacterSet characters = CharacterSet::All();
      for (const std::string& text : quoting.forbidden) {
        const uint32_t first = DecodeUtf8(text, text.starts_with("\n<") ? 1 : 0).code_point;
        characters = characters.Without({{first, first}});
      }
      return builder_.Repeat(builder_.Character(characters), limits.min, limits.max);
    }
    limits.max = kUnlimited;
  }
  return CompilePatterns(patterns, limits, quoting.forbidden);
}

StatusOr<Piece> SchemaCompiler::CompileJsonString(const std::vector<Pattern>& patterns,
                                                  const Limits& limits) {
  if (patterns.empty()) {
    return json().Quoted(builder_.Repeat(json().character(), limits.min, limits.max));
  }
  if (patterns.size() == 1) {
    const StatusOr<Piece> piece = AddRegex(patterns.front().text, RegexUse::kJsonString, builder_);
    if (!piece.ok()) return WithPrefix(piece.status(), patterns.front().path);
    const std::optional<Piece> limited = builder_.WithLength(*piece, limits.min, limits.max);
    if (limited.has_value()) return json().Quoted(*limited);
  }
  KV_ASSIGN_OR_RETURN(const Piece inside, CompilePatterns(patterns, limits, {}));
  return json().Quoted(inside);
}

// The inside of strings that match several patterns, or one whose length is hard to limit. They are
// strings of JSON, unless `forbidden` has the texts that would end them.
StatusOr<Piece> SchemaCompiler::CompilePatterns(const std::vector<Pattern>& patterns,
                                                const Limits& limits,
                                                const std::vector<std::string>& forbidden) {
  // Generators repeat the same format and pattern for many properties.
  std::string key = fmt::format("{} {}", limits.min, limits.max);
  for (const Pattern& pattern : patterns) {
    key += fmt::format(" {} {} {}", pattern.forbidden, pattern.text.size(), pattern.text);
  }
  for (const std::string& text : forbidden) key += fmt::format(" end {} {}", text.size(), text);
  if (const auto found = intersections_.find(key); found != intersections_.end()) {
    return found->second;
  }
  std::vector<CharacterGrammar> grammars;
  for (const Pattern& pattern : patterns) {
    CharacterGrammar& grammar = grammars.emplace_back(&builder_.budget());
    const StatusOr<Piece> root = AddRegex(pattern.text, RegexUse::kJsonString, grammar.builder);
    if (!root.ok()) return WithPrefix(root.status(), pattern.path);
    grammar.root = *root;
    grammar.forbidden = pattern.forbidden;
  }
  for (const std::string& text : forbidden) {
    CharacterGrammar& grammar = grammars.emplace_back(&builder_.budget());
    grammar.root = AddContaining(text, grammar.builder);
    grammar.forbidden = true;
  }
  if (limits.min > 0 || limits.max != kUnlimited || grammars.front().forbidden) {
    CharacterGrammar& grammar = grammars.emplace_back(&builder_.budget());
    const Piece any = grammar.builder.Character(CharacterSet::All());
    grammar.root = grammar.builder.Repeat(any, limits.min, limits.max);
  }
  using Spelling = GrammarBuilder::Spelling;
  KV_ASSIGN_OR_RETURN(
      const Piece both,
      Intersect(grammars, patterns.empty() ? limits.min_path : patterns.front().path,
                forbidden.empty() ? Spelling::kJson : Spelling::kPlain));
  return intersections_[key] = both;
}

StatusOr<Piece> SchemaCompiler::Intersect(std::vector<CharacterGrammar>& grammars,
                                          std::string_view path,
                                          GrammarBuilder::Spelling spelling) {
  const StatusOr<Piece> both = AddIntersection(grammars, spelling, builder_);
  KV_RETURN_IF_ERROR(builder_.status());
  return both.ok() ? both : Unsupported(path, MessageOf(both.status()));
}

StatusOr<Piece> SchemaCompiler::CompileNumber(const Together& flat, bool integer) {
  KV_ASSIGN_OR_RETURN(const NumberRange range, SchemaReader::RangeOf(flat));
  std::vector<CharacterGrammar> grammars;  // Numbers must be allowed by all of them.
  std::string step_path;
  for (const Located& located : flat) {
    const Value* const given = Find(*located.schema, "multipleOf");
    if (given == nullptr) continue;
    const uint32_t step = CountOf(*given).value_or(0);
    if (step == 0 || step > kMaxStep) {
      KV_RETURN_IF_ERROR(
          Tolerate(Unsupported(located.At("multipleOf"),
                               fmt::format("it must be a whole number from 1 to {}", kMaxStep))));
      continue;
    }
    integer = true;
    if (step == 1) continue;
    KV_RETURN_IF_ERROR(builder_.budget().Pay(kStepsPerPattern));
    step_path = located.At("multipleOf");
    CharacterGrammar& multiples = grammars.emplace_back(&builder_.budget());
    multiples.root = AddMultiples(step, multiples.builder);
  }
  const bool unbounded = !range.low.has_value() && !range.high.has_value();
  if (grammars.empty() && unbounded) return integer ? json().integer() : json().number();
  if (grammars.empty()) return integer ? AddInteger(range, builder_) : AddNumber(range, builder_);
  CharacterGrammar& within = grammars.emplace_back(&builder_.budget());
  within.root = AddInteger(range, within.builder);
  return Intersect(grammars, step_path, GrammarBuilder::Spelling::kJson);
}

StatusOr<Piece> SchemaCompiler::CompileArray(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat, "minItems", "maxItems"));
  size_t first_count = 0;  // Items that have schemas of their own.
  bool closed = false;     // There are no others.
  for (const Located& located : flat) {
    const Value* const unique = Find(*located.schema, "uniqueItems");
    if (unique != nullptr && !IsFalse(*unique) && limits.max > 1) {
      KV_RETURN_IF_ERROR(Tolerate(Unsupported(located.At("uniqueItems"))));
    }
    const ItemKeywords keywords = ItemKeywordsOf(*located.schema);
    const Value* const first = Find(*located.schema, keywords.first);
    if (first == nullptr) continue;
    if (!IsList(*first)) return Wrong(located.At(keywords.first), "must be an array");
    if (first->items().size() > kMaxProperties) {
      return ResourceExhausted("{} is too large: a tuple may have {} items",
                               located.At(keywords.first), kMaxProperties);
    }
    first_count = std::max(first_count, first->items().size());
    closed = closed || !Find(*located.schema, keywords.later);
  }
  // What item i must satisfy; i == first_count stands for all later ones.
  const auto item = [&](size_t i) -> StatusOr<Piece> {
    builder_.budget().Spend(2 * flat.size());
    Together schemas;
    for (const Located& located : flat) {
      const ItemKeywords keywords = ItemKeywordsOf(*located.schema);
      const Value* const first = Find(*located.schema, keywords.first);
      const Value* const later = Find(*located.schema, keywords.later);
      if (first != nullptr && i < first->items().size()) {
        schemas.push_back(
            {&first->items()[i], fmt::format("{}/{}", located.At(keywords.first), i)});
      } else if (later != nullptr) {
        schemas.push_back({later, located.At(keywords.later)});
      }
    }
    const auto of_item = [&](const ArgumentTypes& all) { return all.OfItem(i, i == first_count); };
    KV_ASSIGN_OR_RETURN(Place place, InnerPlace(schemas, of_item));
    KV_ASSIGN_OR_RETURN(const Piece value, CompileAt(std::move(place), schemas));
    return json().Item(value);
  };
  const Piece comma = json().item_comma();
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
    rest = count == 0 ? builder_.Repeat(other, least, most, comma)
                      : builder_.Repeat(builder_.Sequence({comma, other}), least, most);
  }
  for (uint32_t i = std::min(count, max); i-- > 0;) {
    KV_ASSIGN_OR_RETURN(const Piece own, item(i));
    rest = builder_.Sequence({own, rest});
    if (i > 0) rest = builder_.Sequence({comma, rest});
    if (i >= min) rest = builder_.Optional(rest);
  }
  return json().Array(rest);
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
  Piece name = json().OtherKey(properties.names);
  if (!name_schemas.empty()) {
    const std::string path = name_schemas.front().path;
    if (!properties.names.empty()) {
      KV_RETURN_IF_ERROR(Tolerate(Unsupported(path, "together with named properties")));
    } else if (json().has_bare_keys()) {
      KV_RETURN_IF_ERROR(Tolerate(Unsupported(path, "this model writes keys without quotes")));
    } else {
      name_schemas.push_back({kStringSchema, path});
      KV_ASSIGN_OR_RETURN(name, CompileAt({&json().inner()}, name_schemas));
    }
  }
  const auto of_others = [&](const ArgumentTypes& all) {
    return all.OfOtherMembers(properties.names);
  };
  return CompileMember(name, InnerPlace(schemas, of_others), schemas);
}

StatusOr<Piece> SchemaCompiler::CompileProperty(const Together& flat, const Properties& properties,
                                                std::string_view name) {
  if (!json().IsPlainKey(name)) {
    KV_RETURN_IF_ERROR(Tolerate(
        Unsupported(fmt::format("{}/{}", flat.front().At("properties"), name),
                    "this model writes keys without quotes; use letters, digits, '_' and '-'")));
  }
  const Together schemas = SchemaReader::SchemasOfProperty(flat, properties, name);
  const auto of_member = [&](const ArgumentTypes& all) { return all.OfMember(name); };
  return CompileMember(json().Key(name), InnerPlace(schemas, of_member), schemas);
}

StatusOr<Piece> SchemaCompiler::CompileObject(const Together& flat) {
  KV_ASSIGN_OR_RETURN(Limits limits,
                      SchemaReader::LimitsOf(flat, "minProperties", "maxProperties"));
  KV_ASSIGN_OR_RETURN(const Properties properties, reader_.PropertiesOf(flat));
  const size_t count = properties.names.size();
  if (count > kMaxProperties) {
    return ResourceExhausted("{} is too large: an object may have {} properties", flat.front().path,
                             kMaxProperties);
  }
  // Properties with free names may get the same name, so only one of them can be guaranteed.
  const bool only_others = count == 0 && properties.others;
  if (limits.min > std::max<size_t>(properties.required.size(), only_others ? 1 : 0)) {
    KV_RETURN_IF_ERROR(Tolerate(Unsupported(limits.min_path, "more properties than are required")));
    limits.min = 0;
  }
  if (!only_others && (properties.others ? limits.max != kUnlimited : limits.max < count)) {
    KV_RETURN_IF_ERROR(Tolerate(Unsupported(limits.max_path, "together with named properties")));
    limits.max = kUnlimited;
  }
  // What follows if no property came yet, and if one did.
  Piece first = builder_.Empty(), later = builder_.Empty();
  if (properties.others) {
    KV_ASSIGN_OR_RETURN(const Piece other, CompileOtherProperty(flat, properties));
    first = builder_.Repeat(other, only_others ? limits.min : 0, limits.max, json().comma());
    later = builder_.Repeat(builder_.Sequence({json().comma(), other}), 0, kUnlimited);
  }
  std::vector<std::pair<std::string_view, Piece>> members;  // The last one first.
  for (size_t i = count; i-- > 0;) {
    KV_ASSIGN_OR_RETURN(const Piece member, CompileProperty(flat, properties, properties.names[i]));
    members.emplace_back(properties.names[i], member);
  }
  const auto in_order = [&](Piece begun, Piece continued) {
    for (const auto& [name, member] : members) {
      const Piece with = builder_.Sequence({member, continued});
      const Piece with_comma = builder_.Sequence({json().comma(), with});
      const bool required = properties.required.contains(name);
      begun = required ? with : builder_.Choice({with, begun});
      continued = required ? with_comma : builder_.Choice({with_comma, continued});
    }
    return begun;
  };
  std::vector<Piece> orders = {in_order(first, later)};
  if (json().notation().sorted_keys && !std::is_sorted(members.rbegin(), members.rend())) {
    // A member that is used twice becomes a rule, or each level of objects would double the program.
    for (auto& [name, member] : members) {
      const Piece rule = builder_.NewRule("member");
      builder_.Define(rule, std::exchange(member, rule));
    }
    orders = {in_order(first, later)};
    std::sort(members.rbegin(), members.rend());
    orders.push_back(in_order(first, later));
  }
  return json().Object(builder_.Choice(std::move(orders)));
}

}  // namespace
}  // namespace json_schema

StatusOr<std::vector<GrammarBuilder::Piece>> AddJsonSchemas(
    const std::vector<SchemaSource>& schemas, GrammarBuilder& builder,
    const std::vector<Notation>& notations) {
  std::vector<GrammarBuilder::Piece> pieces;
  if (schemas.empty()) return pieces;
  const auto labelled = [&](size_t i, const Status& status) {
    return schemas[i].label.empty() ? status : WithPrefix(status, schemas[i].label);
  };
  std::deque<JsonText> texts;  // The innermost first.
  for (size_t i = notations.size(); i-- > 0;) {
    texts.emplace_back(builder, notations[i], texts.empty() ? nullptr : &texts.back());
  }
  std::deque<json_schema::SchemaCompiler> compilers;
  for (size_t i = 0; i < schemas.size(); ++i) {
    const auto piece = compilers.emplace_back(schemas[i], texts.back(), builder).CompileRoot();
    // The limits of the builder are those of all schemas together.
    KV_RETURN_IF_ERROR(builder.status());
    if (!piece.ok()) return labelled(i, piece.status());
    pieces.push_back(*piece);
  }
  const std::vector<bool> finite = builder.FindFinite();
  for (size_t i = 0; i < schemas.size(); ++i) {
    if (!finite[static_cast<uint32_t>(pieces[i])])
      return labelled(i, compilers[i].ExplainEmpty(finite));
  }
  return pieces;
}

}  // namespace kvasir
