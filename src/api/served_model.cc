#include "api/served_model.h"

#include <algorithm>
#include <array>
#include <ctime>
#include <string_view>
#include <utility>

#include "api/request_fields.h"
#include "text/chat/call_grammar.h"
#include "text/jinja/strings.h"

namespace kvasir {
namespace {

// Texts up to this many bytes for each token of the context are tokenized, and counted exactly.
constexpr size_t kCountedBytesPerToken = 64;

std::string_view Trimmed(std::string_view text) {
  constexpr std::string_view kBlanks = " \t\r\n";
  const size_t begin = text.find_first_not_of(kBlanks);
  if (begin == std::string_view::npos) return {};
  return text.substr(begin, text.find_last_not_of(kBlanks) + 1 - begin);
}

// Cuts the prompt after the last place where `content`, the final message's, stands. Templates
// often trim contents, so the trimmed text is searched; blanks at its end are kept if they were
// rendered.
bool CutAfterFinalMessage(std::string_view content, TracedText* prompt) {
  const std::string_view trimmed = Trimmed(content);
  const size_t at = jinja::FindTextFromRight(prompt->view(), trimmed);
  if (trimmed.empty() || at == std::string::npos) return false;
  content.remove_prefix(static_cast<size_t>(trimmed.data() - content.data()));
  const bool tail_rendered = prompt->view().compare(at, content.size(), content) == 0;
  *prompt = prompt->Slice(0, at + (tail_rendered ? content.size() : trimmed.size()));
  return true;
}

// What the grammar requires of the arguments of `function`.
jinja::Value ArgumentSchema(const jinja::Value& function, bool exact) {
  const jinja::Value type = jinja::Value::String("object", /*trusted=*/false);
  const jinja::Value* const parameters = FindMember(function, "parameters");
  if (parameters == nullptr) {
    return jinja::Value::Dict(
        {{"type", type}, {"additionalProperties", jinja::Value::Bool(false)}});
  }
  if (!exact) return jinja::Value::Dict({{"type", type}});
  return FindMember(*parameters, "type") != nullptr ? *parameters : parameters->With("type", type);
}

// Templates of Llama 3 ask for today's date in this variable, and otherwise claim a day of 2024.
void AddDate(const ChatTemplate& chat_template, const std::tm& now, jinja::Value* variables) {
  constexpr const char* kName = "date_string";
  if (chat_template.source().find(kName) == std::string::npos) return;
  if (FindMember(*variables, kName) != nullptr) return;
  char text[32];
  const size_t size = std::strftime(text, sizeof text, "%d %b %Y", &now);
  const jinja::Value date = jinja::Value::String(std::string_view(text, size), false);
  *variables = variables->is(jinja::Kind::kDict) ? variables->With(kName, date)
                                                 : jinja::Value::Dict({{kName, date}});
}

}  // namespace

SchemaContext ServedModel::schema_context() const {
  SchemaContext context;
  context.vocab_size = vocab_size;
  context.embedding_size = embedding_size;
  context.sampling = sampling;
  context.developer_is_system =
      !chat_template.has_value() || chat_template->source().find("developer") == std::string::npos;
  context.grammars = grammars.get();
  return context;
}

std::optional<ApiError> RenderPrompt(const ServedModel& model, const ChatPromptInput& input,
                                     const std::tm& now, TracedText* out) {
  if (!model.chat_template.has_value()) {
    return BadField(
        input.field,
        "This model has no chat template: use /v1/completions, or start the server with "
        "--chat-template FILE");
  }
  ChatInput chat = input.chat;
  chat.now = now;
  AddDate(*model.chat_template, now, &chat.variables);
  StatusOr<TracedText> rendered = model.chat_template->Render(chat);
  if (!rendered.ok()) {
    return RefusedField(input.field, "The chat template refuses these messages", rendered.status());
  }
  *out = *std::move(rendered);
  if (input.continue_final_message &&
      !CutAfterFinalMessage(FindMember(chat.messages.items().back(), "content")->view(), out)) {
    return BadField("continue_final_message",
                    "The chat template does not render the content of the final message as it is, "
                    "so that it cannot be continued");
  }
  return std::nullopt;
}

std::optional<ApiError> PrepareAnswer(const ServedModel& model, const ChatPromptInput& input,
                                      std::string_view prompt, GenerationParameters* parameters,
                                      AnswerParser::Options* out) {
  constexpr size_t kPromptEndBytes = 64;
  const ToolChoice& choice = input.tool_choice;
  SequenceOptions& sequence = parameters->sequence;
  out->format = FindAnswerFormat(model.chat_template->source());
  out->prompt_end = prompt.substr(prompt.size() - std::min(prompt.size(), kPromptEndBytes));
  CallGrammarOptions rules;
  rules.stop = input.chat.stop;
  rules.must_call = choice.required;
  rules.content = parameters->answer_schema;
  // Where only another call may follow, small models would call for ever.
  rules.parallel = choice.parallel.value_or(!choice.required && !rules.content.has_value());
  const bool only_content = sequence.grammar != nullptr && !rules.content.has_value();
  if (only_content && choice.required) {
    return BadField("tool_choice", "'tool_choice' and a grammar for the answer exclude each other");
  }
  if (only_content) {
    // The grammar knows neither thoughts nor calls.
    out->format.thinking = nullptr;
  } else if (!input.chat.tools.is(jinja::Kind::kNone)) {
    out->guaranteed = choice.required || !rules.parallel || rules.content.has_value();
    for (const jinja::Value& tool : input.chat.tools.items()) {
      const jinja::Value& function = *FindMember(tool, "function");
      const std::string name(FindMember(function, "name")->view());
      if (choice.allowed.has_value() && std::ranges::count(*choice.allowed, name) == 0) continue;
      const jinja::Value* const strict = FindMember(function, "strict");
      const bool is_strict = strict != nullptr && IsTruthy(*strict);
      out->guaranteed = out->guaranteed || is_strict;
      out->tools.push_back(name);
      rules.tools.emplace_back(name, ArgumentSchema(function, is_strict || choice.required));
    }
  }
  if (out->guaranteed &&
      model.chat_template->shown_by_template().tools == ShownByTemplate::Tools::kNo) {
    out->format.calls = &FormatOfToolPrompt();
  }
  sequence.shown_control_tokens =
      ControlTokensOf(out->format, !out->tools.empty(), model.text->tokenizer());
  const bool thinks = rules.content.has_value() && out->format.thinking != nullptr;
  if (!out->guaranteed && !thinks) return std::nullopt;
  rules.format = out->format;
  rules.prompt_end = out->prompt_end;
  StatusOr<Grammar::Shared> grammar = MakeCallGrammar(rules, model.grammars.get());
  if (!grammar.ok()) return RefusedField("tools", "'tools'", grammar.status());
  sequence.grammar = *std::move(grammar);
  return std::nullopt;
}

ApiError ServedModel::TooLong(uint64_t prompt_tokens, uint64_t completion_tokens,
                              std::string_view where, bool at_least) const {
  ApiError error =
      ContextLengthExceeded(context_tokens, prompt_tokens, completion_tokens, where, at_least);
  if (unlimited_context_tokens > 0) {
    error.message += fmt::format(
        " It is this server's KV memory that holds no more; the model itself has a context of {} "
        "tokens.",
        unlimited_context_tokens);
  }
  return error;
}

std::optional<ApiError> CheckTextLength(const ServedModel& model, std::string_view text,
                                        std::optional<uint32_t> max_tokens,
                                        std::string_view where) {
  const Tokenizer& tokenizer = model.text->tokenizer();
  if (text.size() <= kCountedBytesPerToken * model.context_tokens) return std::nullopt;
  size_t longest = 1;
  std::array<bool, 256> is_token{};  // Other bytes may vanish, or share an unknown token.
  for (size_t id = 0; id < tokenizer.vocab_size(); ++id) {
    const std::string_view bytes = tokenizer.TokenBytes(TokenId{static_cast<int32_t>(id)});
    longest = std::max(longest, bytes.size());
    if (bytes.size() == 1) is_token[static_cast<uint8_t>(bytes[0])] = true;
  }
  const uint64_t least =
      static_cast<uint64_t>(std::count_if(
          text.begin(), text.end(), [&](char c) { return is_token[static_cast<uint8_t>(c)]; })) /
      longest;
  const uint64_t completion = max_tokens.value_or(1);
  if (least + completion <= model.context_tokens) return std::nullopt;
  return model.TooLong(least, completion, where, /*at_least=*/true);
}

}  // namespace kvasir
