#include "text/chat/go_values.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "text/chat/members.h"

namespace kvasir {
namespace {

constexpr go::Field kGoToolFields[] = {
    {"Type", "type"}, {"Items", "items", true}, {"Function", "function"}};
constexpr go::Field kGoFunctionFields[] = {
    {"Name", "name"}, {"Description", "description"}, {"Parameters", "parameters"}};
constexpr go::Field kGoParametersFields[] = {{"Type", "type"},
                                             {"Defs", "$defs", true},
                                             {"Items", "items", true},
                                             {"Required", "required", true},
                                             {"Properties", "properties"}};
constexpr go::Field kGoPropertyFields[] = {
    {"AnyOf", "anyOf", true},      {"Type", "type", true},
    {"Items", "items", true},      {"Description", "description", true},
    {"Enum", "enum", true},        {"Properties", "properties", true},
    {"Required", "required", true}};
constexpr go::Field kGoCallFields[] = {{"ID"}, {"Function"}};
constexpr go::Field kGoCalleeFields[] = {{"Index"}, {"Name"}, {"Arguments"}};

go::Value SharedGoString(const jinja::Value& text) {
  return go::Value::String(std::shared_ptr<const TracedText>(text.shared(), &text.text()));
}

// Once the runtime's limits are reached, containers stay empty and status() says why.
class GoConverter {
 public:
  explicit GoConverter(jinja::Runtime& runtime) : runtime_(runtime) {}

  const Status& status() const { return status_; }

  go::Value Tools(std::span<const jinja::Value> tools) {
    return ListOf(tools, &GoConverter::Tool, go::Style::kJson);
  }
  go::Value Calls(std::span<const jinja::Value> calls) { return ListOf(calls, &GoConverter::Call); }

 private:
  using Conversion = go::Value (GoConverter::*)(const jinja::Value&);

  static jinja::Value Member(const jinja::Value& object, std::string_view name) {
    const jinja::Value* const member = FindMember(object, name);
    return member == nullptr ? jinja::Value::None() : *member;
  }

  bool Pay(int64_t steps) {
    if (status_.ok()) status_ = runtime_.Spend(steps);
    if (status_.ok()) status_ = runtime_.Allocate(static_cast<size_t>(steps) * sizeof(go::Value));
    return status_.ok();
  }

  go::Value ListOf(std::span<const jinja::Value> given, Conversion convert,
                   go::Style style = go::Style::kPlain) {
    std::vector<go::Value> items;
    Pay(2);
    for (const jinja::Value& item : given) {
      if (Pay(1)) items.push_back((this->*convert)(item));
    }
    return go::Value::List(std::move(items), style);
  }

  go::Value MapOf(const jinja::Value& object, Conversion convert, go::Style style, bool sorts) {
    go::Value::Entries entries;
    if (Pay(2) && object.is(jinja::Kind::kDict)) {
      for (const auto& [key, value] : object.dict().entries) {
        if (Pay(2)) entries.emplace_back(key.view(), (this->*convert)(value));
      }
    }
    if (sorts) std::ranges::sort(entries, {}, &go::Value::Entries::value_type::first);
    return go::Value::Map(std::move(entries), style);
  }

  go::Value StructOf(std::span<const go::Field> fields, std::vector<go::Value> values) {
    Pay(2 + std::ssize(fields));
    return go::Value::Struct(fields, std::move(values));
  }

  // Go reads every number of JSON as a float.
  go::Value Any(const jinja::Value& value) {
    if (value.is(jinja::Kind::kBool)) return go::Value::Bool(value.as_bool());
    if (value.is_number()) return go::Value::Float(value.as_double());
    if (value.is(jinja::Kind::kString)) return SharedGoString(value);
    if (value.is(jinja::Kind::kSequence)) return ListOf(value.items(), &GoConverter::Any);
    if (!value.is(jinja::Kind::kDict)) return {};
    return MapOf(value, &GoConverter::Any, go::Style::kPlain, /*sorts=*/true);
  }

