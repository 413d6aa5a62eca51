#include "protocol/answer_grammar.h"

#include <algorithm>
#include <iterator>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "text/grammar/schema_keywords.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

enum class Notation : uint8_t { kSchema, kAnyObject, kRegex, kChoice, kGbnf };

// A field that asks for something.
struct Constraint {
  std::string path;  // "response_format.json_schema.schema"
  Notation notation;
  Value source;
  std::string field = path;  // "response_format"
};

struct ConstraintField {
  std::string_view name;
  Notation notation;
};
constexpr ConstraintField kFields[] = {
    {"guided_json", Notation::kSchema},   {"guided_regex", Notation::kRegex},
    {"guided_choice", Notation::kChoice}, {"guided_grammar", Notation::kGbnf},
    {"grammar", Notation::kGbnf},         {"json_schema", Notation::kSchema},
};
constexpr ConstraintField kStructuredOutputs[] = {
    {"json", Notation::kSchema},  {"json_object", Notation::kAnyObject},
    {"regex", Notation::kRegex},  {"choice", Notation::kChoice},
    {"grammar", Notation::kGbnf},
};

// Clients of other servers send "" or false if they want no constraint.
bool AsksForNothing(const Value* source) {
  if (source == nullptr) return true;
  return !IsTruthy(*source) && (source->is(Kind::kString) || source->is(Kind::kBool));
}

// The format in the field `name`. Its schema is expected at `schema_path`.
void AddFormat(RequestFields& fields, const std::string& name, std::string_view type,
               std::string schema_path, const Value* schema, std::vector<Constraint>* constraints) {
  if (type == "text") return;
  if (type != "json_object" && type != "json_schema") {
    fields.Fail(UnsupportedField(name, fmt::format("the format '{}'", type)));
  } else if (schema != nullptr) {
    constraints->push_back({std::move(schema_path), Notation::kSchema, *schema, name});
  } else if (type == "json_object") {
    constraints->push_back({name, Notation::kAnyObject, Value::None()});
  } else {
    fields.Fail(BadField(schema_path, "'{}' is missing", schema_path));
  }
}

void AddResponseFormat(RequestFields& fields, std::vector<Constraint>* constraints) {
  std::string type;
  if (!fields.ReadTypeOf("response_format", &type)) return;
  const char* path = "response_format.schema";  // llama-server's place for it.
  if (type == "json_schema" && !fields.Has(path)) path = "response_format.json_schema.schema";
  AddFormat(fields, "response_format", type, path, fields.ReadValue(path), constraints);
}

void AddStructuredOutputs(RequestFields& fields, std::vector<Constraint>* constraints) {
  const Value* const outputs = fields.ReadObject("structured_outputs");
  if (outputs == nullptr) return;
  const size_t before = constraints->size();
  for (const auto& [key, source] : outputs->dict().entries) {
    const std::string path = fmt::format("structured_outputs.{}", key.view());
    const auto* const known = std::find_if(
        std::begin(kStructuredOutputs), std::end(kStructuredOutputs),
        [name = key.view()](const ConstraintField& field) { return field.name == name; });
    // Where others fall back to another method, there is only one here.
    if (source.is(Kind::kNone) || AsksForNothing(&source) || key.view() == "disable_fallback") {
      continue;
    }
    if (known == std::end(kStructuredOutputs)) {
      return fields.Fail(UnsupportedField(path, fmt::format("'{}'", key.view())));
    }
    constraints->push_back({path, known->notation, source, "structured_outputs"});
  }
  if (constraints->size() == before) {
    fields.Fail(BadField("structured_outputs",
                         "'structured_outputs' must have one of json, json_object, regex, choice "
                         "and grammar"));
  }
}

std::vector<Constraint> ConstraintsOf(RequestFields& fields, FormatField place) {
  std::vector<Constraint> constraints;
  if (place == FormatField::kResponseFormat) {
    AddResponseFormat(fields, &constraints);
    for (const ConstraintField& field : kFields) {
      const Value* const source = fields.ReadValue(field.name);
      if (AsksForNothing(source)) continue;
      constraints.push_back({std::string(field.name), field.notation, *source});
    }
    AddStructuredOutputs(fields, &constraints);
    // A schema narrows the format json_object.
    if (std::ranges::count(constraints, Notation::kSchema, &Constraint::notation) > 0) {
      std::erase_if(constraints,
                    [](const Constraint& each) { return each.notation == Notation::kAnyObject; });
    }
  } else if (place == FormatField::kFormat) {
    const Value* const format = fields.ReadValue("format");
    if (AsksForNothing(format)) return constraints;
    if (format->is(Kind::kDict)) {
      constraints.push_back({"format", Notation::kSchema, *format});
    } else if (StringMember(fields.body(), "format") == "json") {
      constraints.push_back({"format", Notation::kAnyObject, Value::None()});
    } else {
      fields.Fail(BadField("format", R"('format' must be "json" or a JSON Schema)"));
    }
  } else if (place == FormatField::kText) {
    std::string type;
    if (!fields.ReadTypeOf("text.format", &type)) return constraints;
    const char* const path = "text.format.schema";
    AddFormat(fields, "text.format", type, path, fields.ReadValue(path), &constraints);
  } else {
    const std::string name =
        place == FormatField::kOutputConfig ? "output_config.format" : "output_format";
    const Value* const format = fields.ReadValue(name);
    if (format == nullptr) return constraints;
    const std::string_view type = StringMember(*format, "type");
    const Value* const schema = type == "json_schema" ? FindMember(*format, "schema") : nullptr;
    AddFormat(fields, name, type, name + ".schema", schema, &constraints);
  }
  return constraints;
}

