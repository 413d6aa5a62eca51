// Random schedules on a model whose replies prove that every KV block held what it should:
// arrivals, cancels, deadlines, priorities, tenants and several choices. Pools are so small that
// preemption is common. Texts repeat themselves and others, with drafts and without. A store loses
// blocks and answers late or never. It keeps its blocks when the engine is restarted.
//
// Checked: every request ends exactly once; what finished has the text that it would have had
// alone, without drafts; every row's logits, wrong guesses' too, are those of the tokens before it;
// the cache never holds what no request said; at the end nothing runs, waits or holds a block;
// nobody waits for ever.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <functional>
#include <map>
#include <optional>

#include "base/repeats_for_test.h"
#include "base/rng.h"
#include "engine/sampling/best_logits_for_test.h"
#include "engine/scheduler/scheduler.h"
#include "engine/stores/store_client.h"
#include "model/testing/fake_runner.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

constexpr uint32_t kPropertyVocab =
    40;  // 36 letters and control tokens; a small alphabet shares prefixes.

std::unique_ptr<Tokenizer> MakeTokenizer() {
  static std::vector<std::string> texts = [] {
    std::vector<std::string> all;
    for (char c = 'a'; c <= 'z'; ++c) all.push_back(std::string(1, c));
    for (char c = '0'; c <= '9'; ++c) all.push_back(std::string(1, c));
    for (const char* control : {"<|im_end|>", "<|c1|>", "<|c2|>", "<|c3|>"}) all.push_back(control);
    return all;
  }();
  TokenizerFields fields;
  fields.model = "gpt2";
  fields.pre = "gpt-2";
  for (const std::string& text : texts) fields.tokens.push_back(text);
  fields.kinds.assign(kPropertyVocab, TokenKind::kNormal);
  for (size_t i = 36; i < kPropertyVocab; ++i) fields.kinds[i] = TokenKind::kControl;
  fields.eos = 36;
  auto tokenizer = Tokenizer::Create(fields);
  EXPECT_TRUE(tokenizer.ok()) << MessageOf(tokenizer.status());
  return std::move(tokenizer).value();
}

struct Result {
  std::map<uint32_t, std::string> text;  // By choice.
  std::map<uint32_t, FinishReason> finish;
  std::map<uint32_t, std::vector<TokenId>> tokens;
  std::vector<TokenId> scored;  // Prompt tokens whose log-probabilities came.
  std::vector<float> scores;    // The test takes their logits for those.
  std::vector<double> vector;
  std::optional<RequestSummary> summary;
};

