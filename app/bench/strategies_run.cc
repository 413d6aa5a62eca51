#include "bench/strategies_run.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "bench/load_client.h"
#include "engine/engine.h"
#include "engine/loading/assembly.h"
#include "io/terminal.h"
#include "model/cpu/runner.h"
#include "server/model/model_flags.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxStepRows = 512;
// The length of a step on the scheduler's clock: about that of a step with a full batch and a chunk
// of a prompt on two cores. So requests that waited long go first as soon as in `kvasir serve`.
constexpr TimeUs kStepUs = 50'000;
constexpr int kMostIdleTurns = 10'000;  // An engine with work that idles for longer has a bug.

// Time as the scheduler sees it: steps.
class StepClock : public Clock {
 public:
  TimeUs Now() const override { return now_; }
  void Advance() { now_ += kStepUs; }

 private:
  TimeUs now_ = 0;
};

// A client sends a request, reads the whole answer, and sends the next request.
struct Client {
  const ScriptedConversation* conversation = nullptr;  // None: there is nothing left to ask.
  size_t turn = 0;
  std::vector<TokenId> history;  // The prompt and what was answered so far.
  std::shared_ptr<TokenStream> stream;
  LoadRecord record;
  std::string answer;

  uint32_t request() const { return conversation->first_request + static_cast<uint32_t>(turn); }
};

class StrategyRun {
 public:
  StrategyRun(LoadedModel& model, const ScriptedLoad& load) : model_(model), load_(load) {}

  Status Create(const StrategyRunOptions& options);
  Status Run(const std::function<bool(double)>& progress);
  StrategyOutcome Take() { return std::move(outcome_); }

 private:
  Status Ask(Client& client);
  // The next conversation of the script, if any is left.
  Status Begin(Client& client);
  // Takes what has come for the client; asks again when its request is over.
  Status Listen(Client& client, double now_s);
  void NoteStep(double now_s);

  LoadedModel& model_;
  const ScriptedLoad& load_;
  StepClock clock_;
  std::unique_ptr<ModelRunner> runner_;
  std::unique_ptr<KvCache> kv_;
  std::unique_ptr<Engine> engine_;
  BlockHash root_{};
  std::vector<Client> clients_;
  size_t next_conversation_ = 0;
  uint32_t done_ = 0;  // Requests.
  double start_s_ = 0.0;
  StrategyOutcome outcome_;
};

Status StrategyRun::Create(const StrategyRunOptions& options) {
  const uint32_t clients = load_.options.clients;
  StepLimits limits;
  limits.max_rows = std::max(kMaxStepRows, clients);
  limits.max_sequences = clients;
  limits.max_logits_rows = clients;
  KvCache::Options cache;
  cache.strategy = options.strategy;
  cache.evict = options.evict;
  cache.layout = KvLayoutFor(model_.config(), model_.kv().layout().block_tokens, options.types);
  cache.max_sequences = clients;
  cache.max_sequence_tokens = options.context_tokens;
  const uint64_t least = LeastBudget(model_, load_, options);
  if (cache.layout.has_states() && options.budget_bytes < least) {
    return InvalidArgument("the budget does not hold one sequence and its recurrent states");
  }
  const uint64_t least_block_bytes = least - StateBytes(cache.layout, kLeastStates);
  cache.states = StateCountsIn(cache.layout, options.budget_bytes, least_block_bytes, clients);
  const uint64_t block_bytes = options.budget_bytes - StateBytes(cache.layout, cache.states);
  cache.block_counts.assign(cache.layout.group_count(),
                            static_cast<uint32_t>(cache.layout.BlocksIn(block_bytes, clients)));
  KV_ASSIGN_OR_RETURN(
      runner_, model_.MakeRunner(cache.layout, cache.block_counts, clients, limits, cache.states));
  KV_ASSIGN_OR_RETURN(kv_, KvCache::Create(cache));
  // The cache would reserve less than the context, and the comparison would flatter static.
  if (options.strategy == KvStrategy::kStatic && kv_->max_tokens_alone() < options.context_tokens) {
    return InvalidArgument("static reserves {} tokens for each request, and the budget holds {}",
                           options.context_tokens, kv_->max_tokens_alone());
  }
  outcome_.bytes_per_token = cache.layout.bytes_per_token();

  SchedulerOptions scheduler = SchedulerFor(*runner_);
  scheduler.max_queue = clients;
  scheduler.prefill_chunk = options.prefill_rows;
  engine_ = AssembleBareEngine(model_, *runner_, *kv_, scheduler, clock_);
  // The cache is this run's own, so that only what the prompt says tells blocks apart.
  root_ = model_.Root(KvTypesName(options.types));
  clients_.resize(clients);
  outcome_.answers.resize(load_.request_count);
  LoadRecord pending;  // Until it is done: what an interrupt leaves is no answer.
  pending.error = LoadClient::kCancelledError;
  outcome_.load.records.assign(load_.request_count, pending);
  return OkStatus();
}

