#include "text/chat/schema_fit.h"

#include <fmt/core.h>

#include <algorithm>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "text/chat/members.h"
#include "text/chat/tool_prompt.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

// A schema while it is rewritten. Its members keep their order.
class SchemaDraft {
 public:
  void Set(std::string_view name, Value value) {
    members_->Set(UntrustedString(name), std::move(value));
  }
  const Value* Find(std::string_view name) const { return members_->Find(name); }
  void Default(std::string_view name, Value value) {
    if (Find(name) == nullptr || Find(name)->is(Kind::kNone)) Set(name, std::move(value));
  }

  // Takes the members of `schema` that this one lacks. Properties add up, as in "allOf".
  void Inherit(const Value& schema) {
    if (!schema.is(Kind::kDict)) return;
    for (const auto& [name, value] : schema.dict().entries) {
      const Value* const own = Find(name.view());
      if (own == nullptr) {
        members_->Set(name, value);
      } else if (name.view() == "properties") {
        SchemaDraft properties;
        properties.Inherit(*own);
        properties.Inherit(value);
        Set("properties", properties.Take());
      }
    }
  }

  // Tells the model in words what the template cannot show as a type.
  void Quote(std::string_view label, const Value& value) {
    const Value* const own = Find("description");
    std::string text(own != nullptr && own->is(Kind::kString) ? own->view() : "");
    text += fmt::format("{}{}: {}", text.empty() ? "" : " ", label, ShownJson(value).value_or(""));
    Set("description", UntrustedString(text));
  }

  Value Take() { return Value::Dict(std::move(members_)); }

 private:
  std::shared_ptr<jinja::DictObject> members_ = std::make_shared<jinja::DictObject>();
};

// Templates that translate types know these, but not always "null".
bool IsPlainType(std::string_view type) {
  constexpr std::string_view kTypes[] = {"string",  "integer", "number",
                                         "boolean", "array",   "object"};
  return std::ranges::count(kTypes, type) > 0;
}

// The one type that says most about the values of `schema`.
std::string_view MainTypeOf(const Value& schema) {
  if (IsPlainType(StringMember(schema, "type"))) return StringMember(schema, "type");
  for (const Value& type : ArrayMember(schema, "type")) {
    if (type.is(Kind::kString) && IsPlainType(type.view())) return type.view();
  }
  if (FindMember(schema, "properties") != nullptr) return "object";
  if (FindMember(schema, "items") != nullptr) return "array";
  const std::span<const Value> choices = ArrayMember(schema, "enum");
  const Value* const sample = choices.empty() ? FindMember(schema, "const") : &choices.front();
  if (sample == nullptr || !sample->is_number()) return "string";
  return sample->is(Kind::kBool) ? "boolean" : "number";
}

class SchemaFitter {
 public:
  SchemaFitter(const ShownByTemplate& shown, SchemaForm form) : shown_(shown), form_(form) {}

  Value FitTool(const Value& tool) {
    const Value* const function = FindMember(tool, "function");
    if (function == nullptr || !function->is(Kind::kDict)) return tool;
    SchemaDraft fitted;
    fitted.Inherit(*function);
    if (completes()) {
      fitted.Default("description", UntrustedString(""));
      fitted.Default("parameters", Value::Dict({{"type", UntrustedString("object")}}));
    }
    if (const Value* const parameters = fitted.Find("parameters")) {
      root_ = *parameters;
      Value schema = Resolved(root_, 0);
      // Templates skip the description of the parameters as a whole, where a union is quoted.
      const std::string_view about = StringMember(root_, "description");
      const Value* const resolved = FindMember(schema, "description");
      if (resolved != nullptr && StringMember(schema, "description") != about) {
        fitted.Quote("Parameters", *resolved);
        schema = schema.With("description", UntrustedString(about));
      }
      if (form_ == SchemaForm::kFlat || !shown_.nested_schemas || !shown_.item_schemas) {
        schema = WithQuotedParts(schema);
      }
      if (completes()) schema = Completed(schema, "object");
      fitted.Set("parameters", std::move(schema));
    }
    return tool.With("function", fitted.Take());
  }

