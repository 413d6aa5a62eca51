#include "text/grammar/schema_reader.h"

#include <algorithm>
#include <cmath>
#include <iterator>
#include <utility>

#include "text/grammar/string_formats.h"

namespace kvasir::json_schema {
namespace {

using jinja::Kind;
using jinja::Value;

constexpr uint64_t kStepsPerSchema = 60;
constexpr size_t kMaxEnumValues = 40'000;
constexpr size_t kMaxEnumBytes = GrammarBuilder::kMaxInstructions;

struct TypeName {
  std::string_view name;
  uint8_t types;
};
constexpr TypeName kTypeNames[] = {
    {"null", kNull},     {"boolean", kBoolean}, {"integer", kInteger}, {"number", kNumber},
    {"string", kString}, {"array", kArray},     {"object", kObject}};

StatusOr<uint8_t> NamedTypes(const Located& located, const Value& type) {
  uint8_t types = kNoType;
  for (const Value& name : IsList(type) ? type.items() : jinja::ValueList{type}) {
    uint8_t known = kNoType;
    for (const TypeName& each : kTypeNames) {
      if (name.is(Kind::kString) && each.name == name.view()) known = each.types;
    }
    if (known == kNoType) return Wrong(located.At("type"), "is not a type");
    types |= known;
  }
  return types;
}

// An unknown format, such as "int64", is an annotation, so it does not suggest a string.
uint8_t DescribedTypes(std::string_view keyword, const Value& given) {
  const bool is_format = keyword == "format" && given.is(Kind::kString);
  if (is_format && FindStringFormat(given.view()) == nullptr) return kNoType;
  return TypesOfKeyword(keyword);
}

// Whether the schema `flat[index]`, which requires `name`, is a branch that only selects among
// properties listed outside it, as {"required": ["a"]} does. Those may come in any order: otherwise
// a model that begins with the property that names its branch would be forced into another branch.
bool SelectsProperty(const Together& flat, size_t index, const Properties& properties,
                     std::string_view name) {
  if (!flat[index].is_branch) return false;
  const Value* const own = Find(*flat[index].schema, "properties");
  if (own == nullptr) return true;
  const auto listed = properties.listed_by.find(name);
  return !Find(*own, name) && listed != properties.listed_by.end() &&
         listed->second.front() < index;
}

Status NarrowByKeywords(const Located& located, bool is_low, NumberRange* range) {
  const std::string_view inclusive = is_low ? "minimum" : "maximum";
  const std::string_view exclusive = is_low ? "exclusiveMinimum" : "exclusiveMaximum";
  // In draft 4 and OpenAPI 3.0 the exclusive keyword is a flag that changes the other one.
  const Value* const flag = Find(*located.schema, exclusive);
  const bool is_flag = flag != nullptr && flag->is(Kind::kBool);
  for (const std::string_view keyword : {inclusive, exclusive}) {
    const Value* const given = Find(*located.schema, keyword);
    if (given == nullptr || (keyword == exclusive && is_flag)) continue;
    if (!(TypeOf(*given) & kNumber)) return Wrong(located.At(keyword), "must be a number");
    range->Narrow(DecimalOf(*given), is_low, keyword == exclusive || (is_flag && flag->as_bool()));
  }
  return OkStatus();
}

}  // namespace

Status Wrong(std::string_view path, std::string_view what) {
  return InvalidArgument("{} {}", path, what);
}

Status Unsupported(std::string_view path, std::string_view why) {
  return InvalidArgument("{} is not supported{}{}", path, why.empty() ? "" : ": ", why);
}

const Value* Find(const Value& object, std::string_view name) {
  return object.is(Kind::kDict) ? object.dict().Find(name) : nullptr;
}

bool IsList(const Value& value) { return value.is_sequence(jinja::SequenceType::kList); }
bool IsFalse(const Value& value) { return value.is(Kind::kBool) && !value.as_bool(); }

bool AllowsAll(const Value& schema) {
  return schema.is(Kind::kDict) ? schema.dict().entries.empty() : !IsFalse(schema);
}
Decimal DecimalOf(const Value& number) { return Decimal::Parse(jinja::ToText(number).view()); }

std::span<const std::pair<Value, Value>> EntriesOf(const Value& schema, std::string_view keyword) {
  const Value* const object = Find(schema, keyword);
  if (object == nullptr || !object->is(Kind::kDict)) return {};
  return object->dict().entries;
}

std::span<const Value> ListOf(const Value& schema, std::string_view keyword) {
  const Value* const list = Find(schema, keyword);
  if (list == nullptr || !IsList(*list)) return {};
  return list->items();
}

uint8_t TypeOf(const Value& value) {
  if (value.is(Kind::kNone)) return kNull;
  if (value.is(Kind::kBool)) return kBoolean;
  if (value.is(Kind::kInt)) return kInteger;
  if (value.is(Kind::kFloat)) return DecimalOf(value).is_whole() ? kInteger : kFraction;
  if (value.is(Kind::kString)) return kString;
  return value.is(Kind::kDict) ? kObject : kArray;
}

std::string KeyOf(const Value& value) {
  // Python holds 1 and true for equal, JSON Schema does not.
  if (value.is(Kind::kBool)) return value.as_bool() ? "true" : "false";
  if (!value.is(Kind::kDict) && !IsList(value)) return jinja::HashKey(value).value_or("");
  std::vector<std::string> parts;
  if (IsList(value)) {
    for (const Value& item : value.items()) parts.push_back(KeyOf(item));
  } else {
    for (const auto& [name, member] : value.dict().entries) {
      parts.push_back(fmt::format("{}:{}{}", name.view().size(), name.view(), KeyOf(member)));
    }
    std::sort(parts.begin(), parts.end());
  }
  std::string key = IsList(value) ? "[" : "{";
  for (const std::string& part : parts) key += fmt::format("{}:{}", part.size(), part);
  return key;
}

std::optional<uint32_t> CountOf(const Value& value) {
  if (TypeOf(value) != kInteger || !(value.as_double() >= 0)) return std::nullopt;
  return static_cast<uint32_t>(std::fmin(value.as_double(), GrammarBuilder::kUnlimited - 1));
}

ItemKeywords ItemKeywordsOf(const Value& schema) {
  const Value* const items = Find(schema, "items");
  // Drafts before 2020 write a tuple as a list of `items`.
  const bool old_tuple = items != nullptr && IsList(*items) && !Find(schema, "prefixItems");
  return old_tuple ? ItemKeywords{"items", "additionalItems"}
                   : ItemKeywords{"prefixItems", "items"};
}

bool OnlyRefers(const Value& schema) {
  const auto restricts = [](const auto& entry) { return Restricts(entry.first.view()); };
  return schema.is(Kind::kDict) && std::ranges::none_of(schema.dict().entries, restricts);
}

bool AddsNull(const Located& located) {
  const auto is_null = [](const Value& name) {
    return name.is(Kind::kString) && name.view() == "null";
  };
  return located.is_required && Find(*located.schema, "enum") != nullptr &&
         std::ranges::any_of(ListOf(*located.schema, "type"), is_null);
}

const Value* FindNegated(const Located& located, std::string_view keyword) {
  const Value* const negated = Find(*located.schema, "not");
  const Value* const given = negated == nullptr ? nullptr : Find(*negated, keyword);
  return given != nullptr && negated->dict().entries.size() == 1 ? given : nullptr;
}

std::string Located::At(std::string_view keyword) const {
  return origin == Origin::kNegation ? path : fmt::format("{}/{}", path, keyword);
}

Located Located::Inner(const Value* inner, std::string_view place) const {
  return {.schema = inner,
          .path = At(place),
          .origin = origin == Origin::kNegation ? origin : Origin::kSchema,
          .is_test = is_test};
}

Located Located::Named(const Value* named, std::string named_path, size_t index) const {
  return {.schema = named,
          .path = std::move(named_path),
          .origin = origin,
          .named_by = static_cast<int>(index),
          .is_test = is_test,
          .is_required = is_required};
}

const Value& SchemaReader::Keep(const Value& value) {
  std::string key = IsList(value) ? "[" : "{";
  const auto add = [&](const Value& part) {
    const bool has_parts = (TypeOf(part) & (kArray | kObject)) != 0;
    const std::string id =
        has_parts ? fmt::format("{}", static_cast<const void*>(part.object())) : KeyOf(part);
    key += fmt::format("{}:{}", id.size(), id);
  };
  if (IsList(value)) {
    for (const Value& item : value.items()) add(item);
  } else {
    for (const auto& [name, member] : value.dict().entries) {
      add(name);
      add(member);
    }
  }
  budget_.Spend(kStepsPerSchema + key.size());
  return derived_.try_emplace(std::move(key), value).first->second;
}

const Value& SchemaReader::DeriveTypes(uint8_t types) {
  jinja::ValueList names;
  for (const TypeName& each : kTypeNames) {
    const uint8_t own = each.types == kNumber ? uint8_t{kFraction} : each.types;
    if (types & own) names.push_back(Value::String(each.name, /*trusted=*/false));
  }
  return Derive("type", DeriveList(std::move(names)));
}

StatusOr<Together> SchemaReader::Flattened(const Together& schemas, Together flat) {
  KV_RETURN_IF_ERROR(Flatten(schemas, &flat).status());
  return flat;
}

StatusOr<bool> SchemaReader::Flatten(const Together& schemas, Together* flat) {
  Flattening state{flat};
  for (const Located& located : *flat) {
    KV_RETURN_IF_ERROR(PayFor(located));
    state.schemas.insert(located.schema);
  }
  for (const Located& located : schemas) KV_RETURN_IF_ERROR(Add(located, 0, &state));
  return state.refers;
}

Status SchemaReader::PayFor(const Located& located) {
  const Value& schema = *located.schema;
  const size_t keyword_count = schema.is(Kind::kDict) ? schema.dict().entries.size() : 0;
  return budget_.Pay(kStepsPerSchema + 4 * keyword_count + located.path.size() / 2);
}

Status SchemaReader::Add(const Located& located, int depth, Flattening* state) {
  KV_RETURN_IF_ERROR(PayFor(located));
  Together& flat = *state->flat;
  const Value& schema = *located.schema;
  if (schema.is(Kind::kBool) && schema.as_bool()) return OkStatus();
  if (!IsFalse(schema) && !schema.is(Kind::kDict)) {
    return Wrong(located.path, "must be an object, true or false");
  }
  if (depth > kMaxReferences) {
    return ResourceExhausted("{} is behind more than {} levels of $ref and allOf", located.path,
                             kMaxReferences);
  }
  if (!state->schemas.insert(&schema).second) {
    for (int i = located.named_by; i >= 0; i = flat[static_cast<size_t>(i)].named_by) {
      if (flat[static_cast<size_t>(i)].schema == &schema) {
        return Wrong(located.path, "refers to itself");
      }
    }
    return OkStatus();
  }
  const size_t index = flat.size();
  flat.push_back(located);
  for (const std::string_view keyword : kReferences) {
    const Value* const reference = Find(schema, keyword);
    if (reference == nullptr) continue;
    const StatusOr<const Value*> target = references_.Resolve(schema, keyword);
    if (!target.ok()) return Wrong(located.At(keyword), MessageOf(target.status()));
    state->refers = true;
    const std::string_view path =
        located.origin == Origin::kNegation ? located.path : reference->view();
    KV_RETURN_IF_ERROR(Add(located.Named(*target, std::string(path), index), depth + 1, state));
  }
  if (const Value* const all = Find(schema, "allOf")) {
    if (!IsList(*all)) return Wrong(located.At("allOf"), "must be an array");
    for (size_t i = 0; i < all->items().size(); ++i) {
      const Located part =
          located.Named(&all->items()[i], located.At(fmt::format("allOf/{}", i)), index);
      KV_RETURN_IF_ERROR(Add(part, depth + 1, state));
    }
  }
  return OkStatus();
}

Status SchemaReader::CheckKeywords(const Located& located, uint8_t types) {
  if (!located.schema->is(Kind::kDict)) return OkStatus();
  for (const auto& [key, given] : located.schema->dict().entries) {
    const std::string_view name = key.view();
    const uint8_t about = TypesOfKeyword(name);
    if (about != kNoType && !(about & types)) continue;
    const auto is_in = [&](std::initializer_list<std::string_view> names) {
      return std::ranges::count(names, name) > 0;
    };
    if (is_in({"unevaluatedProperties", "unevaluatedItems"}) && !AllowsAll(given)) {
      return Unsupported(located.At(name));
    }
    if (is_in({"anyOf", "oneOf", "enum", "required", "prefixItems"}) && !IsList(given)) {
      return Wrong(located.At(name), "must be an array");
    }
    const bool is_map = is_in({"properties", "patternProperties"}) || IsDependency(name);
    if (is_map && !given.is(Kind::kDict)) return Wrong(located.At(name), "must be an object");
  }
  return OkStatus();
}

StatusOr<uint8_t> SchemaReader::TypesOf(const Together& flat, bool implied) const {
  uint8_t types = kAnyType;
  uint8_t described = kNoType;
  uint8_t any_null = kNoType;
  bool given = false;
  for (const Located& located : flat) {
    if (!located.schema->is(Kind::kDict)) return kNoType;
    for (const auto& [key, value] : located.schema->dict().entries) {
      if (located.origin == Origin::kSchema) described |= DescribedTypes(key.view(), value);
    }
    // Values of other types satisfy these keywords, and so violate their negation.
    if (FindNegated(located, "pattern")) types &= kString;
    if (FindNegated(located, "multipleOf")) types &= kNumber;
    // As OpenAPI 3.0.3 says, `nullable` widens only the `type` beside it. Other keywords still hold.
    const Value* const nullable = Find(*located.schema, "nullable");
    if (nullable != nullptr && !nullable->is(Kind::kBool)) {
      return Wrong(located.At("nullable"), "must be true or false");
    }
    const uint8_t null = nullable != nullptr && nullable->as_bool() ? kNull : kNoType;
    any_null |= null;
    const Value* const type = Find(*located.schema, "type");
    if (type == nullptr) continue;
    given = given || located.origin == Origin::kSchema;
    KV_RETURN_IF_ERROR(budget_.Pay(static_cast<uint64_t>(type->weight())));
    KV_ASSIGN_OR_RETURN(const uint8_t named, NamedTypes(located, *type));
    types &= named | null;
  }
  if (given || !implied || described == kNoType) return types;
  return static_cast<uint8_t>(types & (described | any_null));
}

StatusOr<Literals> SchemaReader::LiteralsOf(const Together& flat) const {
  Literals literals;
  for (const Located& located : flat) {
    for (const std::string_view keyword : {"enum", "const"}) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      std::vector<const Value*> allowed = {given};
      if (keyword == "enum") {
        if (!IsList(*given)) return Wrong(located.At(keyword), "must be an array");
        const auto bytes = static_cast<size_t>(given->weight()) - given->items().size();
        if (given->items().size() > kMaxEnumValues || bytes > kMaxEnumBytes) {
          return ResourceExhausted(
              "{} is too large: an enum may have {} values, with {} bytes in all",
              located.At(keyword), kMaxEnumValues, kMaxEnumBytes);
        }
        allowed.clear();
        for (const Value& item : given->items()) allowed.push_back(&item);
        const auto is_null = [](const Value* value) { return value->is(Kind::kNone); };
        if (AddsNull(located) && std::ranges::none_of(allowed, is_null)) allowed.push_back(&null_);
      }
      // KeyOf copies a nested value once for each level.
      const int64_t copied = given->weight() * (1 + given->container_depth());
      KV_RETURN_IF_ERROR(budget_.Pay(4 * allowed.size() + static_cast<uint64_t>(copied) / 2));
      if (!literals.has_value()) {
        literals = std::move(allowed);
        continue;
      }
      std::unordered_set<std::string> keys;
      for (const Value* const value : allowed) keys.insert(KeyOf(*value));
      std::erase_if(*literals, [&](const Value* value) { return !keys.contains(KeyOf(*value)); });
    }
  }
  return literals;
}

