#include "text/grammar/schema_reader.h"

#include <algorithm>
#include <cmath>
#include <iterator>
#include <utility>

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

// The keywords that restrict values, with the types that they say something about.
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
    {"additionalItems", kArray},
    {"minItems", kArray},
    {"maxItems", kArray},
    {"uniqueItems", kArray},
    {"type", kNoType},
    {"nullable", kNoType},
    {"enum", kNoType},
    {"const", kNoType},
    {"anyOf", kNoType},
    {"oneOf", kNoType},
};

// These say nothing about which values are valid. Names that begin with "x-" are notes too.
constexpr std::string_view kNotes[] = {
    // JSON Schema.
    "title", "description", "default", "examples", "deprecated", "readOnly", "writeOnly",
    "contentEncoding", "contentMediaType", "contentSchema", "$comment", "$schema", "$vocabulary",
    "$id", "id", "$anchor", "$recursiveAnchor", "$dynamicAnchor", "$defs", "definitions",
    // OpenAPI.
    "example", "discriminator", "externalDocs", "xml", "components"};

const Keyword* FindKeyword(std::string_view name) {
  const auto* const found = std::find_if(std::begin(kKeywords), std::end(kKeywords),
                                         [&](const Keyword& each) { return each.name == name; });
  return found == std::end(kKeywords) ? nullptr : found;
}

bool IsNoteOrReference(std::string_view name) {
  return name.starts_with("x-") || name == "allOf" ||
         std::count(std::begin(kReferences), std::end(kReferences), name) > 0 ||
         std::count(std::begin(kNotes), std::end(kNotes), name) > 0;
}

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