class Harness {
 public:
  // `small_windows`: three to five KV groups, and those with a window have few blocks.
  // `states`: a recurrent layer, from one slot upwards.
  Harness(KvStrategy strategy, uint64_t seed, const Tokenizer& tokenizer,
          bool small_windows = false, bool states = false)
      : rng_(seed), tokenizer_(tokenizer), pause_us_(seed % 7 == 0 ? 2'000'000 : 0) {
    FakeModelRunner::Options fake;
    fake.vocab_size = kPropertyVocab;
    fake.context_length = 256;
    fake.window = static_cast<uint32_t>(rng_.Between(5, 40));
    for (int64_t more = small_windows ? rng_.Between(1, 3) : 0; more > 0; --more) {
      fake.more_windows.push_back(static_cast<uint32_t>(rng_.Below(5) * 19));
    }
    options_.max_batch = static_cast<uint32_t>(rng_.Between(1, 6));
    options_.max_batch_tokens = options_.max_batch + static_cast<uint32_t>(rng_.Between(0, 64));
    options_.max_logits_rows = options_.max_batch + static_cast<uint32_t>(rng_.Between(0, 4));
    options_.max_queue = static_cast<uint32_t>(rng_.Between(1, 30));
    options_.prefill_chunk = rng_.Below(2) == 0 ? 0 : static_cast<uint32_t>(rng_.Between(1, 40));
    options_.step_target_us = rng_.Between(1, 20'000);
    options_.always_keep_pace = options_.step_target_us % 2 == 0;
    options_.ageing_us = rng_.Between(10'000, 1'000'000);
    options_.batch_wait_us = rng_.Below(4) == 0 ? 5'000 : 0;
    const uint64_t kind = rng_.Below(3);
    options_.speculate = kind == 0   ? Speculation::kOff
                         : kind == 1 ? Speculation::kNgram
                                     : Speculation::kAuto;
    if (rng_.Below(2) == 0) options_.max_logits_rows += 40;
    repetition_ = static_cast<float>(rng_.Below(3)) * 4.0f;
    fake.limits = {options_.max_batch_tokens, options_.max_batch, options_.max_logits_rows};
    fake.copies_late = rng_.Below(2) == 0;
    if (states) {
      fake.state_bytes = 64 * rng_.Between(1, 100);  // Up to seven pieces.
      kv_.states.computing = static_cast<uint32_t>(rng_.Between(1, options_.max_batch));
      kv_.states.slots =
          kv_.states.computing + static_cast<uint32_t>(rng_.Below(4) * rng_.Below(8));
      fake.state_count = kv_.states.slots;
    }
    fake_ = fake;
    kv_.strategy = strategy;
    kv_.layout = FakeModelRunner(fake).kv_layout();
    kv_.max_sequences = options_.max_batch + StoreLoader::kMaxLoading;
    kv_.max_sequence_tokens = 256;
    // Group 0 from one long sequence upwards.
    const uint32_t most = 18 + static_cast<uint32_t>(rng_.Below(40));
    kv_.block_counts.assign(kv_.layout.group_count(), most);
    for (uint32_t group = 1; small_windows && group < kv_.layout.group_count(); ++group) {
      const uint64_t least = kv_.layout.HeldBlocks(group, kv_.max_sequence_tokens, 1);
      kv_.block_counts[group] = static_cast<uint32_t>(least + rng_.Below(3) * 4);
    }
    if (rng_.Below(2) == 0) store_ = std::make_unique<FaultyStore>(kv_.layout, seed);
    if (store_ != nullptr && seed % 2 == 0) {
      host_ = std::make_unique<FaultyStore>(kv_.layout, seed + 1, BlockStore::Kind::kHost);
    }
    Start();
  }

  // From the next Start on, all groups share a budget that holds one long sequence or a few. Its limit
  // changes at random.
  void ShareBudget() {
    const uint64_t least = KvSequenceBytes(kv_.layout, kv_.max_sequence_tokens, 16) +
                           StateBytes(kv_.layout, {.slots = 1, .computing = 1});
    kv_.shared_bytes = least + rng_.Below(3) * rng_.Below(least);
    const SharedCounts counts = SharedCountsIn(kv_.layout, kv_.shared_bytes, kv_.max_sequences);
    kv_.block_counts = counts.blocks;
    kv_.states = counts.states;
    fake_.block_count = counts.blocks[0];
    fake_.state_count = counts.states.slots;
    fake_.limits.max_sequences = kv_.max_sequences;
  }
  uint64_t moved_blocks() const { return moved_blocks_; }

  // Begins with an empty cache; a store keeps what it has.
  void Start() {
    scheduler_.reset();
    stores_.reset();
    runner_ = std::make_unique<FakeModelRunner>(fake_);
    auto cache = KvCache::Create(kv_);
    EXPECT_TRUE(cache.ok()) << MessageOf(cache.status());
    cache_ = std::move(cache).value();
    std::vector<BlockStore*> stores;
    std::shared_ptr<BlockBuffers> buffers;
    if (store_ != nullptr) {
      const size_t piece = BlockCodec(kv_.layout, std::nullopt).largest_sealed_bytes();
      buffers = *BlockBuffers::Create(piece, piece * static_cast<size_t>(rng_.Between(2, 60)));
      stores = {store_.get()};
      if (host_ != nullptr) stores.insert(stores.begin(), host_.get());
    }
    stores_ = std::make_unique<StoreClient>(std::move(stores), buffers, *runner_);
    const StepCost::Options cost = {
        .linear_macs = 1e6, .attention_macs = 1e4, .initial_macs_per_us = 1e4, .knows_rate = true};
    scheduler_ = std::make_unique<Scheduler>(options_, cost, *cache_, tokenizer_, kPropertyVocab,
                                             stores_->setup());
    requests_.clear();
    results_.clear();
  }

  void Run(int actions) {
    for (int i = 0; i < actions && !::testing::Test::HasFatalFailure(); ++i) {
      const uint64_t what = rng_.Below(10);
      if (what < 4) {
        SubmitRandom();
      } else if (what == 4 && !live_.empty()) {
        CancelRandom();
      } else {
        Step();
      }
    }
    // Everything accepted must come to its end within a bounded number of steps.
    for (int i = 0; i < 20'000 && !scheduler_->idle(); ++i) Step();
    ASSERT_TRUE(scheduler_->idle()) << "requests never end";
    CheckResults();
  }

  bool has_store() const { return store_ != nullptr; }
  const SchedulerCounters& counters() const { return scheduler_->counters(); }
  const KvCounters& kv_counters() const { return cache_->counters(); }
  const CheckpointCounters& checkpoints() const { return cache_->checkpoints()->counters(); }
  uint64_t largest_only_samples() const { return largest_only_samples_; }

 private:
  void SubmitRandom() {
    GenerateRequest request;
    request.id = RequestId{next_id_++};
    // Prompts are cut from a few families, so that many share prefixes of all lengths.
    Rng family(1000 + rng_.Below(3));
    const int64_t length = rng_.Between(1, 120);
    const int64_t shared = rng_.Between(0, length);
    for (int64_t i = 0; i < length; ++i) {
      const uint64_t token = i < shared ? family.Below(4) : rng_.Below(36);
      request.prompt.tokens.push_back(TokenId{static_cast<int32_t>(token)});
    }
    request.root.bytes[0] = static_cast<uint8_t>(rng_.Below(2));
    // As Engine::Submit does it.
    if (!FindsBlocksOfOthers(cache_->strategy())) {
      request.no_store = true;
      request.root = PrivateRoot(request.root, static_cast<uint64_t>(request.id));
    }
    request.prompt.places.system_tokens = static_cast<uint32_t>(shared);
    request.names = HashBlocks(request.root, request.prompt.tokens, cache_->layout().block_tokens);
    request.tenant = static_cast<uint32_t>(rng_.Below(3));
    request.client = request.tenant == 0 ? next_id_ % 2 : 0;
    request.priority = static_cast<int32_t>(rng_.Between(-2, 2));
    request.flex = next_id_ % 3 == 0;
    request.length_given = rng_.Below(3) != 0;
    request.choice_count = rng_.Below(4) == 0 ? static_cast<uint32_t>(rng_.Between(2, 4)) : 1;
    request.options.max_new_tokens = static_cast<uint32_t>(rng_.Between(1, 40));
    request.options.ignore_eos = rng_.Below(3) == 0;
    request.options.sampling.temperature = rng_.Below(2) == 0 ? 0.0f : 1.0f;
    request.options.sampling.seed = rng_.Below(5);
    if (rng_.Below(3) == 0) request.options.stops = {std::string(1, 'a' + rng_.Below(26))};
    if (rng_.Below(4) == 0) {
      request.options.sampling.repetition_penalty = 1.2f;
      request.options.sampling.presence_penalty = 0.1f;
      request.options.sampling.frequency_penalty = 0.05f;
    }
    if (rng_.Below(4) == 0) request.options.min_new_tokens = request.options.max_new_tokens / 2;
    if (rng_.Below(3) == 0) request.options.grammar = grammars_[rng_.Below(grammars_.size())];
    if (rng_.Below(6) == 0) request.deadline = now_ + rng_.Between(1'000, 200'000);
    if (rng_.Below(4) == 0) request.output = static_cast<Output>(rng_.Between(1, 4));
    request.pooling = rng_.Below(2) == 0 ? Pooling::kLast : Pooling::kMean;
    request.want_logprobs = rng_.Below(8) == 0;
    const RequestId id = request.id;
    const GenerateRequest copy = request;
    const Status status = scheduler_->Submit(std::move(request), now_);
    scheduler_->CheckInvariants();
    if (!status.ok()) {
      const bool ever = copy.choice_count <= options_.max_queue + options_.max_batch;
      ASSERT_EQ(status.code(), ever ? StatusCode::kResourceExhausted : StatusCode::kInvalidArgument)
          << MessageOf(status);
      return;
    }
    live_.push_back(id);
    requests_.emplace(id, copy);
    results_[id] = Result{};
  }

  void CancelRandom() { scheduler_->Cancel(live_[rng_.Below(live_.size())]); }

  void Step() {
    if (kv_.shared_bytes != 0 && rng_.Below(30) == 0)
      cache_->SetLimit(rng_.Below(4 * kv_.shared_bytes));
    StoreNews& news = stores_->Collect();
    StepOutcome outcome;
    StepPlan& plan = scheduler_->Plan(now_, news, &outcome);
    ASSERT_LE(plan.batch.row_count(), options_.max_batch_tokens);
    ASSERT_EQ(plan.batch.row_count(), plan.decode_rows + plan.draft_rows + plan.prefill_rows);
    ASSERT_TRUE(plan.draft_rows == 0 || plan.prefill_rows == 0) << "drafts before prompts";
    ASSERT_TRUE(plan.draft_rows == 0 || options_.speculate != Speculation::kOff);
    if (plan.decode_rows > 0 && options_.prefill_chunk > 0) {
      ASSERT_LE(plan.prefill_rows, options_.prefill_chunk) << "the chunk rule is broken";
    }
    Take(outcome);
    outcome.Clear();
    stores_->CarryOut(plan.stores);
    runner_->CopyKv(plan.copies);
    while (const std::optional<KvShrink> shrink = cache_->Shrink()) {
      runner_->ShrinkKv(*shrink);
      moved_blocks_ += shrink->moves.size();
    }
    const KvBudget& budget = cache_->budget();
    ASSERT_LE(budget.resident_bytes(), std::max(budget.limit_bytes(), budget.used_bytes()));
    if (plan.batch.sequences.empty()) {
      const TimeUs wake = scheduler_->NextWakeUp(now_);
      ASSERT_TRUE(scheduler_->idle() || wake != kNever) << "work, but nothing to do";
      now_ = wake == kNever ? now_ + 1'000 : std::max(now_ + 1, wake);
      // A choice that has given way waits for seconds for an answer that the store has lost.
      if (++idle_step_count_ > 100) now_ += 20'000;
      return;
    }
    idle_step_count_ = 0;
    runner_->Run(plan.batch);
    std::vector<SampledToken> tokens, scores(plan.scores.size());
    SamplerScratch scratch(kPropertyVocab);
    const std::vector<const BatchSequence*> owners = OwnersOfRows(plan.batch);
    for (const PlannedSample& sample : plan.samples) {
      std::vector<TokenId> before(sample.sequence->known().begin(), sample.sequence->known().end());
      before.insert(before.end(), sample.ahead.begin(), sample.ahead.end());
      const std::span<const float> logits = runner_->logits(sample.logits_row);
      ASSERT_TRUE(std::equal(logits.begin(), logits.end(), runner_->Logits(before).begin()))
          << "a wrong KV was read";
      const std::vector<float> row = Repetitive(logits, before);
      std::optional<TokenId> token;
      const BestWish wish = owners[sample.logits_row]->best;
      if (const ListedLogits listed(row, wish); !listed.empty()) {
        const BestLogits best = listed.view();
        token = sample.sequence->ChooseLargest(TokenId{static_cast<int32_t>(ArgMax(row))},
                                               sample.ahead);
        if (!token.has_value()) {
          sample.sequence->Allow(sample.ahead, &scratch.allowed);
          token = sample.sequence->ChooseAmong(scratch.allowed, best, scratch, sample.ahead);
        }
        largest_only_samples_ += token.has_value() ? 1 : 0;
      }
      // Whether the guess was right must not matter here: Commit sorts that out.
      if (!token.has_value()) token = sample.sequence->Choose(row, scratch, sample.ahead);
      tokens.push_back({*token, {}});
    }
    for (size_t i = 0; i < scores.size(); ++i) {
      const PlannedScore& score = plan.scores[i];
      ASSERT_EQ(owners[score.logits_row]->hidden_only, score.want_hidden);
      ASSERT_TRUE(score.want_hidden || owners[score.logits_row]->best.count == 0);
      const std::span<const float> hidden = runner_->hidden(score.logits_row);
      scores[i] = {score.next, {}, {hidden.begin(), hidden.end()}};
      scores[i].logprobs.log_prob = hidden[static_cast<size_t>(Index(score.next))];
    }
    const TimeUs elapsed = rng_.Between(100, 5'000);
    now_ += elapsed + pause_us_;
    scheduler_->Commit(tokens, scores, now_, elapsed, &outcome);
    Take(outcome);
    scheduler_->CheckInvariants();
    if (rng_.Below(8) == 0) cache_->CheckInvariants();
  }

  void Take(const StepOutcome& outcome) {
    for (const RequestEvent& event : outcome.events) {
      Result& result = results_.at(event.request);
      ASSERT_FALSE(result.summary.has_value()) << "an event after the end";
      if (event.event.of_prompt) {
        result.scored.push_back(event.event.token);
        result.scores.push_back(event.event.logprobs.log_prob);
        continue;
      }
      if (event.event.choice == 0) result.vector = event.event.vector;
      result.text[event.event.choice] += event.event.text;
      result.tokens[event.event.choice].push_back(event.event.token);
      if (event.event.finish != FinishReason::kNone) {
        ASSERT_TRUE(result.finish.emplace(event.event.choice, event.event.finish).second);
      }
    }
    for (const RequestEnded& ended : outcome.ended) {
      Result& result = results_.at(ended.request);
      ASSERT_FALSE(result.summary.has_value()) << "a second end";
      result.summary = ended.summary;
      live_.erase(std::find(live_.begin(), live_.end(), ended.request));
    }
  }

  void CheckResults() {
    for (const auto& [id, request] : requests_) {
      SCOPED_TRACE(fmt::format("request {}", static_cast<uint64_t>(id)));
      const Result& result = results_.at(id);
      ASSERT_TRUE(result.summary.has_value());
      if (result.summary->end != RequestEnd::kFinished) continue;
      ASSERT_EQ(result.finish.size(), request.choice_count);
      size_t generated = 0;
      if (request.scores()) {
        // Every prompt token but the first, each once and in order, preempted or not.
        EXPECT_EQ(result.scored, std::vector<TokenId>(request.prompt.tokens.begin() + 1,
                                                      request.prompt.tokens.end()));
        // The last row of each block is among these.
        for (size_t i = 3; i < result.scores.size(); i += 4) {
          const std::vector<float> row =
              runner_->Logits(std::span(request.prompt.tokens).first(i + 1));
          EXPECT_EQ(result.scores[i], row[static_cast<size_t>(Index(result.scored[i]))]);
        }
      } else {
        EXPECT_TRUE(result.scored.empty());
      }
      EXPECT_EQ(result.vector, VectorOf(request));
      for (uint32_t choice = 0; request.generates() && choice < request.choice_count; ++choice) {
        const Result alone = Alone(request, choice);
        EXPECT_EQ(result.text.at(choice), alone.text.at(0)) << "choice " << choice;
        EXPECT_EQ(result.tokens.at(choice), alone.tokens.at(0)) << "choice " << choice;
        EXPECT_EQ(result.finish.at(choice), alone.finish.at(0));
        generated += alone.tokens.at(0).size();
      }
      EXPECT_EQ(result.summary->generated_tokens, generated);
      EXPECT_LE(result.summary->accepted_draft_tokens, result.summary->draft_tokens);
      EXPECT_LE(result.summary->accepted_draft_tokens, generated);
    }
    cache_->CheckInvariants();
    EXPECT_EQ(cache_->open_sequences(), 0u);
    for (uint32_t group = 0; group < kv_.layout.stored_group_count(); ++group) {
      EXPECT_EQ(cache_->available_blocks(group), cache_->block_count(group))
          << "blocks leaked in group " << group;
      if (!FindsBlocksOfOthers(cache_->strategy())) {
        EXPECT_EQ(cache_->evictable_blocks(group), 0u) << "blocks that no request can find";
      }
    }
  }

  // The fake runner's hidden states are its logits.
  std::vector<double> VectorOf(const GenerateRequest& request) const {
    if (request.output != Output::kVector) return {};
    const std::span<const TokenId> tokens = request.prompt.tokens;
    std::vector<double> sum(kPropertyVocab);
    const size_t first = request.pooling == Pooling::kLast ? tokens.size() : 1;
    for (size_t count = first; count <= tokens.size(); ++count) {
      const std::vector<float> row = runner_->Logits(tokens.first(count));
      for (size_t i = 0; i < sum.size(); ++i) sum[i] += double{row[i]};
    }
    for (double& value : sum) value /= static_cast<double>(tokens.size() + 1 - first);
    return sum;
  }

  // Logits of a text that goes in circles, more or less: after each token one other is likely.
  std::vector<float> Repetitive(std::span<const float> logits,
                                std::span<const TokenId> before) const {
    std::vector<float> row(logits.begin(), logits.end());
    row[static_cast<size_t>(Index(before.back()) * 5 + 3) % 12] += repetition_;
    return row;
  }

  // [logits row] The sequence that the row belongs to.
  static std::vector<const BatchSequence*> OwnersOfRows(const Batch& batch) {
    std::vector<const BatchSequence*> rows;
    for (const BatchSequence& sequence : batch.sequences) {
      rows.insert(rows.end(), sequence.tokens.size() - sequence.logits_begin, &sequence);
    }
    return rows;
  }

  Result Alone(const GenerateRequest& request, uint32_t choice) {
    Result result;
    SequenceOptions options = request.options;
    options.sampling.choice = choice;
    auto sequence =
        Sequence::Create(tokenizer_, kPropertyVocab, 256, request.prompt.tokens, options);
    EXPECT_TRUE(sequence.ok());
    SamplerScratch scratch(kPropertyVocab);
    while (!(*sequence)->finished()) {
      const std::span<const TokenId> known = (*sequence)->known();
      const TokenId token = (*sequence)->Choose(Repetitive(runner_->Logits(known), known), scratch);
      result.text[0].append((*sequence)->Append(token));
      result.tokens[0].push_back(token);
    }
    result.finish[0] = (*sequence)->finish_reason();
    return result;
  }

  Rng rng_;
  const Tokenizer& tokenizer_;
  const TimeUs
      pause_us_;  // After each step, so that keys take turns. turns_test.cc judges their waits.
  // They often leave a single token.
  const std::vector<Grammar::Shared> grammars_ = {
      *Grammar::FromRegex("([a-f]{2,9}xyz[0-9])*"), *Grammar::FromRegex("(abc|[a-l]*0000){3}"),
      *Grammar::FromGbnf("root ::= [a-z] root \"123\" | [0-9]")};
  SchedulerOptions options_;
  FakeModelRunner::Options fake_;
  KvCache::Options kv_;
  float repetition_ = 0.0f;  // What the likely token's logit has on top of up to 4.
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  TimeUs now_ = 1'000'000;
  std::unique_ptr<FaultyStore> store_;  // nullptr: none, as the next one.
  std::unique_ptr<FaultyStore> host_;
  std::unique_ptr<StoreClient> stores_;
  std::unique_ptr<Scheduler> scheduler_;
  uint64_t next_id_ = 1;
  uint64_t idle_step_count_ = 0;  // In a row.
  uint64_t moved_blocks_ = 0;
  uint64_t largest_only_samples_ = 0;
  std::vector<RequestId> live_;
  std::map<RequestId, GenerateRequest> requests_;
  std::map<RequestId, Result> results_;
};

class SchedulerProperty : public ::testing::TestWithParam<KvStrategy> {};

TEST_P(SchedulerProperty, EveryRequestEndsOnceWithItsOwnText) {
  const std::unique_ptr<Tokenizer> tokenizer = MakeTokenizer();
  SchedulerCounters total;
  uint64_t copies = 0;
  uint64_t largest_only_samples = 0;
  uint64_t disk_tokens = 0, host_tokens = 0;
  const bool paged = GetParam() == KvStrategy::kPaged;
  const uint32_t seeds = (paged ? 500 : 150) * (RunsRepeats() ? 2 : 1);
  for (const uint64_t seed : TestSeeds(seeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Harness harness(GetParam(), seed, *tokenizer);
    harness.Run(150);
    if (HasFailure()) return;
    if (harness.has_store()) {
      harness.Start();
      harness.Run(50);
      if (HasFailure()) return;
      disk_tokens += harness.counters().stored_tokens.disk;
      host_tokens += harness.counters().stored_tokens.host;
    }
    const SchedulerCounters& one = harness.counters();
    for (const auto field :
         {&SchedulerCounters::finished, &SchedulerCounters::cancelled,
          &SchedulerCounters::timed_out, &SchedulerCounters::preemptions,
          &SchedulerCounters::dedupe_waits, &SchedulerCounters::refused,
          &SchedulerCounters::cached_tokens, &SchedulerCounters::draft_tokens,
          &SchedulerCounters::accepted_draft_tokens, &SchedulerCounters::forced_tokens}) {
      total.*field += one.*field;
    }
    copies += harness.kv_counters().copies;
    largest_only_samples += harness.largest_only_samples();
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  fmt::print("preemptions {} waits {} cached {} copies {}\n", total.preemptions, total.dedupe_waits,
             total.cached_tokens, copies);
  // Schedules that never come into trouble would prove little.
  EXPECT_GT(total.finished, 10u * seeds);
  EXPECT_GT(total.cancelled, seeds);
  EXPECT_GT(total.timed_out, seeds / 10);
  EXPECT_GT(total.preemptions, seeds);
  EXPECT_GT(total.refused, seeds / 10);
  EXPECT_GT(total.forced_tokens, seeds);
  if (FindsBlocksOfOthers(GetParam())) {
    EXPECT_GT(total.dedupe_waits, seeds);
    EXPECT_GT(total.cached_tokens, 10u * seeds);
    EXPECT_GT(disk_tokens, 10u * seeds);
    EXPECT_GT(host_tokens, seeds);
  } else {
    EXPECT_EQ(total.cached_tokens, 0u);
    EXPECT_EQ(disk_tokens + host_tokens, 0u);
  }
  EXPECT_GT(total.draft_tokens, 10u * seeds);
  EXPECT_GT(total.accepted_draft_tokens, 10u * seeds);
  EXPECT_GT(total.draft_tokens - total.accepted_draft_tokens, 10u * seeds);
  EXPECT_GT(copies, seeds);
  EXPECT_GT(largest_only_samples, 10u * seeds);
}

TEST_P(SchedulerProperty, ManyGroupsWithFewWindowBlocksChangeNoText) {
  const std::unique_ptr<Tokenizer> tokenizer = MakeTokenizer();
  constexpr uint32_t kSeeds = 60;
  uint64_t preemptions = 0, window_evictions = 0, stored_tokens = 0;
  for (const uint64_t seed : TestSeeds(kSeeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Harness harness(GetParam(), seed, *tokenizer, /*small_windows=*/true);
    for (const int actions : {150, 50}) {
      harness.Start();
      harness.Run(actions);
      if (HasFailure()) return;
      preemptions += harness.counters().preemptions;
      window_evictions += harness.kv_counters().evictions[2];
      stored_tokens += harness.counters().stored_tokens.all();
    }
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  EXPECT_GT(preemptions, kSeeds);
  EXPECT_GT(window_evictions, 10u * kSeeds);
  EXPECT_EQ(stored_tokens > kSeeds, FindsBlocksOfOthers(GetParam()));
}

TEST_P(SchedulerProperty, RecurrentStatesInFewSlotsChangeNoText) {
  const std::unique_ptr<Tokenizer> tokenizer = MakeTokenizer();
  const uint32_t seeds = GetParam() == KvStrategy::kPaged ? 300 : 60;
  uint64_t preemptions = 0, waits = 0, cached = 0, stateless = 0, wrong_guesses = 0, skipped = 0;
  uint64_t stored = 0;
  for (const uint64_t seed : TestSeeds(seeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Harness harness(GetParam(), seed, *tokenizer, /*small_windows=*/seed % 3 == 0, /*states=*/true);
    for (const int actions : {150, 50}) {
      harness.Start();
      harness.Run(actions);
      if (HasFailure()) return;
      const SchedulerCounters& one = harness.counters();
      preemptions += one.preemptions;
      waits += one.dedupe_waits;
      cached += one.cached_tokens;
      stored += one.stored_tokens.all();
      stateless += one.stateless_tokens;
      wrong_guesses += one.draft_tokens - one.accepted_draft_tokens;
      skipped += harness.checkpoints().skipped;
    }
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  for (const uint64_t count : {preemptions, wrong_guesses, skipped}) EXPECT_GT(count, seeds);
  if (FindsBlocksOfOthers(GetParam())) {
    for (const uint64_t count : {waits, cached, stored, stateless}) EXPECT_GT(count, seeds / 2);
  } else {
    EXPECT_EQ(cached + stateless, 0u);
  }
}

TEST_P(SchedulerProperty, WindowsAndStatesInOneChangingBudgetChangeNoText) {
  const std::unique_ptr<Tokenizer> tokenizer = MakeTokenizer();
  const uint32_t seeds = GetParam() == KvStrategy::kPaged ? 200 : 40;
  uint64_t preemptions = 0, moved = 0, stored = 0;
  for (const uint64_t seed : TestSeeds(seeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Harness harness(GetParam(), seed, *tokenizer, /*small_windows=*/seed % 5 < 2,
                    /*states=*/seed % 3 != 0);
    harness.ShareBudget();
    for (const int actions : {150, 50}) {
      harness.Start();
      harness.Run(actions);
      if (HasFailure()) return;
      preemptions += harness.counters().preemptions;
      stored += harness.counters().stored_tokens.all();
    }
    moved += harness.moved_blocks();
  }
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  EXPECT_GT(preemptions, seeds);
  EXPECT_GT(moved, 10u * seeds);
  EXPECT_EQ(stored > seeds, FindsBlocksOfOthers(GetParam()));
}

INSTANTIATE_TEST_SUITE_P(Strategies, SchedulerProperty, ::testing::ValuesIn(kAllKvStrategies),
                         [](const auto& param) {
                           return std::string(KvStrategyName(param.param));
                         });

}  // namespace
}  // namespace kvasir
