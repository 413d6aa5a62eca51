#include "text/grammar/argument_types.h"

#include <algorithm>
#include <span>
#include <utility>

#include "text/grammar/schema_reader.h"
#include "text/grammar/schema_references.h"
#include "text/work_budget.h"

namespace kvasir {
namespace {

constexpr size_t kMaxSchemasOfValue = 512;

using json_schema::EntriesOf;
using json_schema::ListOf;

bool HasString(std::span<const jinja::Value> list, std::string_view text) {
  return std::ranges::any_of(list, [&](const jinja::Value& item) {
    return item.is(jinja::Kind::kString) && item.view() == text;
  });
}

// Without quotes, such a choice could not be told from the null of json_schema::AddsNull.
bool HasChoiceLikeNull(const jinja::Value& schema) {
  const std::span<const jinja::Value> choices = ListOf(schema, "enum");
  return HasString(choices, "null") || HasString(choices, "None");
}

}  // namespace

struct ArgumentTypes::Document {
  explicit Document(jinja::Value parameters) : root(std::move(parameters)), references(&root) {}

  const jinja::Value root;
  json_schema::SchemaReferences references;
};

ArgumentTypes::ArgumentTypes(std::shared_ptr<Document> document, uint64_t step_count)
    : document_(std::move(document)), step_count_(step_count) {}

ArgumentTypes::ArgumentTypes(const jinja::Value& parameters)
    : ArgumentTypes(std::make_shared<Document>(parameters), 0) {
  Add(&document_->root);
  FindTypes();
}

ArgumentTypes ArgumentTypes::OfMember(std::string_view key) const {
  ArgumentTypes member(document_, schemas_.size());
  bool is_required = false;
  for (const jinja::Value* const schema : schemas_) {
    const std::span<const jinja::Value> required = ListOf(*schema, "required");
    is_required = is_required || HasString(required, key);
    member.step_count_ += required.size() / 16;
    const jinja::Value* const properties = json_schema::Find(*schema, "properties");
    const jinja::Value* const own =
        properties == nullptr ? nullptr : json_schema::Find(*properties, key);
    member.Add(own);
    if (own == nullptr) member.AddUnnamed(*schema);
  }
  member.FindTypes(is_required);
  return member;
}

ArgumentTypes ArgumentTypes::OfOtherMembers(std::vector<std::string_view> keys) const {
  std::sort(keys.begin(), keys.end());
  ArgumentTypes member(document_, schemas_.size());
  for (const jinja::Value* const schema : schemas_) {
    member.AddUnnamed(*schema);
    for (const auto& [key, own] : EntriesOf(*schema, "properties")) {
      member.Add(std::binary_search(keys.begin(), keys.end(), key.view()) ? nullptr : &own);
    }
  }
  member.FindTypes();
  return member;
}

ArgumentTypes ArgumentTypes::OfItem(size_t index, bool and_later) const {
  ArgumentTypes item(document_, schemas_.size());
  for (const jinja::Value* const schema : schemas_) {
    const json_schema::ItemKeywords keywords = json_schema::ItemKeywordsOf(*schema);
    const std::span<const jinja::Value> first = ListOf(*schema, keywords.first);
    const size_t end = and_later ? first.size() : std::min(index + 1, first.size());
    for (size_t i = index; i < end; ++i) item.Add(&first[i]);
    if (and_later || index >= first.size()) item.Add(json_schema::Find(*schema, keywords.later));
  }
  item.FindTypes();
  return item;
}

std::vector<std::string_view> ArgumentTypes::Keys() const {
  std::vector<std::string_view> keys;
  for (const jinja::Value* const schema : schemas_) {
    for (const auto& entry : EntriesOf(*schema, "properties")) keys.push_back(entry.first.view());
  }
  return keys;
}

void ArgumentTypes::Add(const jinja::Value* schema) {
  step_count_ += 1 + schemas_.size() / 64;
  if (schema == nullptr || !schema->is(jinja::Kind::kDict) ||
      schemas_.size() > kMaxSchemasOfValue ||
      std::find(schemas_.begin(), schemas_.end(), schema) != schemas_.end()) {
    return;
  }
  schemas_.push_back(schema);
  for (const std::string_view keyword : json_schema::kReferences) {
    const jinja::Value* const reference = json_schema::Find(*schema, keyword);
    if (reference == nullptr || !reference->is(jinja::Kind::kString)) continue;
    step_count_ += reference->view().size();
    Add(document_->references.Resolve(*schema, keyword).value_or(nullptr));
  }
  for (const std::string_view keyword : {"then", "else"}) Add(json_schema::Find(*schema, keyword));
  for (const std::string_view keyword : json_schema::kDependencies) {
    for (const auto& entry : EntriesOf(*schema, keyword)) Add(&entry.second);
  }
  for (const std::string_view keyword : {"anyOf", "oneOf", "allOf"}) {
    const std::span<const jinja::Value> parts = ListOf(*schema, keyword);
    if (parts.size() > kMaxSchemasOfValue) schemas_.resize(kMaxSchemasOfValue + 1, schema);
    for (size_t i = 0; i < parts.size() && schemas_.size() <= kMaxSchemasOfValue; ++i) {
      Add(&parts[i]);
    }
  }
}

// Adds the schemas of the members that `object_schema` does not name.
void ArgumentTypes::AddUnnamed(const jinja::Value& object_schema) {
  Add(json_schema::Find(object_schema, "additionalProperties"));
  for (const auto& entry : EntriesOf(object_schema, "patternProperties")) Add(&entry.second);
}

void ArgumentTypes::FindTypes(bool is_required) {
  constexpr uint64_t kMaxSteps = 1'000'000;
  if (schemas_.size() > kMaxSchemasOfValue) schemas_.clear();
  WorkBudget budget("reading a schema", kMaxSteps, {});
  const json_schema::SchemaReader reader(&document_->root, &budget);
  for (const jinja::Value* const schema : schemas_) {
    if (!budget.Spend(schema->dict().entries.size())) break;
    json_schema::Together alone = {{schema, ""}};
    alone.front().is_required = is_required && !HasChoiceLikeNull(*schema);
    const json_schema::Literals literals = reader.LiteralsOf(alone).value_or(std::nullopt);
    if (literals.has_value()) {
      for (const jinja::Value* const literal : *literals) types_ |= json_schema::TypeOf(*literal);
      continue;
    }
    const StatusOr<uint8_t> named = reader.TypesOf(alone, /*implied=*/true);
    const uint8_t types = named.value_or(json_schema::kAnyType);
    // A schema that only refers to others allows every type by itself.
    if (types == json_schema::kAnyType && ListOf(*schema, "type").empty()) continue;
    types_ |= types;
    if (!named.ok()) is_untyped_ = true;
  }
  if (types_ == json_schema::kNoType || !budget.status().ok()) is_untyped_ = true;
  if (is_untyped_) types_ = json_schema::kAnyType;
  step_count_ += budget.spent();
}

}  // namespace kvasir
