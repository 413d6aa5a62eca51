#include "api/cache/next_turns.h"

#include <sys/resource.h>

#include <functional>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "api/prompt/make_prompt.h"
#include "api/prompt/shared_start.h"
#include "base/rng.h"
#include "engine/ahead/next_prompt.h"
#include "engine/engine.h"
#include "protocol/turns.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

// Turns that wait have left the memory of their requests. These two limits bound them.
constexpr size_t kMaxWaitingTurns = 4;
constexpr size_t kMaxTurnBytes = size_t{16} << 20;
constexpr int kPredictingNice = 19;

// About how much memory a value of JSON takes.
size_t KeptBytesOf(const jinja::Value& value) {
  size_t bytes = 128;
  if (value.is(jinja::Kind::kString)) bytes += value.view().size();
  if (value.is(jinja::Kind::kSequence)) {
    for (const jinja::Value& item : value.items()) bytes += KeptBytesOf(item);
  }
  if (value.is(jinja::Kind::kDict)) {
    for (const auto& [key, member] : value.dict().entries) {
      bytes += KeptBytesOf(key) + KeptBytesOf(member);
    }
  }
  return bytes;
}

// Some clients return reasoning only between tool calls, so the last answer of the same kind decides.
bool ClientReturnsThoughts(std::span<const jinja::Value> messages, bool has_calls) {
  std::optional<bool> with_calls, without_calls;
  for (const jinja::Value& message : messages) {
    if (StringMember(message, "role") != "assistant") continue;
    const bool has_thoughts = !StringMember(message, "reasoning_content").empty();
    (ArrayMember(message, "tool_calls").empty() ? without_calls : with_calls) = has_thoughts;
  }
  if (has_calls && with_calls.has_value()) return *with_calls;
  return without_calls.value_or(with_calls.value_or(true));
}

std::vector<std::string_view> QuestionsOf(const jinja::Value& messages) {
  std::vector<std::string_view> questions;
  for (const jinja::Value& message : messages.items()) {
    if (StringMember(message, "role") == "user")
      questions.push_back(StringMember(message, "content"));
  }
  return questions;
}

// Some protocols carry the arguments of calls as objects, which the template spells in its own way.
bool ClientReturnsObjects(std::span<const jinja::Value> messages) {
  for (size_t i = messages.size(); i-- > 0;) {
    for (const jinja::Value& call : ArrayMember(messages[i], "tool_calls")) {
      const jinja::Value* const function = FindMember(call, "function");
      const jinja::Value* const arguments =
          function == nullptr ? nullptr : FindMember(*function, "arguments");
      if (arguments != nullptr) return arguments->is(jinja::Kind::kDict);
    }
  }
  return false;
}

std::vector<AnswerEvent> AnswerEventsOf(OpenTurn& turn) {
  AnswerParser parser(std::move(turn.parser));
  std::vector<AnswerEvent> events = parser.Feed(std::string_view(turn.text).substr(turn.answer_at));
  for (AnswerEvent& event : parser.Finish()) events.push_back(std::move(event));
  return events;
}

// The answer as the client will send it back; it refers to the events. nullopt if a call is broken.
std::optional<Turn> ReturnedAnswerOf(std::span<const AnswerEvent> events,
                                     std::span<const jinja::Value> earlier) {
  using enum AnswerEvent::Kind;
  Turn answer = {Turn::Role::kAssistant, {""}};
  std::vector<std::string> arguments;
  for (const AnswerEvent& event : events) {
    if (event.kind == kContent) answer.texts[0] += event.text;
    if (event.kind == kReasoning) answer.thoughts += event.text;
    if (event.kind == kArguments) arguments.back() += event.text;
    if (event.kind != kCallBegin) continue;
    answer.calls.push_back({event.id, event.text, {}});
    arguments.emplace_back();
  }
  const bool returns_objects = ClientReturnsObjects(earlier);
  for (size_t i = 0; i < arguments.size(); ++i) {
    const StatusOr<jinja::Value> object =
        jinja::ParseJson(arguments[i], jinja::kMaxInnerJsonValues);
    if (!object.ok()) return std::nullopt;
    answer.calls[i].arguments = returns_objects ? *object : UntrustedString(arguments[i]);
  }
  if (!ClientReturnsThoughts(earlier, !answer.calls.empty())) answer.thoughts.clear();
  return answer;
}

// The answer, and then these words as the result of each call, or else as the user's message.
jinja::Value AnswerAndWords(const Turn& answer, std::string_view words) {
  std::vector<Turn> turns = {answer};
  for (const Turn::Call& call : answer.calls) {
    turns.push_back({.role = Turn::Role::kTool, .texts = {std::string(words)}, .call_id = call.id});
  }
  if (answer.calls.empty()) turns.push_back({Turn::Role::kUser, {std::string(words)}});
  return MessagesOf(turns);
}

}  // namespace

