#include "text/chat/chat_template.h"

#include <algorithm>
#include <cstdio>

#include "text/chat/content_form.h"
#include "text/chat/go_chat.h"
#include "text/chat/history_fit.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"
#include "text/chat/template_choice.h"
#include "text/chat/tool_prompt.h"
#include "text/jinja/eval.h"
#include "text/jinja/json.h"
#include "text/jinja/parser.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

bool IsKnownRole(std::string_view role) {
  return std::find(std::begin(kKnownRoles), std::end(kKnownRoles), role) != std::end(kKnownRoles);
}

Status CheckInput(const ChatInput& input) {
  if (!input.variables.is(Kind::kDict) && !input.variables.is(Kind::kUndefined)) {
    return InvalidArgument("template variables: must be an object, not {}",
                           JsonTypeName(input.variables));
  }
  if (!input.tools.is_sequence(SequenceType::kList) && !input.tools.is(Kind::kNone)) {
    return InvalidArgument("tools: must be an array, not {}", JsonTypeName(input.tools));
  }
  if (!input.messages.is_sequence(SequenceType::kList)) {
    return InvalidArgument("messages: must be an array, not {}", JsonTypeName(input.messages));
  }
  for (size_t i = 0; i < input.messages.items().size(); ++i) {
    const Value& message = input.messages.items()[i];
    if (!message.is(Kind::kDict)) {
      return InvalidArgument("messages[{}]: must be an object, not {}", i, JsonTypeName(message));
    }
    const Value* role = message.dict().Find("role");
    if (role == nullptr) return InvalidArgument("messages[{}]: has no \"role\"", i);
    if (!role->is(Kind::kString)) {
      return InvalidArgument("messages[{}].role: must be a string, not {}", i, JsonTypeName(*role));
    }
  }
  return OkStatus();
}

Value WithTrustedRoles(const Value& messages) {
  jinja::ValueList trusted;
  trusted.reserve(messages.items().size());
  for (const Value& message : messages.items()) {
    const std::string_view role = message.dict().Find("role")->view();
    trusted.push_back(IsKnownRole(role) ? message.With("role", Value::String(role, true))
                                        : message);
  }
  return Value::Sequence(std::move(trusted));
}

// Limits and stop checks are no refusals: another attempt would only repeat the work.
bool IsRefusal(const StatusOr<TracedText>& prompt) {
  return prompt.status().code() == StatusCode::kInvalidArgument;
}

// A small request must not make a huge prompt, as deep nesting does under tojson(indent=4).
ChatTemplateLimits LimitsFor(const ChatInput& input, bool is_clients, ChatTemplateLimits limits) {
  constexpr size_t kFreeOutputBytes = size_t{16} << 20;
  constexpr size_t kOutputBytesPerInputByte = 12;
  const auto bytes = static_cast<size_t>(input.messages.weight() + input.tools.weight() +
                                         input.variables.weight());
  if (is_clients) return LimitsOfClients(bytes, limits);
  limits.output_bytes =
      std::min(limits.output_bytes, kFreeOutputBytes + kOutputBytesPerInputByte * bytes);
  return limits;
}

// Whether `add_generation_prompt` only decides if the last statement writes anything, as in most
// templates: {% if add_generation_prompt and ... %}, or {{ ... if add_generation_prompt }}.
bool EndsWithHeader(std::string_view source, const jinja::Template& tree) {
  using jinja::ExprKind, jinja::StmtKind;
  constexpr std::string_view kName = "add_generation_prompt";
  if (tree.body.empty() || source.find(kName) != source.rfind(kName)) return false;
  const jinja::Stmt& last = *tree.body.back();
  const jinja::Expr* condition = nullptr;
  if (last.kind == StmtKind::kIf && last.bodies.size() == 1) {
    condition = last.exprs[0].get();
  } else if (last.kind == StmtKind::kOutput && last.exprs[0]->kind == ExprKind::kConditional &&
             last.exprs[0]->children[2] == nullptr) {
    condition = last.exprs[0]->children[0].get();
  } else {
    return false;
  }
  while (condition->kind == ExprKind::kAnd) condition = condition->children[0].get();
  return condition->kind == ExprKind::kName &&
         tree.names[static_cast<size_t>(condition->name_id)] == kName;
}

