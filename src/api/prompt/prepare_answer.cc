// PrepareAnswer (served_model.h): how the answer to a chat is read, and what it must keep to.
#include <algorithm>
#include <string>
#include <string_view>
#include <utility>

#include "api/served_model.h"
#include "protocol/answer_grammar.h"
#include "protocol/request_fields.h"
#include "text/chat/begun_answer.h"
#include "text/chat/call_grammar.h"
#include "text/marker.h"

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
  out->strict = rules->content.has_value();
  out->quotes_untyped_numbers = input.quotes_untyped_numbers;
  out->guaranteed = choice.required || !rules->parallel || rules->content.has_value();
  for (const jinja::Value& tool : input.callable_tools) {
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
    out->strict = out->strict || is_strict;
    out->tools.push_back(name);
    out->parameters.push_back(parameters == nullptr ? jinja::Value() : *parameters);
    const bool is_exact = is_strict || choice.required;
    // A number that the grammar has checked against the schema may be invalid as a string.
    if (is_exact) out->quotes_untyped_numbers = false;
    rules->tools.push_back({std::move(name), ArgumentSchema(parameters, is_exact), is_strict});
  }
}

// Whether markers may stand before the text of the answer.
bool MayHaveMarkers(const AnswerFormat& format, std::string_view prompt_end) {
  const AnswerStart start = FindAnswerStart(format, prompt_end);
  return start.in_thoughts || start.may_think || !format.text.open.empty();
}

// A client's grammar that spells the end of the thoughts describes them too.
bool DescribesThoughts(const GrammarSource& source, const AnswerFormat& format) {
  const std::string& close = format.thoughts.close;
  return !close.empty() && std::ranges::any_of(source.texts, [&](const std::string& text) {
    return ReplaceAll(text, "\\", "").find(close) != std::string::npos;
  });
}

// Replaces the client's `grammar` by that of the rest of the begun answer. If no allowed answer
// begins like this, the answer is read and constrained as if it began behind that text.
bool ContinueGrammar(const CallGrammarOptions& rules, GrammarCache* cache, Grammar::Shared* grammar,
                     AnswerParser::Options* answer, Adjustments* adjustments) {
  const BegunGrammar rest = GrammarAfter(answer->begun, rules, cache);
  adjustments->made[Adjustments::kBegunOutsideFormat] = !rest.exact;
  if (rest.grammar != nullptr) {
    *grammar = rest.grammar;
    return true;
  }
  answer->begun.clear();
  answer->prompt_end = rules.format.thoughts.close;
  return false;
}

// For an answer with a schema, or with calls that must be valid. Nothing else is constrained.
Status ConstrainCallsAndJson(CallGrammarOptions rules, GrammarCache* cache,
                             Grammar::Shared* grammar, AnswerParser::Options* answer,
                             Adjustments* adjustments, size_t* unenforced_count) {
  if (!answer->guaranteed && !rules.content.has_value()) return OkStatus();
  if (!answer->begun.empty() && ContinueGrammar(rules, cache, grammar, answer, adjustments)) {
    return OkStatus();
  }
  const bool has_markers = !rules.format.thoughts.open.empty() || !rules.format.text.open.empty();
  if (!answer->guaranteed && !has_markers) return OkStatus();
  rules.prompt_end = answer->prompt_end;
  KV_ASSIGN_OR_RETURN(*grammar, MakeCallGrammar(rules, cache, unenforced_count));
  return OkStatus();
}

// For an answer whose text is one of several choices, or has a regular expression or a GBNF grammar.
// Where no thoughts can be put before it, `grammar` stays, and all of the answer is content.
void ConstrainText(CallGrammarOptions rules, GrammarCache* cache, Grammar::Shared* grammar,
                   AnswerParser::Options* answer, Adjustments* adjustments) {
  rules.fixed = *grammar;
  const GrammarSource& source = *rules.fixed->source();
  answer->kept_blanks = source.first_blanks;
  if (DescribesThoughts(source, rules.format)) rules.format = answer->format = {};
  if (!answer->begun.empty() && ContinueGrammar(rules, cache, grammar, answer, adjustments)) return;
  rules.prompt_end = answer->prompt_end;
  if (MayHaveMarkers(rules.format, rules.prompt_end)) {
    // It fails if the client's grammar is just within a limit.
    if (StatusOr<Grammar::Shared> whole = MakeCallGrammar(rules, cache); whole.ok()) {
      *grammar = *std::move(whole);
      return;
    }
  }
  answer->format = {};
}

}  // namespace

std::optional<ApiError> PrepareAnswer(const ServedModel& model, const ChatPromptInput& input,
                                      const RenderedChat& chat, GenerationParameters* parameters,
                                      AnswerParser::Options* out, Adjustments* adjustments,
                                      size_t* unenforced_count) {
  const ToolChoice& choice = input.tool_choice;
  SequenceOptions& sequence = parameters->sequence;
  const std::string_view head = chat.text.view().substr(0, chat.text.size() - chat.begun_bytes);
  out->prompt_end = AnswerParser::EndOfPrompt(head);
  out->begun = chat.text.view().substr(head.size());
  out->format = model.TemplateOf(input).answer_format();
  CallGrammarOptions rules;
  rules.format = out->format;
  rules.prompt_end = head;
  rules.stop = input.chat.stop;
  rules.must_call = choice.required;
  rules.content = parameters->answer_schema;
  // Where only another call may follow, small models would call for ever.
  rules.parallel = choice.parallel.value_or(!choice.required && !rules.content.has_value());
  GrammarCache* const cache = model.grammars.get();
  if (sequence.grammar != nullptr && !rules.content.has_value()) {
    if (choice.required) {
      return BadField("tool_choice",
                      "'tool_choice' and a grammar for the answer exclude each other");
    }
    ConstrainText(std::move(rules), cache, &sequence.grammar, out, adjustments);
  } else {
    if (!input.chat.tools.is(jinja::Kind::kNone)) AddTools(input, &rules, out);
    for (const auto& tool : rules.tools) NoteMisspellings(tool.parameters, parameters);
    const Status status = ConstrainCallsAndJson(std::move(rules), cache, &sequence.grammar, out,
                                                adjustments, unenforced_count);
    if (!status.ok()) return RefusedField("tools", "'tools'", status);
  }
  const Tokenizer& tokenizer = model.text->tokenizer();
  // With markers or a grammar, "skip_special_tokens" has no say: the answer must still be parsed.
  std::vector<TokenId> markers = ControlTokensOf(out->format, !out->tools.empty(), tokenizer);
  if (!markers.empty() || sequence.grammar != nullptr) {
    sequence.shown_control_tokens = std::move(markers);
  }
  if (out->format.thoughts.open.empty()) return std::nullopt;
  sequence.thoughts =
      ThoughtTracker(out->format, tokenizer,
                     {.prompt_end = out->prompt_end,
                      .begun = out->begun,
                      .guaranteed = out->guaranteed,
                      .may_call = !out->tools.empty(),
                      .must_call = choice.required,
                      .budget_tokens = model.TemplateOf(input).BudgetFor(input.chat)});
  return std::nullopt;
}

}  // namespace kvasir
