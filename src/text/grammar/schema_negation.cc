#include "text/grammar/schema_negation.h"

#include <algorithm>
#include <initializer_list>
#include <string>
#include <utility>

#include "text/grammar/string_formats.h"

namespace kvasir::json_schema {
namespace {

using jinja::Kind;
using jinja::Value;

class Negation {
 public:
  Negation(SchemaReader& reader, SchemaValidator& validator, const Together& flat, std::string path,
           int depth)
      : reader_(reader),
        validator_(validator),
        flat_(flat),
        path_(std::move(path)),
        depth_(depth) {}

  StatusOr<Cases> Run(const Value& negated) {
    KV_ASSIGN_OR_RETURN(Together other, reader_.Flattened({At(negated)}));
    KV_ASSIGN_OR_RETURN(const uint8_t written, reader_.TypesOf(flat_, /*implied=*/true));
    KV_ASSIGN_OR_RETURN(uint8_t possible, validator_.PossibleTypes({At(negated)}, flat_));
    if (possible == kNoType) return Cases(1);
    open_types_ = written;
    KV_ASSIGN_OR_RETURN(const uint8_t allowed, reader_.TypesOf(other, /*implied=*/false));
    if (possible & kInteger) possible |= allowed & kFraction;
    // JSON Schema has no type for the numbers that are no integers.
    if ((possible & kNumber) == kInteger)
      Settle(kFraction, {Not(Derive("multipleOf", Value::Int(1)))});
    Settle(static_cast<uint8_t>(~possible), {});
    std::erase_if(other, [&](const Located& located) {
      return std::ranges::any_of(flat_,
                                 [&](const Located& own) { return Repeats(own, *located.schema); });
    });
    if (open_types_ & kObject) KV_RETURN_IF_ERROR(AddObjects(other));
    if (open_types_ & kArray) KV_RETURN_IF_ERROR(AddArrays(other));
    for (const SizeKeywords& size : kSizeKeywords) {
      KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(other, size.min, size.max));
      if (limits.min > 0) Add(size.type, {Derive(size.max, Value::Int(limits.min - 1))});
      if (!limits.max_path.empty()) Add(size.type, {Derive(size.min, Value::Int(limits.max + 1))});
    }
    for (const Located& located : other) {
      KV_RETURN_IF_ERROR(SchemaReader::CheckKeywords(located, open_types_));
      for (const auto& [keyword, given] : located.schema->dict().entries) {
        const uint8_t about = TypesOfKeyword(keyword.view());
        if (!(open_types_ & (about == kNoType ? uint8_t{kAnyType} : about))) continue;
        KV_RETURN_IF_ERROR(AddKeyword(*located.schema, keyword.view(), given));
      }
    }
    KV_RETURN_IF_ERROR(reader_.budget().status());
    return std::move(cases_);
  }

 private:
  // How deep it looks to learn that a member cannot violate a schema. This only saves cases.
  static constexpr int kMaxLookDepth = 2;

  Located At(const Value& schema) const { return {&schema, path_, Origin::kNegation}; }
  const Value& Derive(std::string_view name, const Value& value) {
    return reader_.Derive(name, value);
  }
  const Value& Not(const Value& schema) { return Derive("not", schema); }
  const Value& Has(std::string_view name) {
    return Derive("required", reader_.DeriveList({Value::String(name, /*trusted=*/false)}));
  }
  const Value& With(std::string_view name, const Value& schema) {
    return Derive("properties", Derive(name, schema));
  }
  Status Refuse(std::string_view keyword) const {
    return Unsupported(
        path_, fmt::format("it needs values that violate '{}'{}", keyword,
                           path_.ends_with("/oneOf") ? " in another branch; use anyOf" : ""));
  }

  bool Same(const Value* a, const Value* b) const {
    if (!reader_.budget().Spend(1) || a == nullptr || b == nullptr || a->weight() != b->weight())
      return false;
    return a == b ||
           (reader_.budget().Spend(static_cast<uint64_t>(a->weight())) && jinja::Equals(*a, *b) &&
            KeyOf(*a) == KeyOf(*b) && reader_.references().ReferAlike(*a, *b));
  }
  // Whether no value of `own` violates `schema`, because they are the same. The null of an optional
  // choice does violate its enum.
  bool Repeats(const Located& own, const Value& schema) const {
    return !AddsNull(own) && Same(own.schema, &schema);
  }
  // Whether the flat list has this keyword of `schema` too, so that no value violates it.
  bool IsShared(const Value& schema, std::string_view keyword) const {
    return std::ranges::any_of(flat_, [&](const Located& own) {
      if (keyword == "enum" && AddsNull(own)) return false;
      return Same(Find(*own.schema, keyword), Find(schema, keyword));
    });
  }
  bool IsPossible(const Value& schema) {
    return validator_.PossibleTypes({At(schema)}, flat_).value_or(kAnyType) & open_types_;
  }