// A Go template gets a chat unchanged, as in Ollama, unless tools, calls or results must become text.
ShownByTemplate ShownByGoTemplate(const ShownByTemplate& probed, const Value& tools,
                                  const Value& messages) {
  const auto is_hidden = [&](const Value& message) {
    return (!probed.calls && !ArrayMember(message, "tool_calls").empty()) ||
           (!probed.results && StringMember(message, "role") == "tool");
  };
  const bool hides_tools = probed.tools == ShownByTemplate::Tools::kNo && IsTruthy(tools);
  const bool needs_text = hides_tools || std::ranges::any_of(messages.items(), is_hidden);
  ShownByTemplate shown = needs_text ? probed : ShownByTemplate();
  shown.arguments = ToolArgumentForm::kObject;
  shown.broken_arguments = false;
  return shown;
}

bool OnlyRepeatsQuestion(const TracedText& prompt, const Value& messages) {
  if (messages.items().empty()) return false;
  const Value& last = messages.items().back();
  return StringMember(last, "role") == "user" && StringMember(last, "content") == prompt.view();
}

}  // namespace

ChatTemplate::ChatTemplate() = default;
ChatTemplate::ChatTemplate(ChatTemplate&&) noexcept = default;
ChatTemplate& ChatTemplate::operator=(ChatTemplate&&) noexcept = default;
ChatTemplate::~ChatTemplate() = default;

StatusOr<ChatTemplate> ChatTemplate::Parse(std::string source, std::string_view bos_token,
                                           std::string_view eos_token) {
  ChatTemplate parsed;
  KV_ASSIGN_OR_RETURN(parsed.tree_, jinja::ParseTemplate(source));
  parsed.ends_with_header_ = EndsWithHeader(source, *parsed.tree_);
  parsed.source_ = std::move(source);
  // A vocabulary may spell them in any bytes; templates work on characters.
  parsed.bos_token_ = RepairUtf8(bos_token);
  parsed.eos_token_ = RepairUtf8(eos_token);
  parsed.Probe();
  parsed.ignores_user_ = IgnoresUser(parsed);
  return parsed;
}

StatusOr<ChatTemplate> ChatTemplate::ParseGo(std::string source, bool is_clients) {
  ChatTemplate parsed;
  parsed.is_clients_ = is_clients;
  KV_ASSIGN_OR_RETURN(parsed.go_tree_, go::ParseTemplate(source));
  parsed.source_ = std::move(source);
  parsed.Probe();
  return parsed;
}

void ChatTemplate::Probe() {
  effort_words_ = FindEffortWords(*this);
  shown_by_template_ = FindShownByTemplate(*this);
  answer_format_ = FindAnswerFormat(*this);
  past_reasoning_ = FindPastReasoning(
      source_, answer_format_, [&](const PastReasoning& how, const ChatInput& chat) {
        past_reasoning_ = how;
        const StatusOr<TracedText> text =
            RenderFitted(chat, chat.messages, SchemaForm::kShown,
                         {.steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 1 << 20});
        return text.ok() ? text->bytes() : std::string();
      });
}

bool ChatTemplate::MayPrintToday(const ChatInput& input) const {
  if (defaults_.date.has_value()) return false;
  if (go_tree_ != nullptr) return source_.find("Date") != std::string::npos;
  if (constexpr const char* kName = "date_string"; source_.find(kName) != std::string::npos) {
    return FindMember(input.variables, kName) == nullptr &&
           FindMember(defaults_.variables, kName) == nullptr;
  }
  return shown_by_template_.functions_variable || source_.find("strftime_now") != std::string::npos;
}

std::optional<bool> ChatTemplate::PreservesReasoning(const ChatInput& input) const {
  if (!input.adapt_tools) return std::nullopt;
  if (const std::optional<bool> given = ReadReasoningSwitch(input.variables)) return given;
  if (input.preserve_reasoning.has_value()) return input.preserve_reasoning;
  return defaults_.preserve_reasoning ? true : ReadReasoningSwitch(defaults_.variables);
}