Status StrategyRun::Ask(Client& client) {
  const ScriptedTurn& turn = client.conversation->turns[client.turn];
  client.history.insert(client.history.end(), turn.tokens.begin(), turn.tokens.end());
  GenerateRequest request;
  request.prompt.tokens = client.history;
  request.root = root_;
  request.options.max_new_tokens = turn.output_tokens;
  request.options.ignore_eos = true;
  client.answer.clear();
  client.record = LoadRecord();
  client.record.intended_s = NowSeconds() - start_s_;
  KV_ASSIGN_OR_RETURN(Engine::Submitted submitted, engine_->Submit(std::move(request), nullptr));
  client.stream = std::move(submitted.stream);
  return OkStatus();
}

Status StrategyRun::Begin(Client& client) {
  client.conversation = nullptr;
  client.history.clear();
  client.turn = 0;
  if (next_conversation_ == load_.conversations.size()) return OkStatus();
  client.conversation = &load_.conversations[next_conversation_++];
  return Ask(client);
}

Status StrategyRun::Listen(Client& client, double now_s) {
  const TokenStream::Batch batch = client.stream->Take();
  if (batch.rejected.has_value()) return *batch.rejected;
  for (const TokenEvent& event : batch.events) {
    client.history.push_back(event.token);
    client.answer += event.text;
    client.record.piece_s.push_back(now_s);
  }
  if (!batch.end.has_value()) return OkStatus();
  LoadRecord& record = client.record;
  record.end_s = now_s;
  record.has_usage = record.has_cached = true;
  record.prompt_tokens = batch.end->prompt_tokens;
  record.cached_tokens = batch.end->cached_tokens;
  record.output_tokens = batch.end->generated_tokens;
  outcome_.load.wall_s = now_s;
  outcome_.load.records[client.request()] = std::move(record);
  outcome_.answers[client.request()] = std::move(client.answer);
  ++done_;
  if (++client.turn < client.conversation->turns.size()) return Ask(client);
  return Begin(client);
}

void StrategyRun::NoteStep(double now_s) {
  const EngineSnapshot snapshot = engine_->snapshot();
  outcome_.samples.push_back(
      {now_s, snapshot.scheduler.running, snapshot.scheduler.waiting, snapshot.kv_usage});
  outcome_.scheduler = snapshot.scheduler;
  outcome_.kv = snapshot.kv;
}

Status StrategyRun::Run(const std::function<bool(double)>& progress) {
  const LockWaits before = LockWaits::OfThisThread();
  start_s_ = NowSeconds();
  for (Client& client : clients_) KV_RETURN_IF_ERROR(Begin(client));
  int idle_turns = 0;
  while (done_ < load_.request_count) {
    clock_.Advance();
    if (engine_->RunOnce()) {
      idle_turns = 0;
      NoteStep(NowSeconds() - start_s_);
    } else if (++idle_turns > kMostIdleTurns) {
      return Internal("{} requests wait and the engine does nothing", load_.request_count - done_);
    }
    const double now_s = NowSeconds() - start_s_;
    for (Client& client : clients_) {
      if (client.conversation != nullptr) KV_RETURN_IF_ERROR(Listen(client, now_s));
    }
    const uint64_t tokens = outcome_.scheduler.generated_tokens;
    if (!progress(static_cast<double>(tokens) / static_cast<double>(load_.output_tokens))) {
      outcome_.interrupted = true;
      break;
    }
  }
  kv_->CheckInvariants();
  const LockWaits after = LockWaits::OfThisThread();
  outcome_.lock_waits.count = after.count - before.count;
  outcome_.lock_waits.time = after.time - before.time;
  return OkStatus();
}

}  // namespace

uint64_t LeastBudget(LoadedModel& model, const ScriptedLoad& load,
                     const StrategyRunOptions& options) {
  const KvLayout layout =
      KvLayoutFor(model.config(), model.kv().layout().block_tokens, options.types);
  // Under static a sequence reserves the longest context, whatever is asked for.
  const uint64_t tokens = options.strategy == KvStrategy::kStatic
                              ? options.context_tokens
                              : std::min(options.context_tokens, load.longest_tokens);
  return layout.SequenceBlocks(tokens) * layout.block_bytes() +
         layout.newest_keys_bytes() * load.options.clients + StateBytes(layout, kLeastStates);
}

StatusOr<StrategyOutcome> RunStrategy(LoadedModel& model, const ScriptedLoad& load,
                                      const StrategyRunOptions& options,
                                      const std::function<bool(double share)>& progress) {
  StrategyRun run(model, load);
  KV_RETURN_IF_ERROR(run.Create(options));
  KV_RETURN_IF_ERROR(run.Run(progress));
  return run.Take();
}

}  // namespace kvasir
