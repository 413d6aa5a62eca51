// SchemaReader: says what the JSON Schemas that apply to one value require of it together.
//
// It reads the spellings of drafts 4 to 2020-12 and of OpenAPI, whatever $schema says: they do not
// contradict each other. Errors begin with the path of the keyword. Every method pays for its work,
// and returns the error of the budget when that has ended.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/grammar/number_range.h"
#include "text/grammar/pattern_search.h"
#include "text/grammar/schema_keywords.h"
#include "text/grammar/schema_references.h"
#include "text/jinja/value.h"
#include "text/work_budget.h"

namespace kvasir::json_schema {

inline constexpr int kMaxReferences = 64;  // That lead to one another without any text between.

inline constexpr std::string_view kDependencies[] = {"dependencies", "dependentRequired",
                                                     "dependentSchemas"};
inline bool IsDependency(std::string_view name) { return std::ranges::count(kDependencies, name); }

// Why a schema applies. The grammar writes fewer values than are valid: only the types that the
// keywords speak of, and only listed properties. The origin says what a schema adds to these.
enum class Origin : uint8_t {
  kSchema,     // It describes the value.
  kCondition,  // From `if` or a dependency. It may list more properties, but closes no object.
  kNegation,   // It only takes values away. Its path is that of the keyword that negates.
};

// A schema where it is used.
struct Located {
  // The keywords for which a case was taken (schema_cases.h).
  struct Decided {
    bool any_of = false, one_of = false, condition = false, negation = false;
    uint32_t dependency_count = 0;
    friend auto operator<=>(const Decided&, const Decided&) = default;
  };

  const jinja::Value* schema;
  std::string path;  // "#/properties/name"
  Origin origin = Origin::kSchema;
  int named_by = -1;  // Index, in its Together, of the schema whose keyword refers to it.
  Decided decided = {};
  bool is_branch = false;  // It stands in an anyOf or a oneOf.
  // It only tests the value, as `if` does, or lies inside such a schema.
  bool is_test = false;
  bool is_required = false;  // It describes a required property, which matters for AddsNull.

  bool describes() const { return origin != Origin::kNegation && !is_test; }
  std::string At(std::string_view keyword) const;
  // A schema of a member or an item, which stands at `place` in this one.
  Located Inner(const jinja::Value* inner, std::string_view place) const;
  // A schema of the same value, which this one names. `index` is that of this one in its Together.
  Located Named(const jinja::Value* named, std::string named_path, size_t index) const;
};
// Schemas that one value must satisfy together. All but `true` are objects or `false`. The list is
// called flat when it has everything that their $ref and allOf name.
using Together = std::vector<Located>;

// The strictest of a lower and an upper limit on a length or a count.
struct Limits {
  uint32_t min = 0, max = GrammarBuilder::kUnlimited;
  std::string min_path, max_path;  // Empty: not given.
};

// What an object has, as far as it is written here.
struct Properties {
  std::vector<std::string_view> names;              // In the order of the schemas.
  std::unordered_set<std::string_view> named;       // The same names.
  std::map<std::string_view, Occurrence> required;  // Only a negation requires unnamed ones.
  std::unordered_set<std::string_view> mandatory;   // Those that a describing schema requires.
  bool others = false;                              // It may have properties with other names,
  bool any_name = false;  // and these need not match one of patternProperties.
  // Indexes in the flat list: the schemas that describe a name, and those that describe the others.
  std::unordered_map<std::string_view, std::vector<size_t>> listed_by;
  std::vector<size_t> with_unnamed;

