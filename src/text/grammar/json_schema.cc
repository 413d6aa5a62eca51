#include "text/grammar/json_schema.h"

#include <algorithm>
#include <cmath>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "text/grammar/argument_types.h"
#include "text/grammar/bare_values.h"
#include "text/grammar/json_text.h"
#include "text/grammar/schema_cases.h"
#include "text/grammar/schema_reader.h"
#include "text/grammar/schema_scalars.h"
#include "text/grammar/schema_validator.h"

namespace kvasir {
namespace json_schema {
namespace {

using jinja::Kind;
using jinja::Value;
using Piece = GrammarBuilder::Piece;

constexpr uint32_t kUnlimited = GrammarBuilder::kUnlimited;
constexpr size_t kMaxCompiled = 20'000;  // Schemas, each counted as often as it is used.
constexpr size_t kMaxProperties = 1000;  // The limit for one object.
constexpr size_t kMaxNameClasses = 64;   // Combinations of patternProperties that a name can match.
// The automaton follows all cases of a value side by side, and in each one all properties that may
// come next (GrammarStates::kMaxReadings).
constexpr size_t kMaxCases = 100;
constexpr size_t kMaxUnordered = 1500;
constexpr size_t kReadingsPerValue = 15;  // Each object counts as at least so many properties.

class SchemaCompiler {
 public:
  SchemaCompiler(const SchemaSource& source, JsonText& json, GrammarBuilder& builder)
      : root_(source.schema),
        tolerance_(source.unenforced_count, &builder),
        builder_(builder),
        place_{&json},
        reader_(&root_, &builder.budget()),
        validator_(&reader_),
        scalars_(&builder, &tolerance_) {
    if (tolerance_.strict() && json.inner().has_bare_strings()) {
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
      if (finite[static_cast<uint32_t>(part)] || path.empty()) continue;
      return Wrong(path, "allows no value: its keywords exclude each other");
    }
    return Wrong("#", "allows no value");
  }

 private:
  using Member = GrammarBuilder::Member;
  // The schemas of a flat list that restrict the value, and the cases that were taken in them.
  // The flags are Located::is_test, and whether Located::is_required can change the values.
  using RuleKey = std::vector<std::tuple<const Value*, Origin, Located::Decided, bool, bool>>;
  using PlaceKey = std::tuple<const JsonText*, uint8_t, uint8_t, bool, std::vector<const Value*>>;
  // Sums over all cases of one value.
  struct Tally {
    size_t case_count = 0;       // Without the branches of anyOf and oneOf.
    size_t unordered_count = 0;  // Properties that may come first.
  };
  // Where a value stands. The types matter only for the bare values (bare_values.h) of a strict
  // schema.
  struct Place {
    JsonText* json;                             // Writes the value.
    uint8_t types = kAnyType;                   // Its reader knows no others.
    uint8_t mistakable = kNoType;               // No string may look like one of these types.
    std::optional<ArgumentTypes> read_as = {};  // Set if its members and items are bare values.
    bool bare_key = false;                      // The value is a key without quotes.
    std::shared_ptr<Tally> tally = std::make_shared<Tally>();

    PlaceKey key() const {
      return {json, types, mistakable, bare_key,
              read_as.has_value() ? read_as->schemas() : std::vector<const Value*>()};
    }
  };
  struct OpenRule {
    Piece rule;
    Together flat;
    Place place;
  };

  JsonText& json() const { return *place_.json; }

