#include "protocol/decisions/decisions.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cmath>

#include "protocol/content_parts.h"
#include "protocol/decisions/transcript.h"
#include "protocol/openai/schema.h"
#include "protocol/responses/history.h"
#include "protocol/responses/schema.h"
#include "protocol/shared_fields.h"
#include "text/chat/tool_prompt.h"
#include "text/marker.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::Value;

constexpr size_t kMaxQuestions = 400;
constexpr int64_t kMaxQuestionsBytes = 4 << 20;  // The reply repeats their names and options.
constexpr decltype(kQuestionTypes) kOpenAiTypes = {"predicate", "choice", "score"};

std::string Printed(const Value& v) { return CompactJson(v).value_or(TracedText()).bytes(); }

// A part of a question: a string as it is, and other values as JSON.
std::string Wording(const Value* value) {
  return value == nullptr || value->is(Kind::kNone) ? "" : ShownJson(*value).value_or("");
}

std::string Described(const Value& name, const Value* description) {
  const std::string words = Wording(description);
  return Wording(&name) + (words.empty() ? "" : ": ") + words;
}

// The options in the form of /v1/systemone.
std::optional<ApiError> ReadCriteria(const Value& given, Question* out) {
  const Value* const criteria = FindMember(given, "criteria");
  if (criteria == nullptr && out->type == QuestionType::kPredicate) return std::nullopt;
  const bool is_scale = out->type == QuestionType::kScore;
  const std::string path = out->path + ".criteria";
  if (criteria == nullptr || !criteria->is(is_scale ? Kind::kSequence : Kind::kDict))
    return WrongMember(path, criteria, is_scale ? "an array" : "an object");
  if (is_scale) {
    out->values = criteria->items();
    for (const Value& level : out->values) out->options.push_back(Wording(&level));
    return std::nullopt;
  }
  for (const auto& [key, description] : criteria->dict().entries) {
    out->values.push_back(key);
    if (out->type == QuestionType::kChoice) {
      out->options.push_back(Described(key, &description));
    } else if (key.view() == "true" || key.view() == "false") {
      out->options[key.view() == "true" ? 0 : 1] = Wording(&description);
    } else {
      return BadField(path, R"({} can only describe "true" and "false")", path);
    }
  }
  return std::nullopt;
}

std::optional<ApiError> ReadOpenAiQuestion(const Value& given, Question* out) {
  if (const Value* const name = FindMember(given, "name")) {
    if (!name->is(Kind::kString)) return WrongMember(out->path + ".name", name, "a string");
    out->name = *name;
  }
  std::string path = out->path + ".instructions";
  const Value* const instructions = FindMember(given, "instructions");
  ChatPromptInput blind;
  std::vector<std::string> parts;
  if (auto error = ReadContent(path, instructions, &blind, &parts)) return error;
  if (instructions == nullptr || !blind.adjustments.omitted.empty())
    return BadField(path, "{} must have text or JSON; images belong in 'input'", path);
  out->text = fmt::to_string(fmt::join(parts, "\n"));
  if (out->type == QuestionType::kPredicate) return std::nullopt;
  const bool is_scale = out->type == QuestionType::kScore;
  const char *list = is_scale ? "levels" : "choices", *key = is_scale ? "label" : "value";
  jinja::DictObject seen;
  for (const Value& option : ArrayMember(given, list)) {
    path = fmt::format("{}.{}[{}].{}", out->path, list, out->values.size(), key);
    const Value* const value = FindMember(option, key);
    if (value == nullptr || !(value->is(Kind::kString) || (!is_scale && value->is(Kind::kBool))))
      return WrongMember(path, value, is_scale ? "a string" : "a string or a boolean");
    if (!is_scale && seen.Find(*value) != nullptr) return BadField(path, "{} is not unique", path);
    seen.Set(*value, Value::Int(std::ssize(out->values)));
    out->values.push_back(*value);
    out->options.push_back(Described(*value, FindMember(option, "description")));
  }
  // Quotation marks let the model tell the string "true" from the boolean.
  for (const std::string_view word : {"true", "false"}) {
    if (seen.Find(word) == nullptr || seen.Find(Value::Bool(word == "true")) == nullptr) continue;
    out->options[seen.Find(word)->as_int()].replace(0, word.size(), fmt::format("\"{}\"", word));
  }
  return std::nullopt;
}