StatusOr<Limits> SchemaReader::LimitsOf(const Together& flat, std::string_view min,
                                        std::string_view max) {
  Limits limits;
  for (const Located& located : flat) {
    for (const std::string_view keyword : {min, max}) {
      const Value* const given = Find(*located.schema, keyword);
      if (given == nullptr) continue;
      const std::optional<uint32_t> limit = CountOf(*given);
      if (!limit) return Wrong(located.At(keyword), "must be a whole number that is not negative");
      if (keyword == min) {
        limits.min = std::max(limits.min, *limit);
        limits.min_path = located.At(keyword);
      } else {
        limits.max = std::min(limits.max, *limit);
        limits.max_path = located.At(keyword);
      }
    }
  }
  return limits;
}

StatusOr<NumberRange> SchemaReader::RangeOf(const Together& flat) {
  NumberRange range;
  for (const Located& located : flat) {
    KV_RETURN_IF_ERROR(NarrowByKeywords(located, /*is_low=*/true, &range));
    KV_RETURN_IF_ERROR(NarrowByKeywords(located, /*is_low=*/false, &range));
  }
  return range;
}

StatusOr<Properties> SchemaReader::PropertiesOf(const Together& flat) const {
  Properties properties;
  bool closed = false, open = false, listed = false, patterned = false;
  for (size_t i = 0; i < flat.size(); ++i) {
    const Value& schema = *flat[i].schema;
    const Value* const others = Find(schema, "additionalProperties");
    const bool has_patterns = !EntriesOf(schema, "patternProperties").empty();
    if (others != nullptr || has_patterns) properties.with_unnamed.push_back(i);
    if (flat[i].origin == Origin::kNegation) continue;
    closed = closed || (others != nullptr && IsFalse(*others) && !has_patterns);
    if (flat[i].origin == Origin::kCondition) continue;
    open = open || (others != nullptr && !IsFalse(*others));
    listed = listed || has_patterns || !EntriesOf(schema, "properties").empty();
    // At the root, "properties": {} is a tool without arguments. Inside, it is a free-form object.
    listed = listed || (flat.front().schema == &references_.root() && Find(schema, "properties"));
    patterned = patterned || has_patterns;
  }
  properties.any_name = !closed && (open || !listed);
  properties.others = properties.any_name || (!closed && patterned);
  const auto add = [&](const Located& located, std::string_view name) {
    const bool may_add = located.origin != Origin::kNegation || properties.others;
    if (may_add && properties.named.insert(name).second) properties.names.push_back(name);
    return budget_.Pay(8 + name.size() / 16);
  };
  for (size_t i = 0; i < flat.size(); ++i) {
    for (const auto& entry : EntriesOf(*flat[i].schema, "properties")) {
      KV_RETURN_IF_ERROR(add(flat[i], entry.first.view()));
      properties.listed_by[entry.first.view()].push_back(i);
    }
  }
  for (size_t i = 0; i < flat.size(); ++i) {
    const Located& located = flat[i];
    for (const Value& name : ListOf(*located.schema, "required")) {
      if (!name.is(Kind::kString)) return Wrong(located.At("required"), "must have strings only");
      KV_RETURN_IF_ERROR(add(located, name.view()));
      Occurrence& occurrence =
          properties.required.try_emplace(name.view(), Occurrence::kOnce).first->second;
      if (located.describes()) properties.mandatory.insert(name.view());
      const bool selects = SelectsProperty(flat, i, properties, name.view());
      if (located.origin == Origin::kSchema && !selects) occurrence = Occurrence::kInOrder;
    }
  }
  return properties;
}

