#include "text/chat/call_types.h"

#include <algorithm>
#include <utility>

#include "text/grammar/schema_reader.h"
#include "text/grammar/schema_references.h"
#include "text/work_budget.h"

namespace kvasir {

struct ArgumentTypes::Document {
  explicit Document(jinja::Value parameters) : root(std::move(parameters)), references(&root) {}

  const jinja::Value root;
  json_schema::SchemaReferences references;
};

ArgumentTypes::ArgumentTypes(std::shared_ptr<Document> document) : document_(std::move(document)) {}

ArgumentTypes::ArgumentTypes(const jinja::Value& parameters)
    : ArgumentTypes(std::make_shared<Document>(parameters)) {
  Add(&document_->root);
  FindTypes();
}

ArgumentTypes ArgumentTypes::OfMember(std::string_view key) const {
  using json_schema::Find;
  ArgumentTypes member(document_);
  for (const jinja::Value* const schema : schemas_) {
    const jinja::Value* const properties = Find(*schema, "properties");
    const jinja::Value* const own = properties == nullptr ? nullptr : Find(*properties, key);
    member.Add(own != nullptr ? own : Find(*schema, "additionalProperties"));
    const jinja::Value* const patterns = Find(*schema, "patternProperties");
    if (own != nullptr || patterns == nullptr || !patterns->is(jinja::Kind::kDict)) continue;
    for (const auto& entry : patterns->dict().entries) member.Add(&entry.second);
  }
  member.FindTypes();
  return member;
}

ArgumentTypes ArgumentTypes::OfItem(size_t index) const {
  using json_schema::Find;
  ArgumentTypes item(document_);
  for (const jinja::Value* const schema : schemas_) {
    const json_schema::ItemKeywords keywords = json_schema::ItemKeywordsOf(*schema);
    const jinja::Value* const first = Find(*schema, keywords.first);
    const bool has_own =
        first != nullptr && json_schema::IsList(*first) && index < first->items().size();
    item.Add(has_own ? &first->items()[index] : Find(*schema, keywords.later));
  }
  item.FindTypes();
  return item;
}

void ArgumentTypes::Add(const jinja::Value* schema) {
  constexpr size_t kMaxSchemas = 64;
  if (schema == nullptr || !schema->is(jinja::Kind::kDict) || schemas_.size() == kMaxSchemas ||
      std::find(schemas_.begin(), schemas_.end(), schema) != schemas_.end()) {
    return;
  }
  schemas_.push_back(schema);
  const jinja::Value* const reference = json_schema::Find(*schema, "$ref");
  if (reference != nullptr && reference->is(jinja::Kind::kString)) {
    Add(document_->references.Resolve(reference->view()).value_or(nullptr));
  }
  for (const std::string_view keyword : {"anyOf", "oneOf", "allOf"}) {
    const jinja::Value* const parts = json_schema::Find(*schema, keyword);
    if (parts == nullptr || !json_schema::IsList(*parts)) continue;
    for (size_t i = 0; i < std::min(parts->items().size(), kMaxSchemas); ++i)
      Add(&parts->items()[i]);
  }
}

void ArgumentTypes::FindTypes() {
  constexpr uint64_t kMaxSteps = 100'000;
  WorkBudget budget("reading a schema", kMaxSteps, {});
  const json_schema::SchemaReader reader(&document_->root, &budget);
  for (const jinja::Value* const schema : schemas_) {
    const json_schema::Together alone = {{schema, ""}};
    const json_schema::Literals literals = reader.LiteralsOf(alone).value_or(std::nullopt);
    if (literals.has_value()) {
      for (const jinja::Value* const literal : *literals) types_ |= json_schema::TypeOf(*literal);
      continue;
    }
    const uint8_t types = reader.TypesOf(alone, /*implied=*/true).value_or(json_schema::kAnyType);
    if (types != json_schema::kAnyType) types_ |= types;
  }
  if (types_ == json_schema::kNoType) types_ = json_schema::kAnyType;
}

}  // namespace kvasir