// The labelled options, and how to answer.
std::string OptionLines(const Question& question, std::span<const std::string> labels) {
  const bool is_predicate = question.type == QuestionType::kPredicate;
  bool are_letters = true;
  std::string lines = question.text.empty() ? "" : "\n";
  for (size_t i = 0; i < labels.size(); ++i) {
    are_letters &= labels[i] == std::string(1, static_cast<char>('A' + i));
    std::string_view option = question.options[i];
    if (is_predicate && option.empty() && labels[0] == "Yes" && labels[1] == "No") continue;
    if (is_predicate && option.empty()) option = i == 0 ? "true" : "false";
    lines += fmt::format("{}{} {}\n", labels[i], is_predicate ? ':' : '.', option);
  }
  if (is_predicate) return fmt::format("{}Answer {} or {} only.", lines, labels[0], labels[1]);
  const char* const noun = question.type == QuestionType::kScore ? "level" : "option";
  return fmt::format("{}Answer with the {} of the {} that fits best ({} to {}) only.", lines,
                     are_letters ? "letter" : "label", noun, labels[0], labels.back());
}

// Options alone can be a question. Then any other member is taken for misspelled instructions.
std::optional<ApiError> CheckWords(const Value& given, bool system_one, const Question& question) {
  const auto is_blank = [](const std::string& text) { return Trim(text).empty(); };
  if (!is_blank(question.text)) return std::nullopt;
  const std::string path = question.path + ".instructions";
  for (const auto& [key, value] : given.dict().entries) {
    const std::string_view name = key.view();
    if (system_one && !value.is(Kind::kNone) && name != "type" && name != "criteria" &&
        name != "instructions")
      return BadField(path, "{} is missing or empty, and the model would not read '{}'", path,
                      name);
  }
  if (!std::ranges::all_of(question.options, is_blank)) return std::nullopt;
  return BadField(path, "{} is missing or empty, so the question has no words", path);
}

std::optional<ApiError> ReadQuestion(const Value& given, bool system_one, const DecisionHead& head,
                                     Question* out) {
  const auto& types = system_one ? kQuestionTypes : kOpenAiTypes;
  const size_t type = std::ranges::find(types, StringMember(given, "type")) - types.begin();
  if (type == types.size())
    return BadField(out->path, "{}.type must be {}, choice or score", out->path, types[0]);
  out->type = static_cast<QuestionType>(type);
  out->options.resize(out->type == QuestionType::kPredicate ? 2 : 0);
  const Value* const instructions = FindMember(given, "instructions");
  if (instructions != nullptr && IsTruthy(*instructions)) out->text = Wording(instructions);
  if (auto error = (system_one ? ReadCriteria : ReadOpenAiQuestion)(given, out)) return error;
  const std::span labels(head[type].names);
  const size_t least = system_one ? 1 : 2, count = out->options.size();
  if (count < least || count > labels.size()) {
    return BadField(out->path, "{} must have {} to {} {} with this model, not {}", out->path, least,
                    labels.size(), out->type == QuestionType::kScore ? "levels" : "choices", count);
  }
  if (auto error = CheckWords(given, system_one, *out)) return error;
  out->temperature = head[type].temperature;
  out->text += OptionLines(*out, labels.first(count));
  return std::nullopt;
}

// Whether a message or a tool has a member that only chat completions know.
bool IsOnlyOfChats(const Value& item) {
  return FindMember(item, "tool_calls") != nullptr || FindMember(item, "function") != nullptr ||
         FindMember(item, "reasoning_content") != nullptr;
}