 private:
  // References can spell a schema of exponential size, or one without an end.
  static constexpr int64_t kMaxInlinedWeight = 1 << 20;
  static constexpr int kMaxInlinedDepth = 12;

  bool completes() const { return form_ != SchemaForm::kShown; }

  // The schema that "#/a/b" points to, if it may be written out here.
  const Value* Target(std::string_view pointer, int depth) {
    if (!pointer.starts_with("#/") || depth > kMaxInlinedDepth) return nullptr;
    const Value* target = &root_;
    for (pointer.remove_prefix(1); target != nullptr && !pointer.empty();) {
      const size_t end = std::min(pointer.find('/', 1), pointer.size());
      target = FindMember(*target, pointer.substr(1, end - 1));
      pointer.remove_prefix(end);
    }
    if (target == nullptr || std::ranges::count(inlining_, target) > 0) return nullptr;
    inlined_weight_ += target->weight();
    return inlined_weight_ <= kMaxInlinedWeight ? target : nullptr;
  }

  template <typename Function>
  static Value MapMembers(const Value& object, const Function& function) {
    if (!object.is(Kind::kDict)) return object;
    SchemaDraft mapped;
    for (const auto& [name, value] : object.dict().entries)
      mapped.Set(name.view(), function(value));
    return mapped.Take();
  }

  bool Skips(std::string_view keyword) const {
    // Templates that translate schemas take parameters without "properties" for none.
    const bool all = completes() || FindMember(root_, "properties") == nullptr;
    if (keyword == "$ref" || keyword == "$defs" || keyword == "definitions") {
      return all || !shown_.references;
    }
    if (keyword == "anyOf" || keyword == "allOf") return all || !shown_.any_of;
    return keyword == "oneOf" && (all || !shown_.one_of);
  }

  Value ResolvedMember(std::string_view keyword, const Value& value, int depth) {
    const auto resolved = [&](const Value& schema) { return Resolved(schema, depth + 1); };
    if (keyword == "properties") return MapMembers(value, resolved);
    if (keyword == "items" || keyword == "additionalProperties") return resolved(value);
    if (!keyword.ends_with("Of") || !value.is(Kind::kSequence)) return value;
    jinja::ValueList branches;
    for (const Value& branch : value.items()) {
      branches.push_back(StringMember(branch, "type") == "null" ? branch : resolved(branch));
    }
    return Value::Sequence(std::move(branches));
  }

  // `schema` without the references and unions that the template skips.
  Value Resolved(const Value& schema, int depth) {
    if (!schema.is(Kind::kDict)) return schema;
    SchemaDraft draft;
    for (const auto& [name, value] : schema.dict().entries) {
      if (!Skips(name.view())) draft.Set(name.view(), ResolvedMember(name.view(), value, depth));
    }
    const Value* const type = FindMember(schema, "type");
    if ((completes() || !shown_.type_lists) && type != nullptr &&
        !IsPlainType(StringMember(schema, "type"))) {
      draft.Set("type", UntrustedString(MainTypeOf(schema)));
      draft.Quote("Types", *type);
    }
    if (const Value* const pointer = Skips("$ref") ? FindMember(schema, "$ref") : nullptr) {
      if (const Value* const target = Target(StringMember(schema, "$ref"), depth)) {
        inlining_.push_back(target);
        draft.Inherit(Resolved(*target, depth + 1));
        inlining_.pop_back();
      } else {
        draft.Default("type", UntrustedString("object"));
        draft.Quote("Schema", *pointer);
      }
    }
    for (const std::string_view keyword : {"allOf", "anyOf", "oneOf"}) {
      if (Skips(keyword)) MergeUnion(keyword, ArrayMember(schema, keyword), depth, &draft);
    }
    return draft.Take();
  }