StatusOr<Together> SchemaReader::SchemasOfProperty(const Together& flat,
                                                   const Properties& properties,
                                                   std::string_view name) {
  std::vector<size_t> indexes = properties.with_unnamed;
  if (const auto found = properties.listed_by.find(name); found != properties.listed_by.end()) {
    indexes.clear();
    std::ranges::set_union(found->second, properties.with_unnamed, std::back_inserter(indexes));
  }
  Together schemas;
  for (const size_t i : indexes) {
    const Located& located = flat[i];
    const size_t before = schemas.size();
    const Value* const given = Find(*located.schema, "properties");
    if (const Value* const own = given == nullptr ? nullptr : Find(*given, name)) {
      schemas.push_back(located.Inner(own, fmt::format("properties/{}", name)));
    }
    for (const auto& [pattern, schema] : EntriesOf(*located.schema, "patternProperties")) {
      Located inner = located.Inner(&schema, fmt::format("patternProperties/{}", pattern.view()));
      KV_ASSIGN_OR_RETURN(const bool matches, patterns_.Matches(pattern.view(), name, inner.path));
      if (matches) schemas.push_back(std::move(inner));
    }
    const Value* const others = Find(*located.schema, "additionalProperties");
    if (others != nullptr && schemas.size() == before) {
      schemas.push_back(located.Inner(others, "additionalProperties"));
    }
  }
  if (properties.mandatory.contains(name)) {
    for (Located& each : schemas) each.is_required = each.describes();
  }
  return schemas;
}

Together SchemaReader::SchemasOfItem(const Together& flat, size_t index) const {
  budget_.Spend(2 * flat.size());
  Together schemas;
  for (const Located& located : flat) {
    const ItemKeywords keywords = ItemKeywordsOf(*located.schema);
    const std::span<const Value> first = ListOf(*located.schema, keywords.first);
    if (index < first.size()) {
      schemas.push_back(located.Inner(&first[index], fmt::format("{}/{}", keywords.first, index)));
    } else if (const Value* const later = Find(*located.schema, keywords.later)) {
      schemas.push_back(located.Inner(later, keywords.later));
    }
  }
  return schemas;
}

Together SchemaReader::SchemasOf(const Together& flat, std::string_view keyword) {
  Together schemas;
  for (const Located& located : flat) {
    const Value* const inner = Find(*located.schema, keyword);
    if (inner != nullptr) schemas.push_back(located.Inner(inner, keyword));
  }
  return schemas;
}

StatusOr<Decimal> SchemaReader::StepOf(const Value& given, std::string_view path) {
  if ((TypeOf(given) & kNumber) && given.as_double() > 0) return DecimalOf(given);
  return Wrong(path, "must be a number above 0");
}

}  // namespace kvasir::json_schema