// Reads the input as a chat's protocol does, so that both get the same prompt.
void ReadDecisionInput(RequestFields& fields, const SchemaContext& context, DecisionRequest* out) {
  const char* const field = out->prompt.field = out->system_one ? "state" : "input";
  const Value* input = fields.ReadValue(field);
  if (input == nullptr) return fields.Fail(WrongMember(field, input, "a string or an array"));
  const bool wraps = input->is(Kind::kDict) && input->dict().entries.size() == 1;
  const auto listed = wraps ? ArrayMember(*input, "messages") : ArrayMember(fields.body(), field);
  jinja::ValueList messages(listed.begin(), listed.end());
  const std::optional<Value> rest =
      out->system_one ? RestOfTranscript(messages) : RestOfInput(messages);
  if (!rest.has_value()) messages.clear();
  const bool has_rest = rest.has_value() && !rest->is(Kind::kNone);
  const bool is_text = messages.empty();
  const bool of_chats = out->system_one || std::ranges::any_of(messages, IsOnlyOfChats) ||
                        std::ranges::any_of(ArrayMember(fields.body(), "tools"), IsOnlyOfChats);
  const Value user = Value::Dict({{"role", UntrustedString("user")}});
  if (of_chats) {
    const StatusOr<std::string> text = is_text    ? ShownJson(*input)
                                       : has_rest ? ShownJson(*rest)
                                                  : "";
    Value& last = messages.emplace_back(user.With("content", UntrustedString(text.value_or(""))));
    const Value* const images = fields.ReadArray("images");
    if (images != nullptr && last.is(Kind::kDict)) last = last.With("images", *images);
    const Value given = Value::Sequence(messages);  // It is none beyond the size of a value.
    if (!text.ok() || given.is(Kind::kNone))
      return fields.Fail(BadField(field, "'{}' is too large", field));
    SchemaContext for_state = context;
    for_state.follows_ollama = false;  // A final answer is whole.
    ReadChatPrompt(fields, for_state, &out->prompt, &given);
  } else {
    ReadResponsesPrompt(fields, context, &out->prompt);
  }
  if (fields.error().has_value() || out->prompt.chat.messages.is(Kind::kNone)) return;
  messages = out->prompt.chat.messages.items();
  if (!of_chats && !is_text) {
    const StatusOr<std::string> shown = has_rest ? ShownJson(*rest) : "";
    if (!shown.ok()) return fields.Fail(BadField(field, "'{}' is too large", field));
    messages.push_back(user.With("content", UntrustedString(*shown)));
  }
  auto text = std::string(StringMember(messages.back(), "content"));
  if (is_text || has_rest) text += "\n\n";
  messages.back() = user.With("content", UntrustedString(text.append(kQuestionSlot)));
  out->prompt.chat.messages = Value::Sequence(std::move(messages));
  // A conversation keeps its setting, which many templates write into the system prompt.
  if (is_text) out->prompt.chat.effort.thinks = false;
}

// `p` has the probability of each option. A confidence is 0 if they are equal, and 1 if one is certain.
Value AnswerTo(const Question& question, std::span<const double> p, bool system_one) {
  const bool is_predicate = question.type == QuestionType::kPredicate;
  const bool is_scale = question.type == QuestionType::kScore;
  const auto type = (system_one ? kQuestionTypes : kOpenAiTypes)[Index(question.type)];
  Value answer = Value::Dict({{"type", UntrustedString(type)}});
  if (!system_one) answer = answer.With("name", question.name);
  if (is_predicate) return answer.With(system_one ? "noul" : "probability", Value::Float(p[0]));
  const int64_t count = std::ssize(p), best = std::ranges::max_element(p) - p.begin();
  double score = 0, miss = 0, blind_miss = 0;  // Expected errors of `best`, and of a blind guess.
  const auto by_key = std::make_shared<jinja::DictObject>();
  const auto legend = std::make_shared<jinja::DictObject>();
  jinja::ValueList list;
  for (int64_t i = 0; i < count; ++i) {
    score += p[i] * i;
    miss += p[i] * (is_scale ? std::abs(i - best) : i != best);
    blind_miss += (is_scale ? std::abs(i - (count - 1) / 2.0) : i != best) / count;
    const Value &value = question.values[i], level = UntrustedString(std::to_string(i));
    by_key->Set(is_scale ? level : value, Value::Float(p[i]));
    legend->Set(level, value);
    list.push_back(Value::Dict({{"value", value}, {"probability", Value::Float(p[i])}}));
    if (is_scale) list.back() = list.back().With("value", Value::Int(i)).With("label", value);
  }
  if (is_scale && system_one) answer = answer.With("legend", Value::Dict(legend));
  return answer.With(type, is_scale ? Value::Float(score) : question.values[best])
      .With("confidence", Value::Float(count == 1 ? 1.0 : std::max(0.0, 1 - miss / blind_miss)))
      .With("probabilities", system_one ? Value::Dict(by_key) : Value::Sequence(std::move(list)));
}

}  // namespace