  // Adds the case of the values of `types` that satisfy all `schemas`.
  void Add(uint8_t types, jinja::ValueList schemas) {
    if (!(types & open_types_) || !reader_.budget().status().ok()) return;
    schemas.push_back(reader_.DeriveTypes(types & open_types_));
    const Value& all = Derive("allOf", reader_.DeriveList(std::move(schemas)));
    if (IsPossible(all)) cases_.push_back({At(all)});
  }
  // The same for a case that has all values of `types`, which then need no others.
  void Settle(uint8_t types, jinja::ValueList schemas) {
    Add(types, std::move(schemas));
    open_types_ &= ~types;
  }

  // False only if no value that is written for `own` violates `schema`.
  StatusOr<bool> CanViolate(const Together& own, const Value& schema) {
    if (AllowsAll(schema)) return false;
    KV_ASSIGN_OR_RETURN(const Together flat, reader_.Flattened(own));
    if (std::ranges::any_of(flat, [&](const Located& each) {
          return IsFalse(*each.schema) || Repeats(each, schema);
        }))
      return false;
    if (depth_ == kMaxLookDepth || !IsSettled(flat)) return true;
    const StatusOr<Cases> cases =
        Negation(reader_, validator_, flat, path_, depth_ + 1).Run(schema);
    return !cases.ok() || !cases->empty();
  }

  Status AddObjects(const Together& other) {
    KV_ASSIGN_OR_RETURN(const Properties own, reader_.PropertiesOf(flat_));
    KV_ASSIGN_OR_RETURN(const Properties theirs, reader_.PropertiesOf(other));
    for (const auto& entry : theirs.required) {
      if (!own.CanHave(entry.first)) Settle(kObject, {With(entry.first, Value::Bool(false))});
    }
    if (!(open_types_ & kObject)) return OkStatus();
    for (const auto& entry : theirs.required) {
      if (!own.required.contains(entry.first))
        Add(kObject, {With(entry.first, Value::Bool(false))});
    }
    std::vector<std::string_view> names = own.names;
    for (const std::string_view name : theirs.names) {
      if (own.others && !own.named.contains(name)) names.push_back(name);
    }
    for (const std::string_view name : names) {
      KV_ASSIGN_OR_RETURN(const Together wanted, reader_.SchemasOfProperty(other, theirs, name));
      for (const Located& each : wanted) {
        KV_ASSIGN_OR_RETURN(const Together schemas, reader_.SchemasOfProperty(flat_, own, name));
        KV_ASSIGN_OR_RETURN(const bool can, CanViolate(schemas, *each.schema));
        if (can) Add(kObject, {Has(name), With(name, Not(*each.schema))});
      }
    }
    // A member with a free name proves nothing, because a later one with that name replaces it.
    for (const Located& located : own.others ? other : Together()) {
      const bool same_patterns = IsShared(*located.schema, "patternProperties");
      const Value* const rest = Find(*located.schema, "additionalProperties");
      if (!same_patterns && Find(*located.schema, "patternProperties"))
        return Refuse("patternProperties");
      if (rest != nullptr && !AllowsAll(*rest) && (own.any_name || !same_patterns))
        return Refuse("additionalProperties");
    }
    return OkStatus();
  }