  Status Tolerate(Status refusal) { return tolerance_.Tolerate(std::move(refusal)); }
  // `compiled`, or, if its error is tolerated, any value of the types that `flat` names.
  StatusOr<Piece> OrAny(StatusOr<Piece> compiled, const Together& flat);
  // The place of a member or an item. `of_inner` finds its ArgumentTypes from those of this value.
  template <typename OfInner>
  StatusOr<Place> InnerPlace(const Together& schemas, OfInner of_inner);
  StatusOr<Piece> CompileAt(Place place, const Together& schemas);
  StatusOr<Piece> CompileMember(Piece key, const StatusOr<Place>& place, const Together& schemas);
  // The values that satisfy `flat`, of which all references were followed, and `others`.
  StatusOr<Piece> Compile(const Together& others, Together flat = {});
  StatusOr<Piece> CompileFlat(Together flat);
  StatusOr<Piece> CompileCases(const Together& flat, Decision decision);
  StatusOr<Piece> CompileLiterals(Together flat, const std::vector<const Value*>& literals);
  StatusOr<Piece> CompileTypes(const Together& flat, uint8_t types);
  StatusOr<Piece> CompileArray(const Together& flat);
  // Item `index`, or with `and_later` any from there on. It also satisfies `more`.
  StatusOr<Piece> CompileItem(const Together& flat, size_t index, bool and_later,
                              const Together& more = {});
  StatusOr<Piece> CompileUniqueItems(const Together& flat, const Limits& limits,
                                     const Located& unique);
  StatusOr<Piece> CompileContains(const Together& flat, const Limits& limits, Located wanted);
  // Adds at least all values that the schemas allow. Returns false if they are too many.
  StatusOr<bool> ListValues(const Together& schemas, Together flat,
                            std::map<std::string, Value>* values);
  StatusOr<Piece> CompileObject(const Together& flat);
  StatusOr<Piece> CompileProperty(const Together& flat, const Properties& properties,
                                  std::string_view name);
  StatusOr<Piece> CompileOtherProperties(const Together& flat, const Properties& properties);
  // A property whose name satisfies `matched`, and no other pattern of patternProperties.
  StatusOr<Piece> CompileOtherProperty(const Together& flat, const Properties& properties,
                                       const Together& matched);
  Piece InSchemaOrder(const std::vector<Member>& members);

