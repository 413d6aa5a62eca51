// SchemaReader: says what the JSON Schemas that apply to one value require of it together.
//
// It reads the spellings of drafts 4 to 2020-12 and of OpenAPI, whatever $schema says: they do not
// contradict each other. Errors begin with the path of the keyword. Every method pays for its work,
// and returns the error of the budget when that has ended.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "base/status.h"
#include "text/grammar/number_range.h"
#include "text/grammar/schema_references.h"
#include "text/jinja/value.h"
#include "text/work_budget.h"

namespace kvasir::json_schema {

inline constexpr int kMaxReferences = 64;  // That lead to one another without any text between.
// Within one document the dynamic references of drafts 2019 and 2020 are plain ones.
inline constexpr std::string_view kReferences[] = {"$ref", "$recursiveRef", "$dynamicRef"};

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

// A schema where it is used.
struct Located {
  const jinja::Value* schema;
  std::string path;          // "#/properties/name"
  int named_by = -1;         // Index, in its Together, of the schema whose keyword refers to it.
  bool any_of_done = false;  // A branch of it was taken.
  bool one_of_done = false;

  std::string At(std::string_view keyword) const { return fmt::format("{}/{}", path, keyword); }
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
  std::vector<std::string_view> names;            // In the order of the schemas.
  std::unordered_set<std::string_view> required;  // Part of `names`.
  bool others = false;                            // It may have properties with other names.
  // Indexes in the flat list: the schemas that describe a name, and those that describe the others.
  std::unordered_map<std::string_view, std::vector<size_t>> listed_by;
  std::vector<size_t> with_additional;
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
bool IsList(const jinja::Value& value);
bool IsFalse(const jinja::Value& value);
uint8_t TypeOf(const jinja::Value& value);
// A text that two values share exactly if JSON Schema holds them for equal.
std::string KeyOf(const jinja::Value& value);
// Also for 20.0; nullopt for other values and negative numbers. Large numbers become kUnlimited - 1.
std::optional<uint32_t> CountOf(const jinja::Value& value);
ItemKeywords ItemKeywordsOf(const jinja::Value& schema);
// The types that `keyword` says something about. `type`, `enum` and notes have none.
uint8_t TypesOfKeyword(std::string_view keyword);
// Whether a schema has only notes, $ref and allOf, so that it adds nothing to a flat list.
bool OnlyRefers(const jinja::Value& schema);

class SchemaReader {
 public:
  // Both must outlive it.
  SchemaReader(const jinja::Value* root, WorkBudget* budget)
      : references_(root), budget_(*budget) {}

  WorkBudget& budget() const { return budget_; }

  // Adds `schemas`, and all that their $ref and allOf name, to `flat`. Returns whether a $ref was
  // followed. It pays for a copy of `flat`, and for looking up each keyword in it a few times.
  StatusOr<bool> Flatten(const Together& schemas, Together* flat);
  static Status CheckKeywords(const Located& located);

  // The types that the schemas allow. If none gives a type: with `implied`, the types that their
  // keywords apply to, otherwise all.
  StatusOr<uint8_t> TypesOf(const Together& flat, bool implied) const;
  StatusOr<Literals> LiteralsOf(const Together& flat) const;
  static StatusOr<Limits> LimitsOf(const Together& flat, std::string_view min,
                                   std::string_view max);
  static StatusOr<NumberRange> RangeOf(const Together& flat);
  StatusOr<Properties> PropertiesOf(const Together& flat) const;
  static Together SchemasOfProperty(const Together& flat, const Properties& properties,
                                    std::string_view name);

 private:
  // What one call of Flatten has found.
  struct Flattening {
    Together* flat;
    std::unordered_set<const jinja::Value*> schemas = {};  // Those of `flat`.
    bool refers = false;
  };
  Status Add(const Located& located, int depth, Flattening* state);
  Status PayFor(const Located& located);

  SchemaReferences references_;
  WorkBudget& budget_;
};

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_READER_H_