  bool CanHave(std::string_view name) const { return others || named.contains(name); }
};

// The keywords of one schema for the first items of an array, and for the later ones.
struct ItemKeywords {
  std::string_view first, later;
};

// The values that enum and const leave; nullopt without these keywords.
using Literals = std::optional<std::vector<const jinja::Value*>>;

Status Wrong(std::string_view path, std::string_view what);
Status Unsupported(std::string_view path, std::string_view why = "");

// nullptr if `object` is no object or lacks the member.
const jinja::Value* Find(const jinja::Value& object, std::string_view name);
// The members or the items of a keyword's value. Empty if it is missing or has another type.
std::span<const std::pair<jinja::Value, jinja::Value>> EntriesOf(const jinja::Value& schema,
                                                                 std::string_view keyword);
std::span<const jinja::Value> ListOf(const jinja::Value& schema, std::string_view keyword);
// The value of `keyword`, if the schema has a `not` with only this keyword. Otherwise nullptr.
const jinja::Value* FindNegated(const Located& located, std::string_view keyword);
bool IsList(const jinja::Value& value);
bool IsFalse(const jinja::Value& value);
bool AllowsAll(const jinja::Value& schema);  // It is `true` or {}.
Decimal DecimalOf(const jinja::Value& number);
uint8_t TypeOf(const jinja::Value& value);
// A text that two values share exactly if JSON Schema holds them for equal.
std::string KeyOf(const jinja::Value& value);
// Also for 20.0; nullopt for other values and negative numbers. Large numbers become kUnlimited - 1.
std::optional<uint32_t> CountOf(const jinja::Value& value);
ItemKeywords ItemKeywordsOf(const jinja::Value& schema);
// Whether a schema has only annotations, $ref and allOf, so that it adds nothing to a flat list.
bool OnlyRefers(const jinja::Value& schema);
// The one exception to the standard. OpenAI's guide writes an optional choice as a required property
// with {"type": ["string", "null"], "enum": ["a"]}. By the standard, a model would have to invent a
// value. So this says whether null counts as a value of the schema's enum.
bool AddsNull(const Located& located);

class SchemaReader {
 public:
  // Both must outlive it.
  SchemaReader(const jinja::Value* root, WorkBudget* budget)
      : references_(root), patterns_(budget), budget_(*budget) {}

  WorkBudget& budget() const { return budget_; }
  SchemaReferences& references() { return references_; }
  PatternSearch& patterns() { return patterns_; }

  // These make {name: value}, a list, and a schema for `types`, with integers if it has fractions.
  // Equal arguments give the same address, so that recursion through derived schemas is recognized.
  const jinja::Value& Derive(std::string_view name, const jinja::Value& value) {
    return Keep(jinja::Value::Dict({{name, value}}));
  }
  const jinja::Value& DeriveList(jinja::ValueList items) {
    return Keep(jinja::Value::Sequence(std::move(items)));
  }
  const jinja::Value& DeriveTypes(uint8_t types);

  // Adds `schemas`, and all that their $ref and allOf name, to `flat`. Returns whether a $ref was
  // followed. It pays for a copy of `flat`, and for looking up each keyword in it a few times.
  StatusOr<bool> Flatten(const Together& schemas, Together* flat);
  StatusOr<Together> Flattened(const Together& schemas, Together flat = {});
  // Refuses malformed and unsupported keywords that apply to values of `types`.
  static Status CheckKeywords(const Located& located, uint8_t types);

  // The types that the schemas allow. If none gives a type: with `implied`, the types that their
  // keywords apply to, otherwise all.
  StatusOr<uint8_t> TypesOf(const Together& flat, bool implied) const;
  StatusOr<Literals> LiteralsOf(const Together& flat) const;
  static StatusOr<Limits> LimitsOf(const Together& flat, std::string_view min,
                                   std::string_view max);
  static StatusOr<NumberRange> RangeOf(const Together& flat);
  StatusOr<Properties> PropertiesOf(const Together& flat) const;
  static StatusOr<Decimal> StepOf(const jinja::Value& given, std::string_view path);  // multipleOf
  StatusOr<Together> SchemasOfProperty(const Together& flat, const Properties& properties,
                                       std::string_view name);
  Together SchemasOfItem(const Together& flat, size_t index) const;
  // The values of a keyword that has one schema, such as propertyNames.
  static Together SchemasOf(const Together& flat, std::string_view keyword);

 private:
  // What one call of Flatten has found.
  struct Flattening {
    Together* flat;
    std::unordered_set<const jinja::Value*> schemas = {};  // Those of `flat`.
    bool refers = false;
  };
  Status Add(const Located& located, int depth, Flattening* state);
  Status PayFor(const Located& located);
  const jinja::Value& Keep(const jinja::Value& value);

  SchemaReferences references_;
  PatternSearch patterns_;
  std::unordered_map<std::string, jinja::Value> derived_;
  const jinja::Value null_ = jinja::Value::None();  // LiteralsOf points to it.
  WorkBudget& budget_;
};

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_
