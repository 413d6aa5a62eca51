#include "answer.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "base/counted.h"
#include "cli/terminal.h"

namespace kvasir {

std::string Answer::Summary() const {
  // One token has no rate of its own; the time to it stands in.
  double rate = decode_tok_s();
  if (rate == 0.0 && prompt_s > 0.0) rate = static_cast<double>(tokens.size()) / prompt_s;
  std::string summary =
      fmt::format("{} ({} reused), {} generated, {:.1f} tokens/s",
                  Counted(prompt_tokens, "prompt token"), cached_tokens, tokens.size(), rate);
  if (draft_tokens > 0) {
    summary += fmt::format(", {} of {} right", accepted_draft_tokens,
                           Counted(draft_tokens, "guess", "guesses"));
  }
  return summary;
}

std::string FullContextNote(const LoadedModel& model, const Answer& answer,
                            uint32_t max_new_tokens) {
  const uint64_t context = model.context_tokens();
  const bool full = answer.prompt_tokens + answer.tokens.size() >= context;
  if (answer.finish != FinishReason::kLength || !full) return {};
  if (answer.tokens.size() >= max_new_tokens) return {};
  // Twice as much, if no length was asked for.
  uint64_t wanted = std::min<uint64_t>(2 * context, model.config().context_length);
  if (max_new_tokens != UINT32_MAX) wanted = uint64_t{answer.prompt_tokens} + max_new_tokens;
  return fmt::format("the context of {} is full: {}", context,
                     model.AdviceFor(std::max(wanted, context + 1)));
}

namespace {

Engine::Options OptionsFor(LoadedModel& model, Speculation speculate) {
  const StepLimits& limits = model.runner().limits();
  Engine::Options options;
  options.scheduler.max_batch = 1;
  options.scheduler.max_batch_tokens = limits.max_rows;
  options.scheduler.max_logits_rows = limits.max_logits_rows;
  options.scheduler.speculate = speculate;
  options.cost = model.cost();
  options.has_head = model.text().vectors().has_head;
  options.draft = model.DraftForEngine();
  options.encoder = model.image_encoder();
  return options;
}

}  // namespace

Answerer::Answerer(LoadedModel& model, Speculation speculate)
    : model_(model),
      engine_(OptionsFor(model, speculate), model.runner(), model.kv(), model.text().tokenizer(),
              clock_) {}

StatusOr<Answer> Answerer::Generate(Prompt prompt, SequenceOptions options,
                                    const std::function<void(std::string_view)>& show) {
  if (prompt.tokens.size() >= model_.context_tokens()) {
    return InvalidArgument(
        "the prompt has {}, but {} for only {} including the answer: {}",
        Counted(prompt.tokens.size(), "token"),
        model_.memory_limits_context() ? "the KV memory has room" : "the context has room",
        model_.context_tokens(), model_.AdviceFor(prompt.tokens.size() + 1));
  }
  GenerateRequest request;
  request.prompt = std::move(prompt);
  request.root = model_.Root(/*tenant_salt=*/"");
  request.length_given = options.max_new_tokens != UINT32_MAX;
  request.options = std::move(options);
  const double start = NowSeconds();
  double first_token = start;
  KV_ASSIGN_OR_RETURN(const Engine::Submitted submitted,
                      engine_.Submit(std::move(request), nullptr));
  Answer answer;
  TokenStream::Batch news;
  while (!news.end.has_value()) {
    if (Interrupted().load(std::memory_order_relaxed)) engine_.Cancel(submitted.id);
    engine_.RunOnce();
    news = submitted.stream->Take();
    if (news.rejected.has_value()) return *news.rejected;
    if (answer.tokens.empty() && !news.events.empty()) first_token = NowSeconds();
    for (const TokenEvent& event : news.events) {
      answer.tokens.push_back(event.token);
      answer.finish = event.finish;
      if (event.text.empty()) continue;
      answer.text += event.text;
      show(event.text);
    }
  }
  if (news.end->end == RequestEnd::kNoMemory) {
    return ResourceExhausted("there is no memory to encode an image; lower --image-max-tokens");
  }
  answer.prompt_s = first_token - start;
  answer.decode_s = NowSeconds() - first_token;
  if (news.end->end == RequestEnd::kCancelled) answer.finish = FinishReason::kCancelled;
  answer.prompt_tokens = news.end->prompt_tokens;
  answer.cached_tokens = news.end->cached_tokens;
  answer.draft_tokens = news.end->draft_tokens;
  answer.accepted_draft_tokens = news.end->accepted_draft_tokens;
  return answer;
}

}  // namespace kvasir