StatusOr<TracedText> ChatTemplate::Render(const ChatInput& input, const ChatTemplateLimits& limits,
                                          RenderFallbacks* fallbacks,
                                          std::optional<size_t>* header_at) const {
  KV_RETURN_IF_ERROR(CheckInput(input));
  RenderFallbacks used;
  size_t last_statement_at = 0;
  StatusOr<TracedText> first =
      input.adapt_tools
          ? RenderFitted(input, input.messages, used.schemas, limits, &last_statement_at)
          : RenderAsGiven(input, input.messages, input.tools, limits, &last_statement_at);
  if (first.ok() && ends_with_header_ && header_at != nullptr) *header_at = last_statement_at;
  if (go_tree_ != nullptr) {
    const bool is_raw = first.ok() && OnlyRepeatsQuestion(*first, input.messages);
    return is_raw ? TracedText(first->bytes(), /*trusted=*/true) : std::move(first);
  }
  if (!IsRefusal(first) || !input.adapt_tools || input.messages.items().empty()) return first;
  // The form of the schemas must not depend on the history, or the prompt's beginning would change.
  const Value question = jinja::ParseJson(R"([{"role": "user", "content": "?"}])").value();
  for (const SchemaForm form : {SchemaForm::kShown, SchemaForm::kCompleted, SchemaForm::kFlat}) {
    used.schemas = form;
    if (!IsRefusal(RenderFitted(input, question, form, limits))) break;
  }
  StatusOr<TracedText> prompt = first.status();
  if (used.schemas != SchemaForm::kShown) {
    prompt = RenderFitted(input, input.messages, used.schemas, limits);
  }
  if (IsRefusal(prompt)) {
    used.transcript = true;
    KV_ASSIGN_OR_RETURN(const Value transcript,
                        AsTranscript(input.messages, /*keep_last=*/!input.add_generation_prompt));
    prompt = RenderFitted(input, transcript, used.schemas, limits);
  }
  if (IsRefusal(prompt)) return first;
  if (fallbacks != nullptr) *fallbacks = used;
  return prompt;
}

StatusOr<TracedText> ChatTemplate::RenderFitted(const ChatInput& input, const Value& messages,
                                                SchemaForm schemas,
                                                const ChatTemplateLimits& limits,
                                                size_t* last_statement_at) const {
  const PastReasoning past =
      PreservesReasoning(input).value_or(false) ? past_reasoning_ : PastReasoning();
  ShownByTemplate shown = go_tree_ == nullptr
                              ? shown_by_template_
                              : ShownByGoTemplate(shown_by_template_, input.tools, messages);
  shown.words_with_past_calls |= past.keeps_words;
  KV_ASSIGN_OR_RETURN(Value fitted, FitHistory(shown, input.tools, messages));
  std::vector<std::string> ids, reasoning;
  fitted = WithContentForm(shown, fitted, &ids);
  if (!fitted.is(Kind::kNone) && (past.inserts_before_answers || past.inserts_before_calls)) {
    fitted = TakeReasoning(past, answer_format_, shown.thoughts, fitted, &reasoning);
  }
  if (fitted.is(Kind::kNone)) return ResourceExhausted("the messages are too large");
  KV_ASSIGN_OR_RETURN(TracedText prompt,
                      RenderAsGiven(input, fitted, FitTools(shown, input.tools, schemas), limits,
                                    last_statement_at));
  const size_t rendered_bytes = prompt.size();
  if (!reasoning.empty()) prompt = InsertReasoning(answer_format_, prompt, reasoning);
  if (!input.image_marker.empty()) {
    KV_ASSIGN_OR_RETURN(prompt, WithImageMarks(prompt, input.image_marker, ids));
  }
  if (last_statement_at != nullptr) *last_statement_at += prompt.size() - rendered_bytes;
  return prompt;
}