  // Libraries write an optional value as a union with null. That is left out.
  void MergeUnion(std::string_view keyword, std::span<const Value> given, int depth,
                  SchemaDraft* draft) {
    constexpr size_t kMaxMergedBranches = 16;  // Merging copies the properties each time.
    // A quoted union inside a quoted one would double its backslashes at each level.
    const bool outermost = !in_union_;
    jinja::ValueList branches;
    for (const Value& branch : given) {
      if (StringMember(branch, "type") != "null") branches.push_back(branch);
    }
    const bool merges =
        branches.size() == 1 || (keyword == "allOf" && branches.size() <= kMaxMergedBranches);
    in_union_ = !outermost || !merges;
    for (Value& branch : branches) branch = Resolved(branch, depth + 1);
    in_union_ = !outermost;
    if (merges) {
      for (const Value& branch : branches) draft->Inherit(branch);
    } else if (!branches.empty() && outermost) {
      draft->Default("type", UntrustedString(MainTypeOf(branches.front())));
      draft->Quote(keyword, Value::Sequence(std::move(branches)));
    } else if (!branches.empty()) {
      draft->Set(keyword, Value::Sequence(std::move(branches)));
    }
  }

  Value WithQuotedParts(const Value& parameters) const {
    const Value* const properties = FindMember(parameters, "properties");
    if (properties == nullptr) return parameters;
    const auto quoted = [&](const Value& schema) { return QuotedParameter(schema); };
    return parameters.With("properties", MapMembers(*properties, quoted));
  }

  Value QuotedParameter(const Value& schema) const {
    const bool flat = form_ == SchemaForm::kFlat;
    SchemaDraft draft;
    if (flat) {
      draft.Set("type", UntrustedString(MainTypeOf(schema)));
      draft.Set("description", UntrustedString(StringMember(schema, "description")));
    } else {
      draft.Inherit(schema);
    }
    for (const std::string_view keyword : {"enum", "items", "properties"}) {
      const Value* const part = FindMember(schema, keyword);
      if (part == nullptr) continue;
      const bool has_objects = keyword == "items" && MainTypeOf(*part) == "object";
      if (flat || !shown_.nested_schemas || has_objects) draft.Quote(keyword, *part);
    }
    return draft.Take();
  }

  static Value Completed(const Value& schema, std::string_view type) {
    const auto completed = [](const Value& part) { return Completed(part, MainTypeOf(part)); };
    SchemaDraft draft;
    draft.Inherit(schema);
    draft.Set("type", UntrustedString(type));
    draft.Set("description", UntrustedString(StringMember(schema, "description")));

    const auto member = [&](std::string_view name) {
      const Value* const found = FindMember(schema, name);
      return found != nullptr && found->is(Kind::kDict) ? *found : Value::Dict({});
    };
    if (type == "array") draft.Set("items", completed(member("items")));
    if (type != "object") return draft.Take();
    draft.Set("properties", MapMembers(member("properties"), completed));
    draft.Default("required", Value::Sequence({}));
    draft.Default("additionalProperties", Value::Bool(true));
    return draft.Take();
  }

  const ShownByTemplate& shown_;
  const SchemaForm form_;
  Value root_;                          // The parameters of the current tool.
  std::vector<const Value*> inlining_;  // The targets of the references around the current schema.
  int64_t inlined_weight_ = 0;
  bool in_union_ = false;  // The current schema is part of a union that will be quoted.
};

}  // namespace

Value FitTools(const ShownByTemplate& shown, const Value& tools, SchemaForm form) {
  if (tools.is(Kind::kNone)) return shown.without_tools ? tools : Value::Sequence({});
  if (!shown.with_tools) return Value::None();
  const bool shows_all = shown.references && shown.any_of && shown.one_of && shown.type_lists &&
                         shown.nested_schemas && shown.item_schemas;
  if (shows_all && form == SchemaForm::kShown) return tools;
  SchemaFitter fitter(shown, form);
  jinja::ValueList fitted;
  for (const Value& tool : tools.items()) fitted.push_back(fitter.FitTool(tool));
  const Value list = Value::Sequence(std::move(fitted));
  return list.is(Kind::kNone) ? tools : list;  // None: it has grown too large.
}

}  // namespace kvasir
