#include "protocol/openai/choices_writer.h"

#include <algorithm>
#include <utility>

#include "base/rng.h"

namespace kvasir {
namespace {

// About what these take in the text of a reply.
constexpr size_t kIdBytes = 7;
constexpr size_t kPlainLogProbBytes = 32;
constexpr size_t kObjectLogProbBytes = 80;  // In chats and in prompt_logprobs.

ScoredToken ScoreOf(TokenEvent& event, uint32_t top_count) {
  if (event.logprobs.top.size() > top_count) event.logprobs.top.resize(top_count);
  return {event.token, std::move(event.logprobs)};
}

// How much of the reply repeats this prompt. Each choice of a plain completion repeats it.
size_t RepeatedBytes(const GenerationParameters& parameters, const Prompt& prompt, const Echo& echo,
                     bool chat) {
  const size_t scores = 1 + parameters.prompt_logprobs.value_or(parameters.top_logprobs);
  size_t token_bytes = parameters.return_token_ids ? kIdBytes : 0;
  if (parameters.prompt_logprobs.has_value()) token_bytes += scores * kObjectLogProbBytes;
  if (parameters.echo && parameters.want_logprobs) token_bytes += scores * kPlainLogProbBytes;
  return (echo.text.size() + prompt.tokens.size() * token_bytes) *
         (chat ? 1 : parameters.choice_count);
}

}  // namespace

ChoicesWriter::ChoicesWriter(const Generation& generation, bool chat)
    : parameters_(generation.parameters),
      answer_(generation.answer),
      aliases_(generation.aliases),
      random_(generation.random) {
  style_.chat = chat;
  style_.id = fmt::format("{}-{:016x}", chat ? "chatcmpl" : "cmpl", generation.random);
  style_.created = generation.created;
  style_.model = generation.model_name;
  style_.fingerprint = generation.fingerprint;
  style_.sources = SourcesMember(generation.sources);
  style_.flex = generation.parameters.flex;
  style_.tokenizer = generation.tokenizer;
  style_.logprobs = parameters_.want_logprobs;
  style_.tokens_as_ids = parameters_.return_tokens_as_token_ids;
  style_.usage_in_stream = parameters_.include_usage;
  if (parameters_.include_usage && parameters_.continuous_usage) style_.usage_so_far = &so_far_;
  for (const Prompt& given : generation.prompts) {
    const Echo echo = generation.echoes.empty() ? Echo() : generation.echoes[prompts_.size()];
    ShownPrompt& prompt = prompts_.emplace_back();
    prompt.echo = echo.text;
    if (parameters_.return_token_ids) prompt.ids = given.tokens;
    if (parameters_.scores_prompt) {
      prompt.scores.push_back({given.tokens.front(), std::nullopt, echo.bos_added});
    }
    so_far_.prompt_tokens += given.tokens.size();
    bytes_ += RepeatedBytes(parameters_, given, echo, chat);
  }
  choices_.resize(prompts_.size() * parameters_.choice_count);
  for (uint32_t i = 0; i < choices_.size(); ++i) choices_[i].piece.index = i;
}

void ChoicesWriter::ShowProgress(size_t prompt, const PromptProgress& progress) {
  const uint32_t index = choices_[prompt * parameters_.choice_count].piece.index;
  stream_->Send({}, FormatProgressChunk(style_, index, progress));
}

// Some clients take the kind of the message from the first chunk, so that one has the role.
void ChoicesWriter::SendEmptyEvent() {
  if (style_.chat && stream_->sent() == 0 && !parameters_.return_progress) {
    stream_->Send({}, FormatRoleChunk(style_, 0));
    return style_.sources.clear();
  }
  const auto open = std::ranges::find(choices_, false, &Choice::finished);
  if (open != choices_.end()) stream_->Send({}, FormatChunk(style_, {.index = open->piece.index}));
}

void ChoicesWriter::AddPosition(size_t prompt, TokenEvent&& event) {
  prompts_[prompt].scores.push_back(
      ScoreOf(event, parameters_.prompt_logprobs.value_or(parameters_.top_logprobs)));
}

void ChoicesWriter::AddToken(size_t prompt, TokenEvent&& event) {
  Choice& choice = choices_[prompt * parameters_.choice_count + event.choice];
  ChoicePiece& piece = choice.piece;
  if (event.start.has_value()) so_far_.cached_tokens += event.start->cached_tokens;
  if (!std::exchange(choice.begun, true)) Begin(prompts_[prompt], choice);
  if (stream_ != nullptr && explanation_.has_value()) {
    stream_->Send({}, FormatClosingChunk(style_, std::nullopt, std::exchange(explanation_, {})));
  }
  size_t added_bytes = event.text.size();
  if (parameters_.max_tokens != 0u) {
    ++so_far_.completion_tokens;
    if (parameters_.return_token_ids) {
      piece.token_ids.push_back(event.token);
      added_bytes += kIdBytes;
    }
    // The token that ends an answer is no part of it, but each id in the reply has a log-probability.
    // With `echo`, evaluations count the entries from the end.
    const SequenceOptions& sequence = parameters_.sequence;
    const bool ends_silently =
        event.finish == FinishReason::kStop && !parameters_.return_token_ids && !parameters_.echo &&
        ((!sequence.ignore_eos && style_.tokenizer->IsEndOfGeneration(event.token)) ||
         std::ranges::count(sequence.stop_tokens, event.token) > 0);
    if (style_.logprobs && !ends_silently) {
      piece.tokens.push_back(ScoreOf(event, parameters_.top_logprobs));
      added_bytes +=
          (1 + parameters_.top_logprobs) * (style_.chat ? kObjectLogProbBytes : kPlainLogProbBytes);
    }
  }
  if (stream_ == nullptr) bytes_ += added_bytes;
  AddText(choice, event.text, event.finish);
  if (event.finish == FinishReason::kNone) return;
  // Some clients stop reading at the finish reason, so it has a chunk of its own after all text.
  if (!piece.tokens.empty() || !piece.token_ids.empty()) Flush(choice);
  piece.finish = event.finish;
  choice.finished = true;
  Flush(choice);
}

void ChoicesWriter::Begin(const ShownPrompt& prompt, Choice& choice) {
  ChoicePiece& piece = choice.piece;
  if (style_.chat) {
    AnswerParser::Options options = answer_;
    options.id_seed = Mix64(random_ + piece.index);
    choice.parser.emplace(std::move(options));
  }
  if (style_.chat && stream_ != nullptr) {
    if (!role_came_early_.has_value())
      role_came_early_ = stream_->sent() > 0 && !parameters_.return_progress;
    std::string chunk = FormatRoleChunk(style_, piece.index, prompt.ids);
    style_.sources.clear();  // Clients may join the lists of all chunks.
    if (*role_came_early_) RemoveFirstRole(&chunk);
    return stream_->Send({}, chunk);
  }
  if (parameters_.prompt_logprobs.has_value()) piece.prompt_logprobs = prompt.scores;
  piece.prompt_token_ids = prompt.ids;
  if (!prompt.ids.empty()) Flush(choice);
  if (!parameters_.echo) return;
  if (style_.logprobs) piece.tokens = prompt.scores;
  AddText(choice, prompt.echo, FinishReason::kNone);
}

// A streamed answer to a chat has a chunk for each thing that its parser finds.
void ChoicesWriter::AddText(Choice& choice, const std::string& text, FinishReason finish) {
  if (!choice.parser.has_value()) {
    choice.piece.text += text;
    if (!text.empty()) Flush(choice);
    return;
  }
  std::vector<AnswerEvent> events = choice.parser->Feed(text);
  const bool last = finish != FinishReason::kNone;
  if (last) {
    for (AnswerEvent& event : choice.parser->Finish(finish == FinishReason::kLength))
      events.push_back(std::move(event));
  }
  const uint64_t counted = choice.thoughts.tokens();
  choice.thoughts.AddToken(events);
  so_far_.reasoning_tokens += choice.thoughts.tokens() - counted;
  for (AnswerEvent& event : events) AddFound(choice, std::move(event));
  if (last) ShowCustomCall(choice, /*ended=*/true);
}

void ChoicesWriter::AddFound(Choice& choice, AnswerEvent event) {
  using enum AnswerEvent::Kind;
  if (event.kind == kArguments && choice.custom_call.has_value()) {
    choice.custom_call->arguments += event.text;
    if (stream_ != nullptr) ShowCustomCall(choice, /*ended=*/false);
    return;
  }
  ShowCustomCall(choice, /*ended=*/true);
  if (event.kind == kCallBegin && aliases_.contains(event.text)) {
    choice.custom_call = {event.call, std::move(event.id), std::move(event.text), "", true};
    choice.custom_input = {};
    choice.piece.calls_tools = false;
    return;
  }
  const bool shown = event.kind != kCallEnd;
  AddEvent(std::move(event), &choice.piece);
  if (shown) Flush(choice);
}

void ChoicesWriter::ShowCustomCall(Choice& choice, bool ended) {
  if (!choice.custom_call.has_value()) return;
  ToolCallPiece& call = *choice.custom_call;
  std::string input = choice.custom_input.Next(call.arguments, ended);
  if (!input.empty() || !call.id.empty()) {
    choice.piece.calls.push_back(
        {call.index, std::exchange(call.id, {}), call.name, std::move(input), true});
    Flush(choice);
  }
  if (ended) choice.custom_call.reset();
}

void ChoicesWriter::Flush(Choice& choice) {
  if (stream_ == nullptr) return;
  ChoicePiece& piece = choice.piece;
  stream_->Send({}, FormatChunk(style_, piece));
  piece = {.index = piece.index,
           .first_offset = piece.first_offset + CharactersOf(*style_.tokenizer, piece.tokens),
           .calls_tools = piece.calls_tools};
}

std::string ChoicesWriter::Finish(const UsageCounts& counts) {
  UsageCounts usage = counts;
  usage.reasoning_tokens = so_far_.reasoning_tokens;
  if (stream_ == nullptr) {
    std::vector<ChoicePiece> pieces;
    for (Choice& choice : choices_) pieces.push_back(std::move(choice.piece));
    return FormatReply(style_, pieces, usage, explanation_);
  }
  if (style_.usage_in_stream) {
    stream_->Send({}, FormatClosingChunk(style_, usage, explanation_));
  } else if (explanation_.has_value()) {
    stream_->Send({}, FormatClosingChunk(style_, std::nullopt, explanation_));
  }
  return {};
}

}  // namespace kvasir
