// PrepareAnswer (served_model.h): how the answer to a chat is read, and what it must keep to.
#include <algorithm>
#include <string>
#include <string_view>
#include <utility>

#include "api/protocols/request_fields.h"
#include "api/served_model.h"
#include "text/chat/call_grammar.h"

namespace kvasir {
namespace {

// What the grammar requires of arguments with the schema `parameters`, which may be nullptr.
jinja::Value ArgumentSchema(const jinja::Value* parameters, bool exact) {
  const jinja::Value type = jinja::Value::String("object", /*trusted=*/false);
  if (parameters == nullptr) {
    return jinja::Value::Dict(
        {{"type", type}, {"additionalProperties", jinja::Value::Bool(false)}});
  }
  return exact ? parameters->With("type", type) : jinja::Value::Dict({{"type", type}});
}

// Divides the tools into those that the answer may call and the others.
void AddTools(const ChatPromptInput& input, CallGrammarOptions* rules, AnswerParser::Options* out) {
  const ToolChoice& choice = input.tool_choice;
  out->guaranteed = choice.required || !rules->parallel || rules->content.has_value();
  for (const jinja::Value& tool : input.chat.tools.items()) {
    const jinja::Value& function = *FindMember(tool, "function");
    std::string name(FindMember(function, "name")->view());
    if (choice.allowed.has_value() &&
        std::count(choice.allowed->begin(), choice.allowed->end(), name) == 0) {
      out->guaranteed = true;
      rules->withheld.push_back(std::move(name));
      continue;
    }
    const jinja::Value* const parameters = FindMember(function, "parameters");
    const jinja::Value* const strict = FindMember(function, "strict");
    const bool is_strict = strict != nullptr && IsTruthy(*strict);
    out->guaranteed = out->guaranteed || is_strict;
    out->tools.push_back(name);
    out->parameters.push_back(parameters == nullptr ? jinja::Value() : *parameters);
    rules->tools.push_back(
        {std::move(name), ArgumentSchema(parameters, is_strict || choice.required), is_strict});
  }
}

}  // namespace

std::optional<ApiError> PrepareAnswer(const ServedModel& model, const ChatPromptInput& input,
                                      std::string_view prompt, GenerationParameters* parameters,
                                      AnswerParser::Options* out, size_t* unenforced_count) {
  constexpr size_t kPromptEndBytes = 128;
  const ToolChoice& choice = input.tool_choice;
  SequenceOptions& sequence = parameters->sequence;
  out->prompt_end = prompt.substr(prompt.size() - std::min(prompt.size(), kPromptEndBytes));
  CallGrammarOptions rules;
  rules.stop = input.chat.stop;
  rules.must_call = choice.required;
  rules.content = parameters->answer_schema;
  // Where only another call may follow, small models would call for ever.
  rules.parallel = choice.parallel.value_or(!choice.required && !rules.content.has_value());
  if (sequence.grammar != nullptr && !rules.content.has_value()) {
    // The client's grammar knows neither thoughts nor calls, so the whole answer is content.
    if (!choice.required) return std::nullopt;
    return BadField("tool_choice", "'tool_choice' and a grammar for the answer exclude each other");
  }
  out->format = model.chat_template->answer_format();
  if (!input.chat.tools.is(jinja::Kind::kNone)) AddTools(input, &rules, out);
  sequence.shown_control_tokens =
      ControlTokensOf(out->format, !out->tools.empty(), model.text->tokenizer());
  const bool has_markers = !out->format.thoughts.open.empty() || !out->format.text.open.empty();
  if (!out->guaranteed && !(rules.content.has_value() && has_markers)) return std::nullopt;
  rules.format = out->format;
  rules.prompt_end = out->prompt_end;
  StatusOr<Grammar::Shared> grammar =
      MakeCallGrammar(rules, model.grammars.get(), unenforced_count);
  if (!grammar.ok()) return RefusedField("tools", "'tools'", grammar.status());
  sequence.grammar = *std::move(grammar);
  return std::nullopt;
}

}  // namespace kvasir