StatusOr<TracedText> ChatTemplate::RenderAsGiven(const ChatInput& input, const Value& messages,
                                                 const Value& tools,
                                                 const ChatTemplateLimits& limits,
                                                 size_t* last_statement_at) const {
  const std::optional<std::tm>& now = TimeFor(input);
  jinja::Runtime runtime(LimitsFor(input, is_clients_, limits), now, input.stop);
  runtime.set_date_text(input.date_text);
  if (go_tree_ != nullptr) return RenderGo(input, WithTrustedRoles(messages), tools, runtime);
  // Variables that Hugging Face always defines; a template may test them for none.
  std::vector<std::pair<std::string_view, Value>> variables = {{"documents", Value::None()}};
  const auto add = [&](const Value& given) {  // A later value replaces an earlier one.
    if (!given.is(Kind::kDict)) return;
    for (const auto& [name, value] : given.dict().entries)
      variables.emplace_back(name.view(), value);
  };
  add(defaults_.variables);
  Effort effort = input.effort;
  // A model that is told not to think answers better than one whose thoughts are closed at once.
  if (BudgetFor(input) == 0 && !effort.thinks.has_value()) effort.thinks = false;
  const bool omits_header = input.adapt_tools && answer_format_.writes_header;
  if (omits_header && !effort.thinks.has_value()) {
    // The switch usually acts on the header. A template without one knows only levels.
    const Value* on = FindMember(input.variables, "enable_thinking");
    if (on == nullptr) on = FindMember(defaults_.variables, "enable_thinking");
    if (on != nullptr && !IsTruthy(*on)) effort.thinks = false;
  }
  AddEffortVariables(effort, effort_words_, &variables);
  if (input.adapt_tools && shown_by_template_.functions_variable) {
    KV_ASSIGN_OR_RETURN(const std::string functions,
                        tools.is(Kind::kNone) ? "[]" : ShownJson(tools));
    char date[32] = "";  // Without the time of day, which would change with every request.
    if (now.has_value()) std::strftime(date, sizeof date, "%b %d %Y", &*now);
    variables.emplace_back("functions", Value::String(functions, false));
    variables.emplace_back("datetime",
                           Value::String(input.date_text.empty() ? date : input.date_text, false));
  }
  const std::optional<bool> preserves = PreservesReasoning(input);
  if (preserves.has_value()) AddReasoningSwitches(*preserves, &variables);
  add(input.variables);
  variables.emplace_back("messages", WithTrustedRoles(messages));
  variables.emplace_back("tools", tools);
  variables.emplace_back("add_generation_prompt",
                         Value::Bool(input.add_generation_prompt && !omits_header));
  variables.emplace_back("bos_token", Value::String(bos_token_, true));
  variables.emplace_back("eos_token", Value::String(eos_token_, true));
  const bool is_pinned = preserves.value_or(false) && past_reasoning_.pinned != nullptr;
  return jinja::RenderTemplate(is_pinned ? *past_reasoning_.pinned : *tree_, runtime, variables,
                               last_statement_at);
}

StatusOr<TracedText> ChatTemplate::RenderGo(const ChatInput& input, const Value& messages,
                                            const Value& tools, jinja::Runtime& runtime) const {
  GoChatInput chat = {.messages = messages, .tools = tools, .image_marker = input.image_marker};
  // In rising precedence. Ollama lets a model think if its template shows past reasoning between
  // markers. The probes that look for these markers adapt nothing.
  const bool may_have_markers = !input.adapt_tools || !answer_format_.thoughts.open.empty();
  if (may_have_markers && go_tree_->Mentions("Messages") && go_tree_->Mentions("Thinking")) {
    chat.thinks = true;
  }
  const auto read_switch = [&](const Value& variables) {
    if (const Value* on = FindMember(variables, "enable_thinking")) chat.thinks = IsTruthy(*on);
  };
  read_switch(defaults_.variables);
  if (BudgetFor(input) == 0) chat.thinks = false;
  if (input.effort.thinks.has_value()) chat.thinks = input.effort.thinks;
  read_switch(input.variables);
  if (input.effort.level.has_value()) chat.think_level = kEffortLevels[*input.effort.level];
  return RenderGoChat(*go_tree_, runtime, chat);
}

StatusOr<std::tm> ParseIsoTime(std::string_view text) {
  std::tm time{};
  const std::string copy(text);
  char separator = '\0';
  int used = 0;
  int read = std::sscanf(copy.c_str(), "%4d-%2d-%2d%n%c%2d:%2d:%2d%n", &time.tm_year, &time.tm_mon,
                         &time.tm_mday, &used, &separator, &time.tm_hour, &time.tm_min,
                         &time.tm_sec, &used);
  const bool complete = (read == 3 || (read == 7 && (separator == 'T' || separator == ' '))) &&
                        static_cast<size_t>(used) == copy.size();
  const bool in_range = time.tm_mon >= 1 && time.tm_mon <= 12 && time.tm_mday >= 1 &&
                        time.tm_mday <= 31 && time.tm_hour >= 0 && time.tm_hour < 24 &&
                        time.tm_min >= 0 && time.tm_min < 60 && time.tm_sec >= 0 &&
                        time.tm_sec < 60 && time.tm_year >= 1;
  if (!complete || !in_range) {
    return InvalidArgument("'{}' is not a time such as 2026-01-02T03:04:05", text);
  }
  time.tm_year -= 1900;
  time.tm_mon -= 1;
  const int day = time.tm_mday;
  std::tm normal = time;
  // As UTC: no time zone of this machine may move the day. Fills tm_wday and tm_yday.
  if (timegm(&normal) == -1 && normal.tm_mday != day) normal.tm_mday = 0;
  if (normal.tm_mday != day) return InvalidArgument("'{}' is not a day of the calendar", text);
  return normal;
}

}  // namespace kvasir