  const Value& root_;
  Tolerance tolerance_;
  GrammarBuilder& builder_;
  Place place_;  // The value that is being compiled stands here.
  SchemaReader reader_;
  SchemaValidator validator_;
  ScalarCompiler scalars_;
  std::vector<std::pair<Piece, std::string>> compiled_;  // With their paths, the inner ones first.
  std::map<std::pair<PlaceKey, RuleKey>, Piece> rules_;
  std::deque<OpenRule> open_rules_;
};

StatusOr<Piece> SchemaCompiler::OrAny(StatusOr<Piece> compiled, const Together& flat) {
  if (compiled.ok()) return compiled;
  KV_RETURN_IF_ERROR(Tolerate(compiled.status()));
  for (const Located& located : flat) {
    const Value* const type = Find(*located.schema, "type");
    if (type == nullptr) continue;
    compiled = CompileFlat({{&reader_.Derive("type", *type), located.path}});
    if (compiled.ok()) return compiled;
  }
  return place_.bare_key ? json().OtherKey({}) : json().value();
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

// g++ 12 takes the empty optional in the swap for uninitialized memory.
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wmaybe-uninitialized"
StatusOr<Piece> SchemaCompiler::CompileAt(Place place, const Together& schemas) {
  std::swap(place_, place);
  StatusOr<Piece> piece = Compile(schemas);
  place_ = std::move(place);
  return piece;
}
#pragma GCC diagnostic pop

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
  const bool is_whole_value = flat.empty();
  // A case without values is no fault, so ExplainEmpty does not get its path.
  const bool is_case = !is_whole_value || others.empty() || others.back().origin != Origin::kSchema;
  const std::string path = is_case ? "" : others.front().path;
  const StatusOr<bool> refers = reader_.Flatten(others, &flat);
  if (!refers.ok()) return OrAny(refers.status(), flat);
  // All places that merely refer to a schema share its rule, and all cases share their members.
  std::pair<PlaceKey, RuleKey> key = {place_.key(), {}};
  bool may_recur = *refers;
  for (const Located& located : flat) {
    if (OnlyRefers(*located.schema)) continue;
    const bool has_branches = Find(*located.schema, "anyOf") || Find(*located.schema, "oneOf");
    const bool may_add_null = AddsNull(located) || (located.is_required && has_branches);
    key.second.emplace_back(located.schema, located.origin, located.decided, located.is_test,
                            may_add_null);
    // A negation follows references too, without adding them to the flat list.
    may_recur = may_recur || (is_whole_value && located.origin == Origin::kNegation);
  }
  if (const auto found = rules_.find(key); found != rules_.end()) {
    found->second = builder_.AsRule(found->second);
    return compiled_.emplace_back(found->second, path).first;
  }
  Piece piece{};
  if (may_recur) {
    piece = builder_.NewRule(flat.front().path);
    open_rules_.push_back({piece, std::move(flat), place_});
  } else {
    KV_ASSIGN_OR_RETURN(piece, OrAny(CompileFlat(flat), flat));
  }
  rules_.emplace(std::move(key), piece);
  return compiled_.emplace_back(piece, path).first;
}

StatusOr<Piece> SchemaCompiler::CompileFlat(Together flat) {
  KV_ASSIGN_OR_RETURN(const uint8_t allowed, reader_.TypesOf(flat, /*implied=*/false));
  if (allowed == kNoType) return builder_.Never();
  KV_ASSIGN_OR_RETURN(const Literals literals, reader_.LiteralsOf(flat));
  if (literals.has_value()) return CompileLiterals(std::move(flat), *literals);
  if (const std::optional<Decision> decision = TakeDecision(&flat))
    return CompileCases(flat, *decision);
  KV_ASSIGN_OR_RETURN(const uint8_t named, reader_.TypesOf(flat, /*implied=*/true));
  uint8_t types = named & place_.types;
  bool constrained = named != kAnyType;
  for (const Located& located : flat) {
    KV_RETURN_IF_ERROR(Tolerate(SchemaReader::CheckKeywords(located, types)));
    for (const auto& [keyword, given] : located.schema->dict().entries) {
      constrained =
          constrained || TypesOfKeyword(keyword.view()) != kNoType || keyword.view() == "not";
    }
  }
  if (!constrained) {
    if (types == kAnyType && place_.mistakable == kNoType) return json().value();
    // The reader follows the schemas of other branches here, which may be recursive.
    if (place_.read_as.has_value()) types &= static_cast<uint8_t>(~(kArray | kObject));
  }
  return CompileTypes(flat, types);
}

StatusOr<Piece> SchemaCompiler::CompileCases(const Together& flat, Decision decision) {
  const std::string path = flat[decision.index].At(decision.keyword);
  StatusOr<Cases> cases = CasesOf(reader_, validator_, flat, decision);
  KV_RETURN_IF_ERROR(builder_.status());
  if (cases.ok() && !decision.keyword.ends_with("Of")) {
    if (decision.keyword != "not") {
      std::erase_if(*cases, [&](const Together& each) {
        return validator_.PossibleTypes(each, flat).value_or(kAnyType) == kNoType;
      });
    }
    Tally& tally = *place_.tally;
    if (cases->size() > 1) {
      tally.case_count += cases->size() - 1;
      if (tally.case_count > kMaxCases || tally.unordered_count > kMaxUnordered) {
        cases = Unsupported(path, "it has too many cases together with the other keywords");
      }
    }
  } else if (cases.ok() && !tolerance_.strict() &&
             HasHiddenBranch(reader_, validator_, flat, *cases)) {
    // Tools often say oneOf for anyOf. Their authors do not mean a branch to be impossible.
    KV_RETURN_IF_ERROR(Tolerate(Unsupported(path)));
    for (Together& each : *cases) each.resize(1);
  }
  KV_RETURN_IF_ERROR(Tolerate(cases.status()));
  if (!cases.ok()) return Compile({}, flat);
  std::vector<Piece> choices;
  for (const Together& each : *cases) {
    KV_ASSIGN_OR_RETURN(const Piece piece, Compile(each, flat));
    choices.push_back(piece);
  }
  return builder_.Choice(std::move(choices));
}

// The values of enum or const that satisfy the keywords beside them.
StatusOr<Piece> SchemaCompiler::CompileLiterals(Together flat,
                                                const std::vector<const Value*>& literals) {
  // The branches of a oneOf were compared without the values that a negation may bring.
  const bool negates = std::ranges::count(flat, Origin::kNegation, &Located::origin) > 0;
  for (Located& located : flat) {
    located.decided = {.any_of = located.decided.any_of,
                       .one_of = located.decided.one_of && !negates};
  }
  const std::string& path = flat.front().path;
  std::vector<Piece> choices;
  for (const Value* const literal : literals) {
    if (!(TypeOf(*literal) & place_.types)) continue;
    const StatusOr<bool> valid = validator_.Satisfies(flat, *literal);
    KV_RETURN_IF_ERROR(Tolerate(valid.status()));
    if (!valid.value_or(true)) continue;
    if (place_.read_as.has_value() && (TypeOf(*literal) & (kArray | kObject))) {
      return Unsupported(
          path,
          "this model writes no quotes, so enum and const must not have arrays or objects here");
    }
    if (place_.mistakable != kNoType && literal->is(Kind::kString)) {
      const std::string lookalikes = PatternOfLookalikes(place_.mistakable);
      if (reader_.patterns().Matches(lookalikes, literal->view(), path).value_or(true)) continue;
    }
    if (!place_.bare_key) {
      choices.push_back(json().Literal(*literal));
    } else if (json().IsPlainKey(literal->view())) {
      choices.push_back(json().Key(literal->view()));
    }
  }
  return builder_.Choice(std::move(choices));
}

StatusOr<Piece> SchemaCompiler::CompileTypes(const Together& flat, uint8_t types) {
  jinja::ValueList excluded;
  for (const Located& located : flat) {
    const Value* const values = FindNegated(located, "enum");
    if (values == nullptr) continue;
    if (!IsList(*values)) return Wrong(located.At("not/enum"), "must be an array");
    KV_RETURN_IF_ERROR(builder_.budget().Pay(4 * static_cast<uint64_t>(values->weight())));
    for (const Value& value : values->items()) {
      excluded.push_back(value);
      if (!(TypeOf(value) & types & (kArray | kObject))) continue;
      KV_RETURN_IF_ERROR(
          Tolerate(Unsupported(located.At("not"), "it excludes a constant array or object")));
    }
  }
  std::vector<Piece> choices;
  for (const Value& word : {Value::None(), Value::Bool(true), Value::Bool(false)}) {
    if (!(types & TypeOf(word)) || std::ranges::count(excluded, KeyOf(word), KeyOf) > 0) continue;
    choices.push_back(json().Literal(word));
  }
  if (types & kNumber) {
    KV_ASSIGN_OR_RETURN(choices.emplace_back(),
                        scalars_.Number(flat, excluded, !(types & kFraction), json()));
  }
  if (types & kString) {
    const ScalarCompiler::Style style = {place_.json, place_.mistakable, place_.bare_key};
    KV_ASSIGN_OR_RETURN(choices.emplace_back(), scalars_.String(flat, excluded, style));
  }
  if (types & kArray) {
    KV_ASSIGN_OR_RETURN(choices.emplace_back(), CompileArray(flat));
  }
  if (types & kObject) {
    KV_ASSIGN_OR_RETURN(choices.emplace_back(), CompileObject(flat));
  }
  return builder_.Choice(std::move(choices));
}

StatusOr<Piece> SchemaCompiler::CompileItem(const Together& flat, size_t index, bool and_later,
                                            const Together& more) {
  Together schemas = reader_.SchemasOfItem(flat, index);
  schemas.insert(schemas.end(), more.begin(), more.end());
  const auto of_item = [&](const ArgumentTypes& all) { return all.OfItem(index, and_later); };
  KV_ASSIGN_OR_RETURN(Place place, InnerPlace(schemas, of_item));
  KV_ASSIGN_OR_RETURN(const Piece value, CompileAt(std::move(place), schemas));
  return json().Item(value);
}

StatusOr<bool> SchemaCompiler::ListValues(const Together& schemas, Together flat,
                                          std::map<std::string, Value>* values) {
  KV_RETURN_IF_ERROR(reader_.Flatten(schemas, &flat).status());
  KV_ASSIGN_OR_RETURN(const Literals literals, reader_.LiteralsOf(flat));
  KV_ASSIGN_OR_RETURN(const uint8_t types, reader_.TypesOf(flat, /*implied=*/false));
  KV_ASSIGN_OR_RETURN(const NumberRange range, SchemaReader::RangeOf(flat));
  const auto add = [&](const Value& value) { values->emplace(KeyOf(value), value); };
  if (literals.has_value()) {
    for (const Value* const literal : *literals) add(*literal);
  } else if (const std::optional<Decision> decision = TakeDecision(&flat)) {
    KV_ASSIGN_OR_RETURN(const Cases cases, CasesOf(reader_, validator_, flat, *decision));
    for (const Together& each : cases) {
      KV_ASSIGN_OR_RETURN(const bool few, ListValues(each, flat, values));
      if (!few) return false;
    }
  } else {
    if (types & ~(kNull | kBoolean | kInteger)) return false;
    for (const Value& word : {Value::None(), Value::Bool(true), Value::Bool(false)}) {
      if (types & TypeOf(word)) add(word);
    }
    if (!(types & kInteger)) return true;
    constexpr int kMaxExactDigits = 15;
    if (!range.low || !range.high ||
        std::max(range.low->point, range.high->point) > kMaxExactDigits)
      return false;
    const int64_t first = std::llround(range.low->ToDouble()),
                  last = std::llround(range.high->ToDouble());
    for (int64_t i = first; i <= last && values->size() <= kMaxProperties; ++i) add(Value::Int(i));
    builder_.budget().Spend(4 * values->size());
  }
  return values->size() <= kMaxProperties;
}

// The items are an unordered list of all their possible values.
StatusOr<Piece> SchemaCompiler::CompileUniqueItems(const Together& flat, const Limits& limits,
                                                   const Located& unique) {
  std::map<std::string, Value> values;
  KV_ASSIGN_OR_RETURN(const bool few, ListValues(reader_.SchemasOfItem(flat, 0), {}, &values));
  if (!few)
    return Unsupported(
        unique.path, fmt::format("the items must have at most {} possible values", kMaxProperties));
  std::vector<Member> members;
  for (const auto& [key, value] : values) {
    KV_ASSIGN_OR_RETURN(
        const Piece item,
        CompileItem(flat, 0, true, {{&reader_.Derive("const", value), unique.path}}));
    if (item != builder_.Never()) members.push_back({item, Occurrence::kOptional});
  }
  return json().Array(builder_.AnyOrder(members, limits.min, limits.max, json().item_comma()));
}

// The items are an unordered list of the wanted one and any others.
StatusOr<Piece> SchemaCompiler::CompileContains(const Together& flat, const Limits& limits,
                                                Located wanted) {
  KV_ASSIGN_OR_RETURN(const Limits times,
                      SchemaReader::LimitsOf(flat, "minContains", "maxContains"));
  if (limits.min > 2 || !times.max_path.empty() || (!times.min_path.empty() && times.min != 1)) {
    return Unsupported(wanted.path, "together with minContains, maxContains or minItems above 2");
  }
  if (limits.max == 0) return builder_.Never();
  wanted.origin = std::max(wanted.origin, Origin::kCondition);
  KV_ASSIGN_OR_RETURN(const Piece any, CompileItem(flat, 0, true));
  KV_ASSIGN_OR_RETURN(const Piece one, CompileItem(flat, 0, true, {wanted}));
  // The sequence makes the pieces differ, even if their schemas are equal.
  const std::vector<Member> members = {
      {builder_.Sequence({one, builder_.Empty()}), Occurrence::kOnce},
      {any, Occurrence::kRepeated}};
  const uint32_t max = limits.max == kUnlimited ? kUnlimited : limits.max - 1;
  return json().Array(
      builder_.AnyOrder(members, limits.min == 2 ? 1 : 0, max, json().item_comma()));
}

StatusOr<Piece> SchemaCompiler::CompileArray(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat, "minItems", "maxItems"));
  uint32_t count = 0;   // Items that have schemas of their own.
  bool closed = false;  // There are no others.
  for (const Located& located : flat) {
    const ItemKeywords keywords = ItemKeywordsOf(*located.schema);
    if (!Find(*located.schema, keywords.first)) continue;
    const size_t size = ListOf(*located.schema, keywords.first).size();
    if (size > kMaxProperties) {
      return ResourceExhausted("{} is too large: a tuple may have {} items",
                               located.At(keywords.first), kMaxProperties);
    }
    count = std::max(count, static_cast<uint32_t>(size));
    closed =
        closed || (located.origin == Origin::kSchema && !Find(*located.schema, keywords.later));
  }
  const Piece comma = json().item_comma();
  const uint32_t max = closed && limits.min <= count ? std::min(limits.max, count) : limits.max;
  // All items with schemas of their own come, unless minItems asks for fewer.
  const uint32_t min = limits.min_path.empty() ? std::min(count, max) : limits.min;
  if (min > max) return builder_.Never();
  const Together contained = SchemaReader::SchemasOf(flat, "contains");
  for (const Located& unique : SchemaReader::SchemasOf(flat, "uniqueItems")) {
    if (IsFalse(*unique.schema) || max <= 1) continue;
    StatusOr<Piece> piece = Unsupported(unique.path, "together with a tuple or contains");
    if (count == 0 && contained.empty()) piece = CompileUniqueItems(flat, limits, unique);
    if (piece.ok()) return piece;
    KV_RETURN_IF_ERROR(Tolerate(piece.status()));
  }
  if (!contained.empty()) {
    StatusOr<Piece> piece = Unsupported(
        contained[0].path, "an array that must contain an item may need only one, and be no tuple");
    if (count == 0 && contained.size() == 1) piece = CompileContains(flat, limits, contained[0]);
    if (piece.ok()) return piece;
    KV_RETURN_IF_ERROR(Tolerate(piece.status()));
  }
  Piece rest = builder_.Empty();
  if (max > count) {
    KV_ASSIGN_OR_RETURN(const Piece other, CompileItem(flat, count, true));
    const uint32_t most = max == kUnlimited ? max : max - count;
    const uint32_t least = min > count ? min - count : 0;
    rest = count == 0 ? builder_.Repeat(other, least, most, comma)
                      : builder_.Repeat(builder_.Sequence({comma, other}), least, most);
  }
  for (uint32_t i = std::min(count, max); i-- > 0;) {
    KV_ASSIGN_OR_RETURN(const Piece own, CompileItem(flat, i, false));
    rest = builder_.Sequence({own, rest});
    if (i > 0) rest = builder_.Sequence({comma, rest});
    if (i >= min) rest = builder_.Optional(rest);
  }
  return json().Array(rest);
}

// The schemas of a property depend on which patterns its name matches, so each combination that
// some name matches becomes a choice.
StatusOr<Piece> SchemaCompiler::CompileOtherProperties(const Together& flat,
                                                       const Properties& properties) {
  std::vector<Together> classes(1);
  std::set<std::string_view> patterns;
  for (const Located& located : flat) {
    for (const auto& entry : EntriesOf(*located.schema, "patternProperties")) {
      if (!patterns.insert(entry.first.view()).second) continue;
      const std::string path = located.At("patternProperties");
      for (size_t i = classes.size(); i-- > 0;) {
        Together matched = classes[i];
        matched.push_back({&reader_.Derive("pattern", entry.first), path, Origin::kNegation});
        KV_ASSIGN_OR_RETURN(const bool exists, scalars_.HasString(matched));
        if (exists) classes.push_back(std::move(matched));
      }
      if (classes.size() > kMaxNameClasses)
        return Unsupported(path, "its patterns overlap in too many ways");
    }
  }
  std::vector<Piece> choices;
  for (size_t i = properties.any_name ? 0 : 1; i < classes.size(); ++i) {
    KV_ASSIGN_OR_RETURN(choices.emplace_back(), CompileOtherProperty(flat, properties, classes[i]));
  }
  return builder_.Choice(std::move(choices));
}

StatusOr<Piece> SchemaCompiler::CompileOtherProperty(const Together& flat,
                                                     const Properties& properties,
                                                     const Together& matched) {
  Together of_name = SchemaReader::SchemasOf(flat, "propertyNames"), schemas;
  for (const size_t i : properties.with_unnamed) {
    const Located& located = flat[i];
    const size_t before = schemas.size();
    for (const auto& [text, schema] : EntriesOf(*located.schema, "patternProperties")) {
      const Value* const pattern = &reader_.Derive("pattern", text);
      const bool matches = std::ranges::count(matched, pattern, &Located::schema) > 0;
      of_name.push_back({matches ? pattern : &reader_.Derive("not", *pattern),
                         located.At("patternProperties"), Origin::kNegation});
      if (matches)
        schemas.push_back(located.Inner(&schema, fmt::format("patternProperties/{}", text.view())));
    }
    const Value* const others = Find(*located.schema, "additionalProperties");
    if (others != nullptr && schemas.size() == before)
      schemas.push_back(located.Inner(others, "additionalProperties"));
  }
  if (std::ranges::any_of(schemas, [](const Located& each) { return IsFalse(*each.schema); }))
    return builder_.Never();
  Piece key{};
  if (of_name.empty()) {
    key = json().OtherKey(properties.names);
  } else {
    jinja::ValueList taken;
    for (const std::string_view name : properties.names) {
      Value text = Value::String(name, /*trusted=*/false);
      if (validator_.IsValid(of_name, text).value_or(true)) taken.push_back(std::move(text));
    }
    const Value& named = reader_.Derive("enum", reader_.DeriveList(std::move(taken)));
    of_name.push_back({&reader_.Derive("not", named), of_name.front().path});
    of_name.push_back({&reader_.DeriveTypes(kString), of_name.front().path});
    const bool bare = json().has_bare_keys();
    Place place = {.json = bare ? &json() : &json().inner(), .types = kString, .bare_key = bare};
    KV_ASSIGN_OR_RETURN(key, CompileAt(std::move(place), of_name));
  }
  const auto of_others = [&](const ArgumentTypes& all) {
    return all.OfOtherMembers(properties.names);
  };
  return CompileMember(key, InnerPlace(schemas, of_others), schemas);
}

StatusOr<Piece> SchemaCompiler::CompileProperty(const Together& flat, const Properties& properties,
                                                std::string_view name) {
  if (!json().IsPlainKey(name)) {
    KV_RETURN_IF_ERROR(Tolerate(
        Unsupported(fmt::format("{}/{}", flat.front().At("properties"), name),
                    "this model writes keys without quotes; use letters, digits, '_' and '-'")));
  }
  KV_ASSIGN_OR_RETURN(const Together schemas, reader_.SchemasOfProperty(flat, properties, name));
  const auto of_member = [&](const ArgumentTypes& all) { return all.OfMember(name); };
  return CompileMember(json().Key(name), InnerPlace(schemas, of_member), schemas);
}

// Unlike unordered lists, thousands of these can be followed at once (start_merger.h).
Piece SchemaCompiler::InSchemaOrder(const std::vector<Member>& members) {
  // What follows if no property came yet, and if one did.
  Piece first = builder_.Empty(), later = builder_.Empty();
  for (size_t i = members.size(); i-- > 0;) {
    auto [member, occurrence] = members[i];
    if (occurrence == Occurrence::kRepeated)
      member = builder_.Repeat(member, 1, kUnlimited, json().comma());
    const Piece with = builder_.Sequence({member, later});
    const Piece with_comma = builder_.Sequence({json().comma(), with});
    first = IsRequired(occurrence) ? with : builder_.Choice({with, first});
    later = IsRequired(occurrence) ? with_comma : builder_.Choice({with_comma, later});
  }
  return first;
}

StatusOr<Piece> SchemaCompiler::CompileObject(const Together& flat) {
  KV_ASSIGN_OR_RETURN(const Limits limits,
                      SchemaReader::LimitsOf(flat, "minProperties", "maxProperties"));
  KV_ASSIGN_OR_RETURN(const Properties properties, reader_.PropertiesOf(flat));
  if (properties.names.size() > kMaxProperties) {
    return ResourceExhausted("{} is too large: an object may have {} properties", flat.front().path,
                             kMaxProperties);
  }
  const auto required_count = static_cast<uint32_t>(properties.required.size());
  const auto can_have = [&](const auto& entry) { return properties.CanHave(entry.first); };
  if (required_count > limits.max || !std::ranges::all_of(properties.required, can_have))
    return builder_.Never();
  uint32_t min = limits.min - std::min(limits.min, required_count);
  const uint32_t max = limits.max == kUnlimited ? kUnlimited : limits.max - required_count;
  // Properties with free names may get the same name, so only one of them can be guaranteed.
  if (properties.others && min > 1 && limits.min > properties.names.size()) {
    KV_RETURN_IF_ERROR(
        Tolerate(Unsupported(limits.min_path, "it needs several properties with free names")));
    min = 0;
  }
  const Together of_names = SchemaReader::SchemasOf(flat, "propertyNames");
  std::vector<Member> members;
  std::map<std::string_view, Piece> ordered;
  bool is_sorted = true;
  for (const std::string_view name : properties.names) {
    const auto required = properties.required.find(name);
    const Occurrence occurrence =
        required == properties.required.end() ? Occurrence::kOptional : required->second;
    const StatusOr<bool> allowed =
        validator_.IsValid(of_names, Value::String(name, /*trusted=*/false));
    KV_RETURN_IF_ERROR(Tolerate(allowed.status()));
    KV_ASSIGN_OR_RETURN(const Piece member, CompileProperty(flat, properties, name));
    members.push_back({allowed.value_or(true) ? member : builder_.Choice({}), occurrence});
    if (occurrence != Occurrence::kInOrder) continue;
    ordered[name] = members.back().piece;
    is_sorted = is_sorted && ordered.rbegin()->first == name;
  }
  if (properties.others) {
    KV_ASSIGN_OR_RETURN(const Piece other, CompileOtherProperties(flat, properties));
    members.push_back({other, Occurrence::kRepeated});
  }
  const bool may_sort = json().notation().sorted_keys && !is_sorted;
  const bool has_orders = may_sort || (members.size() > 1 && ordered.size() < members.size());
  size_t& unordered_count = place_.tally->unordered_count;
  const size_t width = std::max(members.size() - ordered.size(), kReadingsPerValue);
  if (has_orders) unordered_count += may_sort ? 2 * width : width;
  if (min == 0 && max == kUnlimited && (!has_orders || unordered_count > kMaxUnordered)) {
    return json().Object(InSchemaOrder(members));
  }
  std::vector<Piece> orders = {builder_.AnyOrder(members, min, max, json().comma())};
  if (may_sort) {
    auto next = ordered.begin();
    for (Member& member : members) {
      if (member.occurrence == Occurrence::kInOrder) member.piece = (next++)->second;
    }
    orders.push_back(builder_.AnyOrder(members, min, max, json().comma()));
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