  Status AddArrays(const Together& other) {
    const auto tuple_of = [](const Located& located) {
      return ListOf(*located.schema, ItemKeywordsOf(*located.schema).first);
    };
    size_t count = 0;  // Items that have schemas of their own on either side.
    for (const Together* side : {&flat_, &other}) {
      for (const Located& located : *side) count = std::max(count, tuple_of(located).size());
    }
    KV_ASSIGN_OR_RETURN(const Limits limits, SchemaReader::LimitsOf(flat_, "minItems", "maxItems"));
    for (size_t i = 0; i <= count && i < limits.max; ++i) {
      const Together own = reader_.SchemasOfItem(flat_, i);
      for (const Located& wanted : reader_.SchemasOfItem(other, i)) {
        KV_ASSIGN_OR_RETURN(const bool can, CanViolate(own, *wanted.schema));
        if (!can) continue;
        Together both = own;
        both.push_back(wanted);
        KV_ASSIGN_OR_RETURN(const uint8_t shared, validator_.PossibleTypes(both));
        const Value& exists = Derive("minItems", Value::Int(static_cast<int64_t>(i) + 1));
        if (shared == kNoType) {
          Add(kArray, {exists});
        } else if (i < count) {
          jinja::ValueList tuple(i, Value::Bool(true));
          tuple.push_back(Not(*wanted.schema));
          Add(kArray, {exists, Derive("prefixItems", reader_.DeriveList(std::move(tuple)))});
        } else if (count == 0) {
          Add(kArray, {Derive("contains", Not(*wanted.schema))});
        } else {
          return Refuse("items");
        }
      }
    }
    return OkStatus();
  }

  Status AddKeyword(const Value& schema, std::string_view keyword, const Value& given) {
    const bool is_low = keyword == "minimum";
    if (is_low || keyword == "maximum") {
      const Value* const flag = Find(schema, is_low ? "exclusiveMinimum" : "exclusiveMaximum");
      const bool excluded = flag != nullptr && flag->is(Kind::kBool) && flag->as_bool();
      if (excluded)
        return AddKeyword(schema, is_low ? "exclusiveMinimum" : "exclusiveMaximum", given);
      Add(kNumber, {Derive(is_low ? "exclusiveMaximum" : "exclusiveMinimum", given)});
    } else if (keyword == "exclusiveMinimum" || keyword == "exclusiveMaximum") {
      if (!given.is(Kind::kBool))
        Add(kNumber, {Derive(keyword == "exclusiveMinimum" ? "maximum" : "minimum", given)});
    } else if (keyword == "if") {
      if (const Value* const then = Find(schema, "then")) Add(kAnyType, {given, Not(*then)});
      if (const Value* const rest = Find(schema, "else")) Add(kAnyType, {Not(given), Not(*rest)});
    } else if (!Restricts(keyword) || IsShared(schema, keyword)) {
      return OkStatus();
    } else if (keyword == "enum" || keyword == "pattern" || keyword == "multipleOf") {
      Add(kAnyType, {Not(Derive(keyword, given))});
    } else if (keyword == "const") {
      Add(kAnyType, {Not(Derive("enum", reader_.DeriveList({given})))});
    } else if (keyword == "not") {
      Add(kAnyType, {given});
    } else if (keyword == "anyOf" || keyword == "oneOf") {
      return AddBranches(given.items(), keyword == "oneOf");
    } else if (keyword == "contains") {
      if (Find(schema, "minContains") || Find(schema, "maxContains")) return Refuse(keyword);
      Add(kArray, {Derive("items", Not(given))});
    } else if (IsDependency(keyword)) {
      for (const auto& [name, then] : given.dict().entries) {
        KV_RETURN_IF_ERROR(reader_.budget().status());
        Add(kObject, {Has(name.view()), Not(IsList(then) ? Derive("required", then) : then)});
      }
    } else if (keyword == "propertyNames" || (keyword == "uniqueItems" && !IsFalse(given)) ||
               (keyword == "format" && given.is(Kind::kString) && FindStringFormat(given.view()))) {
      return Refuse(keyword);
    }
    return OkStatus();
  }

  // A value matches no branch, or with `only_one` also two of them.
  Status AddBranches(const jinja::ValueList& branches, bool only_one) {
    jinja::ValueList possible, none;
    for (const Value& branch : branches) {
      KV_RETURN_IF_ERROR(reader_.budget().status());
      if (validator_.PossibleTypes({At(branch)}, flat_).value_or(kAnyType) == kNoType) continue;
      for (const Value& earlier : possible) Add(kAnyType, {earlier, branch});
      if (only_one) possible.push_back(branch);
      none.push_back(Not(branch));
    }
    Add(kAnyType, std::move(none));
    return OkStatus();
  }

  SchemaReader& reader_;
  SchemaValidator& validator_;
  const Together& flat_;
  const std::string path_;
  const int depth_;
  uint8_t open_types_ = kNoType;  // Some values of these types are in no case yet.
  Cases cases_;
};

}  // namespace

StatusOr<Cases> FindViolations(SchemaReader& reader, SchemaValidator& validator,
                               const Together& flat, const Located& negated) {
  return Negation(reader, validator, flat, negated.path, 0).Run(*negated.schema);
}

}  // namespace kvasir::json_schema
