#include "bench/load.h"

#include <utility>

#include "base/counted.h"
#include "engine/loading/assembly.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

SchedulerOptions WithWholeChunks(SchedulerOptions options) {
  options.prefill_chunk = options.max_batch_tokens;
  return options;
}

}  // namespace

BenchLoad::BenchLoad(const LoadedModel& model, ModelRunner& runner, KvCache& kv, uint64_t seed)
    : root_(model.Root("")),
      kv_(kv),
      vocab_size_(model.config().vocab_size),
      engine_(AssembleBareEngine(model, runner, kv, WithWholeChunks(SchedulerFor(runner)), clock_)),
      rng_(seed) {}

void BenchLoad::AppendRandom(uint32_t count, std::vector<TokenId>* tokens) {
  for (uint32_t i = 0; i < count; ++i) {
    tokens->push_back(TokenId{static_cast<int32_t>(rng_.Below(vocab_size_))});
  }
}

Status BenchLoad::Submit(const std::vector<TokenId>& prompt, uint32_t max_tokens) {
  GenerateRequest request;
  request.prompt.tokens = prompt;
  request.root = root_;
  request.options.max_new_tokens = max_tokens;
  request.options.ignore_eos = true;
  KV_ASSIGN_OR_RETURN(Engine::Submitted submitted, engine_->Submit(std::move(request), nullptr));
  requests_.push_back(std::move(submitted));
  return OkStatus();
}

Status BenchLoad::Start() {
  for (const Engine::Submitted& request : requests_) {
    bool started = false;
    while (!started) {
      const TokenStream::Batch news = request.stream->Take();
      if (news.rejected.has_value()) return *news.rejected;
      started = !news.events.empty();
      if (!started) engine_->RunOnce();
    }
  }
  return OkStatus();
}

void BenchLoad::Stop() {
  for (const Engine::Submitted& request : requests_) engine_->Cancel(request.id);
  while (engine_->RunOnce()) {
  }
  requests_.clear();
  kv_.EvictAll();
}

StatusOr<double> BenchLoad::Prefill(uint32_t depth, uint32_t count) {
  std::vector<TokenId> prompt;
  if (depth > 0) {
    AppendRandom(depth, &prompt);
    KV_RETURN_IF_ERROR(Submit(prompt, 1));
    KV_RETURN_IF_ERROR(Start());
    requests_.clear();
  }
  AppendRandom(count, &prompt);
  KV_RETURN_IF_ERROR(Submit(prompt, 1));
  const double start = NowSeconds();
  KV_RETURN_IF_ERROR(Start());
  const double seconds = NowSeconds() - start;
  Stop();
  return seconds;
}

Status BenchLoad::StartDecoding(uint32_t batch, uint32_t shared, uint32_t context, uint32_t steps) {
  std::vector<TokenId> prefix;
  AppendRandom(shared, &prefix);
  std::vector<std::vector<TokenId>> prompts(batch, prefix);
  // The prompts are read first, each for itself, so that all answers then begin in the same step.
  for (std::vector<TokenId>& prompt : prompts) {
    AppendRandom(context, &prompt);
    KV_RETURN_IF_ERROR(Submit(prompt, 1));
    KV_RETURN_IF_ERROR(Start());
    requests_.clear();
  }
  for (const std::vector<TokenId>& prompt : prompts) {
    KV_RETURN_IF_ERROR(Submit(prompt, steps + 2));  // One is generated now, one is to spare.
  }
  KV_RETURN_IF_ERROR(Start());
  if (engine_->snapshot().scheduler.running == batch) return OkStatus();
  return ResourceExhausted(
      "the KV memory is full: it holds {} of {} with {} each; give more (--kv-memory), or measure "
      "fewer or shorter ones (--batch, --context)",
      engine_->snapshot().scheduler.running, Counted(batch, "sequence"),
      Counted(shared + context + steps, "token"));
}

}  // namespace kvasir