std::shared_ptr<OpenTurn> BeginTurn(const ApiCall& call, const Generation& generation,
                                    ChatPromptInput input, std::string_view prompt_text) {
  const GenerationParameters& parameters = generation.parameters;
  const bool one_whole_answer = parameters.choice_count == 1 && parameters.max_tokens != 0u &&
                                input.chat.add_generation_prompt;
  if (call.model->next_turns == nullptr || !one_whole_answer || parameters.no_store ||
      parameters.truncate_prompt_tokens != 0 || generation.prompts.front().places.one_off) {
    return nullptr;
  }
  auto turn = std::make_shared<OpenTurn>();
  turn->model = call.model;
  const ChatInput& chat = input.chat;
  turn->input_bytes =
      KeptBytesOf(chat.messages) + KeptBytesOf(chat.tools) + KeptBytesOf(chat.variables);
  if (!input.images.empty()) turn->input_bytes += input.image_bytes;
  if (call.fetched != nullptr) turn->input_bytes += call.fetched->bytes;
  turn->input = std::move(input);
  turn->input.chat.stop = {};  // It refers to the call.
  turn->now = call.service.LocalTime();
  turn->parser = generation.answer;
  // Some templates print the ids of calls, so these must be the ones that the reply has.
  const bool has_choices = std::string_view(call.route.path).ends_with("/chat/completions");
  turn->parser.id_seed = has_choices ? Mix64(generation.random) : generation.random;
  turn->text = prompt_text;
  turn->answer_at = prompt_text.size();
  turn->places = generation.prompts.front().places;
  turn->key_group = generation.prompts.front().key_group;
  Prediction& prediction = turn->prediction;
  prediction.request.root =
      call.model->root(call.service.SaltOf(call.tenant, parameters.cache_salt));
  prediction.request.tenant = call.tenant;
  const std::string* agent = call.request().headers.Find("User-Agent");
  prediction.client = std::hash<std::string>()((agent != nullptr ? *agent : "") + parameters.user);
  return turn;
}

NextTurns::NextTurns() : thread_([this] { Run(); }) {}

NextTurns::~NextTurns() {
  {
    MutexLock lock(mutex_);
    ended_ = true;
  }
  changed_.NotifyOne();
  thread_.join();
}

// On a busy machine the thread falls behind. Only a chat's newest turn predicts its next one.
bool NextTurns::Add(std::shared_ptr<OpenTurn> turn) {
  if (turn->bytes() > kMaxTurnBytes) return false;
  std::shared_ptr<OpenTurn> dropped;  // Freed outside the lock.
  MutexLock lock(mutex_);
  if (turns_.size() == kMaxWaitingTurns) {
    dropped = std::move(turns_.front());
    turns_.pop_front();
  }
  turns_.push_back(std::move(turn));
  changed_.NotifyOne();
  return dropped == nullptr;
}

std::shared_ptr<OpenTurn> NextTurns::Take() {
  MutexLock lock(mutex_);
  while (turns_.empty() && !ended_) changed_.Wait(mutex_);
  if (ended_) return nullptr;
  std::shared_ptr<OpenTurn> turn = std::move(turns_.front());
  turns_.pop_front();
  return turn;
}

void NextTurns::Run() {
  ::setpriority(PRIO_PROCESS, 0, kPredictingNice);  // On Linux, of this thread.
  while (const std::shared_ptr<OpenTurn> turn = Take()) Predict(*turn);
}

void NextTurns::Predict(OpenTurn& turn) const {
  const ServedModel& model = *turn.model;
  const jinja::Value earlier = turn.input.chat.messages;
  const std::vector<AnswerEvent> events = AnswerEventsOf(turn);
  const std::optional<Turn> answer = ReturnedAnswerOf(events, earlier.items());
  if (!answer.has_value()) return;
  const bool has_calls = !answer->calls.empty();
  turn.input.chat.stop = [this] { return ended_.load(); };
  // No memory is set aside for decoding here, and the request has just made its images known.
  const ImageReader::Options images = {model.known_images.get(), turn.prediction.request.root,
                                       [](size_t) { return ResourceExhausted("It is unknown"); }};
  const auto chat = [&](std::string_view words, bool text_only) -> std::optional<RenderedChat> {
    const jinja::Value added = AnswerAndWords(*answer, words);
    if (!added.is(jinja::Kind::kSequence)) return std::nullopt;
    jinja::ValueList messages = earlier.items();
    messages.insert(messages.end(), added.items().begin(), added.items().end());
    turn.input.chat.messages = jinja::Value::Sequence(std::move(messages));
    RenderedChat rendered;
    const PromptUse use = text_only ? PromptUse::kText : PromptUse::kLookUp;
    if (MakePrompt(model, turn.input, turn.now, use, images, &rendered).has_value() ||
        rendered.prompt.tokens.size() >= model.context_tokens) {
      return std::nullopt;
    }
    if (turn.adapter.is_plain()) rendered.prompt.adapter = turn.adapter.From(0);
    // Some templates move the system prompt with each turn, so the shared part is found anew.
    if (turn.key_group.has_value() && !text_only) {
      const auto share = turn.key_group->is_named_prompt ? ShareWithNamedPrompt : ShareWithKeyGroup;
      share(model, turn.key_group->root, turn.input, &rendered.prompt);
    }
    return rendered;
  };
  // The next prompt invokes an activated adapter anew, and needs the base's KV of this answer.
  const auto computed =
      turn.adapter.is_activated() ? std::nullopt : std::optional<std::string_view>(turn.text);
  std::optional<Prompt> prompt = PredictNextPrompt(chat, computed, turn.places);
  std::optional<Prompt> cut;
  if (turn.input.truncates && !has_calls)
    cut = PredictAfterLongQuestion(chat, QuestionsOf(earlier), turn.text, turn.places);
  if (cut.has_value() && (!prompt.has_value() || cut->tokens != prompt->tokens)) {
    Prediction guess = turn.prediction;
    guess.request.prompt = *std::move(cut);
    guess.asked_block.reset();  // A short question would still need the uncut chat.
    model.engine->Predict(std::move(guess));
  }
  if (!prompt.has_value()) return;
  if (has_calls) prompt->places.turn_tokens = turn.places.turn_tokens;  // The round goes on.
  turn.prediction.request.prompt = *std::move(prompt);
  model.engine->Predict(std::move(turn.prediction));
}

}  // namespace kvasir