// The schema that the constraint stands for, if it is one. REQUIRES: it was compiled.
std::optional<Value> SchemaOf(const Constraint& constraint) {
  if (constraint.notation == Notation::kAnyObject) {
    return Value::Dict({{"type", Value::String("object", /*trusted=*/false)}});
  }
  if (constraint.notation != Notation::kSchema) return std::nullopt;
  if (!constraint.source.is(Kind::kString)) return constraint.source;
  return jinja::ParseJson(constraint.source.view()).value();
}

StatusOr<Grammar::Shared> Compile(Notation notation, const Value& source, const StopCheck& stop) {
  if (notation == Notation::kAnyObject) return Grammar::AnyObject();
  if (notation == Notation::kSchema) {
    if (!source.is(Kind::kString)) return Grammar::FromSchema(source, stop);
    const StatusOr<Value> parsed = jinja::ParseJson(source.view(), jinja::kMaxInnerJsonValues);
    return parsed.ok() ? Grammar::FromSchema(*parsed, stop) : parsed.status();
  }
  if (notation == Notation::kChoice) {
    std::vector<std::string> choices;
    if (!source.is(Kind::kSequence)) return InvalidArgument("must be an array of strings");
    for (const Value& choice : source.items()) {
      if (!choice.is(Kind::kString)) return InvalidArgument("must have strings only");
      choices.emplace_back(choice.view());
    }
    return Grammar::FromChoices(choices, stop);
  }
  if (!source.is(Kind::kString)) return InvalidArgument("must be a string");
  return notation == Notation::kRegex ? Grammar::FromRegex(source.view(), stop)
                                      : Grammar::FromGbnf(source.view(), stop);
}

void Constrain(RequestFields& fields, const std::vector<Constraint>& constraints,
               const SchemaContext& context, GenerationParameters* out) {
  if (fields.error().has_value() || constraints.empty()) return;
  const Constraint& only = constraints.front();
  if (constraints.size() > 1) {
    fields.Fail(BadField(only.path, "'{}' and '{}' exclude each other", only.path,
                         constraints.back().path));
    return;
  }
  const bool fits_cache = only.source.weight() <= int64_t{GrammarCache::kMaxKeyBytes};
  GrammarCache* const cache = fits_cache ? context.grammars : nullptr;
  const StopCheck stop = context.stop_check ? context.stop_check(out->timeout_s) : StopCheck();
  const auto compile = [&] { return Compile(only.notation, only.source, stop); };
  StatusOr<Grammar::Shared> grammar =
      cache == nullptr ? compile()
                       : cache->Get(fmt::format("{} {}", static_cast<int>(only.notation),
                                                jinja::ToText(only.source).view()),
                                    compile);
  if (!grammar.ok()) {
    return fields.Fail(RefusedField(only.path, fmt::format("'{}'", only.path), grammar.status()));
  }
  out->answer_schema = SchemaOf(only);
  if (out->answer_schema.has_value()) NoteMisspellings(*out->answer_schema, out);
  out->sequence.grammar = *std::move(grammar);
}

}  // namespace

void NoteMisspellings(const Value& schema, GenerationParameters* out) {
  for (const auto& [keyword, message] : json_schema::FindMisspellings(schema)) {
    if (out->misspelled.size() == json_schema::kMaxMisspellings) return;
    if (std::ranges::count(out->misspelled, keyword, &IgnoredField::name) > 0) continue;
    out->misspelled.push_back({keyword, message});
  }
}

void ReadAnswerGrammar(RequestFields& fields, FormatField own, const SchemaContext& context,
                       GenerationParameters* out) {
  using enum FormatField;
  const std::vector<Constraint> given = ConstraintsOf(fields, own);
  Constrain(fields, given, context, out);
  const bool is_any_object = !given.empty() && given.front().notation == Notation::kAnyObject;
  for (const FormatField other : {kResponseFormat, kText, kOutputConfig, kOutputFormat}) {
    if (other == own) continue;
    const std::vector<Constraint> constraints = ConstraintsOf(fields, other);
    if (constraints.empty()) continue;
    const bool narrows = is_any_object && out->foreign_format.empty() &&
                         constraints.front().notation == Notation::kSchema;
    if (out->sequence.grammar != nullptr && !narrows) {
      for (const Constraint& each : constraints)
        fields.Ignore(each.field, "another field gives the answer its format");
      continue;
    }
    Constrain(fields, constraints, context, out);
    if (!fields.error().has_value()) out->foreign_format = constraints.front().path;
  }
}

}  // namespace kvasir