  go::Value Array(const jinja::Value& object, std::string_view name) {
    return ListOf(ArrayMember(object, name), &GoConverter::Any).NullIfEmpty();
  }

  // "type" is a string or a list of strings.
  go::Value Types(const jinja::Value& schema) {
    const jinja::Value type = Member(schema, "type");
    std::vector<go::Value> names;
    if (type.is(jinja::Kind::kString)) names.push_back(SharedGoString(type));
    for (const jinja::Value& name : ArrayMember(schema, "type")) {
      if (Pay(1) && name.is(jinja::Kind::kString)) names.push_back(SharedGoString(name));
    }
    return go::Value::List(std::move(names), go::Style::kOneOrList).NullIfEmpty();
  }

  // Only the outermost properties are sorted.
  go::Value Properties(const jinja::Value& schema, bool is_outermost) {
    const jinja::Value given = Member(schema, "properties");
    const go::Value map = MapOf(given, &GoConverter::Property, go::Style::kJson, is_outermost);
    if (given.is(jinja::Kind::kDict)) return map;
    return is_outermost ? map.NullIfEmpty() : go::Value();
  }

  go::Value Property(const jinja::Value& schema) {
    return StructOf(
        kGoPropertyFields,
        {ListOf(ArrayMember(schema, "anyOf"), &GoConverter::Property).NullIfEmpty(), Types(schema),
         Any(Member(schema, "items")), GoStringOf(schema, "description"), Array(schema, "enum"),
         Properties(schema, /*is_outermost=*/false), Array(schema, "required")});
  }

  go::Value Tool(const jinja::Value& tool) {
    const jinja::Value function = Member(tool, "function");
    const jinja::Value schema = Member(function, "parameters");
    const go::Value parameters =
        StructOf(kGoParametersFields, {GoStringOf(schema, "type"), Any(Member(schema, "$defs")),
                                       Any(Member(schema, "items")), Array(schema, "required"),
                                       Properties(schema, /*is_outermost=*/true)});
    return StructOf(kGoToolFields, {GoStringOf(tool, "type"), Any(Member(tool, "items")),
                                    StructOf(kGoFunctionFields,
                                             {GoStringOf(function, "name"),
                                              GoStringOf(function, "description"), parameters})});
  }

  go::Value Call(const jinja::Value& call) {
    const jinja::Value function = Member(call, "function"), index = Member(function, "index");
    const go::Value arguments =
        MapOf(Member(function, "arguments"), &GoConverter::Any, go::Style::kJson, /*sorts=*/true);
    return StructOf(kGoCallFields,
                    {GoStringOf(call, "id"),
                     StructOf(kGoCalleeFields,
                              {go::Value::Int(index.is(jinja::Kind::kInt) ? index.as_int() : 0),
                               GoStringOf(function, "name"), arguments})});
  }

  jinja::Runtime& runtime_;
  Status status_;
};

}  // namespace

go::Value GoStringOf(const jinja::Value& object, std::string_view name) {
  const jinja::Value* const member = FindMember(object, name);
  const bool is_string = member != nullptr && member->is(jinja::Kind::kString);
  return is_string ? SharedGoString(*member) : go::Value::String(TracedText());
}

StatusOr<go::Value> GoToolsOf(jinja::Runtime& runtime, const jinja::Value& tools) {
  if (!tools.is(jinja::Kind::kSequence)) return go::Value::List({}, go::Style::kJson).NullIfEmpty();
  GoConverter converter(runtime);
  go::Value converted = converter.Tools(tools.items());
  KV_RETURN_IF_ERROR(converter.status());
  return converted;
}

StatusOr<go::Value> GoCallsOf(jinja::Runtime& runtime, std::span<const jinja::Value> calls) {
  GoConverter converter(runtime);
  const go::Value converted = converter.Calls(calls);
  KV_RETURN_IF_ERROR(converter.status());
  return converted.NullIfEmpty();
}

}  // namespace kvasir