// Makes one end of `range` stricter, if `bound` is.
void Narrow(const Decimal& bound, bool is_low, bool excluded, NumberRange* range) {
  std::optional<Decimal>& limit = is_low ? range->low : range->high;
  bool& limit_excluded = is_low ? range->above_low : range->below_high;
  if (!limit.has_value() || (is_low ? *limit < bound : bound < *limit)) {
    limit = bound;
    limit_excluded = excluded;
  } else if (!(*limit < bound) && !(bound < *limit)) {
    limit_excluded = limit_excluded || excluded;
  }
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
    const Decimal bound = Decimal::Parse(jinja::ToText(*given).view());
    if (bound.whole >= Decimal::kTooLarge) {
      // The end of a type, such as the largest double. The grammar writes no number beyond it.
      if (bound.negative == is_low) continue;
      return Unsupported(located.At(keyword), "too large");
    }
    Narrow(bound, is_low, keyword == exclusive || (is_flag && flag->as_bool()), range);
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

uint8_t TypesOfKeyword(std::string_view keyword) {
  const Keyword* const found = FindKeyword(keyword);
  return found == nullptr ? uint8_t{kNoType} : found->types;
}

bool OnlyRefers(const Value& schema) {
  return schema.is(Kind::kDict) &&
         std::all_of(schema.dict().entries.begin(), schema.dict().entries.end(),
                     [](const auto& entry) { return IsNoteOrReference(entry.first.view()); });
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
  const int index = static_cast<int>(flat.size());
  flat.push_back(located);
  for (const std::string_view keyword : kReferences) {
    const Value* const reference = Find(schema, keyword);
    if (reference == nullptr) continue;
    if (!reference->is(Kind::kString)) return Wrong(located.At(keyword), "must be a string");
    const StatusOr<const Value*> target = references_.Resolve(reference->view());
    if (!target.ok()) return Wrong(located.At(keyword), MessageOf(target.status()));
    state->refers = true;
    KV_RETURN_IF_ERROR(Add({*target, std::string(reference->view()), index}, depth + 1, state));
  }
  if (const Value* const all = Find(schema, "allOf")) {
    if (!IsList(*all)) return Wrong(located.At("allOf"), "must be an array");
    for (size_t i = 0; i < all->items().size(); ++i) {
      const Located part{&all->items()[i], fmt::format("{}/allOf/{}", located.path, i), index};
      KV_RETURN_IF_ERROR(Add(part, depth + 1, state));
    }
  }
  return OkStatus();
}

Status SchemaReader::CheckKeywords(const Located& located) {
  if (!located.schema->is(Kind::kDict)) return OkStatus();
  for (const auto& entry : located.schema->dict().entries) {
    const std::string_view name = entry.first.view();
    if (!FindKeyword(name) && !IsNoteOrReference(name)) return Unsupported(located.At(name));
  }
  return OkStatus();
}

StatusOr<uint8_t> SchemaReader::TypesOf(const Together& flat, bool implied) const {
  uint8_t types = kAnyType;
  uint8_t described = kNoType;
  uint8_t any_null = kNoType;
  bool given = false;
  for (const Located& located : flat) {
    if (!located.schema->is(Kind::kDict)) continue;
    for (const auto& entry : located.schema->dict().entries) {
      described |= TypesOfKeyword(entry.first.view());
    }
    // As OpenAPI 3.0.3 says, `nullable` widens only the `type` beside it. Other keywords still hold.
    const Value* const nullable = Find(*located.schema, "nullable");
    if (nullable != nullptr && !nullable->is(Kind::kBool)) {
      return Wrong(located.At("nullable"), "must be true or false");
    }
    const uint8_t null = nullable != nullptr && nullable->as_bool() ? kNull : kNoType;
    any_null |= null;
    const Value* const type = Find(*located.schema, "type");
    if (type == nullptr) continue;
    given = true;
    KV_RETURN_IF_ERROR(budget_.Pay(static_cast<uint64_t>(type->weight())));
    KV_ASSIGN_OR_RETURN(const uint8_t named, NamedTypes(located, *type));
    types &= named | null;
  }
  if (given || !implied || described == kNoType) return types;
  return static_cast<uint8_t>(described | any_null);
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
  const auto add = [&](std::string_view name) -> std::vector<size_t>& {
    budget_.Spend(8 + name.size() / 16);
    const auto [found, is_new] = properties.listed_by.try_emplace(name);
    if (is_new) properties.names.push_back(name);
    return found->second;
  };
  bool closed = false, open = false, listed = false;
  std::string pattern_path;
  for (size_t i = 0; i < flat.size(); ++i) {
    const Located& located = flat[i];
    if (const Value* const given = Find(*located.schema, "properties")) {
      if (!given->is(Kind::kDict)) return Wrong(located.At("properties"), "must be an object");
      listed = true;
      for (const auto& entry : given->dict().entries) {
        add(entry.first.view()).push_back(i);
        KV_RETURN_IF_ERROR(budget_.status());
      }
    }
    const Value* const others = Find(*located.schema, "additionalProperties");
    if (others != nullptr) properties.with_additional.push_back(i);
    if (Find(*located.schema, "patternProperties")) {
      pattern_path = located.At("patternProperties");
      open = true;
    } else if (others != nullptr) {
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
      KV_RETURN_IF_ERROR(budget_.status());
    }
  }
  if (!pattern_path.empty() && !properties.names.empty()) {
    return Unsupported(pattern_path, "together with named properties");
  }
  properties.others = !closed && (open || !listed);
  return properties;
}

Together SchemaReader::SchemasOfProperty(const Together& flat, const Properties& properties,
                                         std::string_view name) {
  std::vector<size_t> indexes = properties.with_additional;
  if (const auto found = properties.listed_by.find(name); found != properties.listed_by.end()) {
    indexes.clear();
    std::set_union(found->second.begin(), found->second.end(), properties.with_additional.begin(),
                   properties.with_additional.end(), std::back_inserter(indexes));
  }
  Together schemas;
  for (const size_t i : indexes) {
    const Located& located = flat[i];
    const Value* const given = Find(*located.schema, "properties");
    if (const Value* const own = given == nullptr ? nullptr : Find(*given, name)) {
      schemas.push_back({own, fmt::format("{}/properties/{}", located.path, name)});
    } else {
      const std::string_view others = "additionalProperties";
      schemas.push_back({Find(*located.schema, others), located.At(others)});
    }
  }
  return schemas;
}

}  // namespace kvasir::json_schema