std::optional<ApiError> ParseDecisionRequest(std::string_view body, const SchemaContext& context,
                                             const DecisionHead& head, DecisionRequest* out) {
  RequestFields fields(body, "decisions");
  for (const char* name : {"stream", "assets", "previous_response_id"}) {
    if (!fields.IsOff(name)) fields.Fail(UnsupportedField(name, "this field in a decision"));
  }
  ReadDelivery(fields, {}, &out->generation);
  ReadDecisionInput(fields, context, out);
  const bool named = out->system_one;
  const Value* const all = named ? fields.ReadObject("questions") : fields.ReadArray("questions");
  if (fields.error().has_value()) return fields.error();
  const size_t count = !all ? 0 : named ? all->dict().entries.size() : all->items().size();
  if (count == 0 || count > kMaxQuestions || all->weight() > kMaxQuestionsBytes) {
    return BadField("questions", "'questions' must have 1 to {} entries, within {} MiB",
                    kMaxQuestions, kMaxQuestionsBytes >> 20);
  }
  for (size_t i = 0; i < count; ++i) {
    Question& question = out->questions.emplace_back();
    if (named) question.name = all->dict().entries[i].first;
    question.path = "questions" + (named ? "." + Wording(&question.name) : fmt::format("[{}]", i));
    const Value& given = named ? all->dict().entries[i].second : all->items()[i];
    fields.Fail(ReadQuestion(given, named, head, &question));
  }
  fields.ReadBool("kvasir", &out->generation.explain);
  out->generation.ignored = fields.Ignored();
  return fields.error();
}

void DecisionWriter::AddVector(size_t prompt, std::vector<double>&& hidden) {
  const Question& question = questions_[prompt];
  std::vector<double> p(question.options.size());
  for (size_t i = 0; i < p.size(); ++i) p[i] = question.head->Logit(i, hidden);
  const double most = std::ranges::max(p);
  double sum = 0;
  for (double& each : p) sum += each = std::exp((each - most) / question.temperature);
  for (double& each : p) each /= sum;
  if (system_one_) answers_[prompt] = Printed(question.name) + ":";
  answers_[prompt] += Printed(AnswerTo(question, p, system_one_));
  bytes_ += 2 * answers_[prompt].size();
}

std::string DecisionWriter::Finish(const UsageCounts& usage) {
  const std::string_view brackets = system_one_ ? "{}" : "[]";
  return WithExplanation(
      fmt::format(R"({{"model":{0},"answers":{1}{2}{3},"usage":{{"input_tokens":{4},)"
                  R"("input_tokens_details":{{"cached_tokens":{5},"cache_write_tokens":0}},)"
                  R"("output_tokens":0,"output_tokens_details":{{"reasoning_tokens":0}},)"
                  R"("total_tokens":{4}}}}})",
                  Printed(UntrustedString(model_)), brackets[0], fmt::join(answers_, ","),
                  brackets[1], usage.prompt_tokens, usage.cached_tokens),
      explanation_);
}

}  // namespace kvasir
