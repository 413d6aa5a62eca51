// The engine with a draft model and with workers. Both models are scripted, and the clock advances
// by what their steps are said to cost, so all counts and times repeat exactly.
#include "engine/draft/draft_model.h"

#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "base/worker_team.h"
#include "engine/draft/window_source.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "model/testing/fake_runner.h"

namespace kvasir {
namespace {

class StepClock : public Clock {
 public:
  TimeUs Now() const override { return now_; }
  void Advance(TimeUs us) { now_ += us; }

 private:
  TimeUs now_ = 0;
};

// A step takes the time of reading the weights or that of its rows, whichever is longer.
struct StepPrice {
  TimeUs weights_us = 0;
  TimeUs row_us = 0;
};

// A FakeModelRunner that takes time, and turns a share of its rows of logits around.
class PricedRunner : public FakeModelRunner {
 public:
  PricedRunner(const Options& options, StepClock& clock, StepPrice price, uint32_t wrong_percent)
      : FakeModelRunner(options), clock_(clock), price_(price), wrong_percent_(wrong_percent) {}

  void Run(const Batch& batch) override {
    FakeModelRunner::Run(batch);
    const TimeUs rows_us = price_.row_us * batch.row_count();
    clock_.Advance(std::max(price_.weights_us, rows_us) + rows_us / 8);
    rows_.resize(batch.logits_row_count());
    for (uint32_t i = 0; i < rows_.size(); ++i) {
      const std::span<const float> row = FakeModelRunner::logits(i);
      rows_[i].assign(row.begin(), row.end());
      if (!may_end_) rows_[i].back() = -INFINITY;
      if (Mix64(std::bit_cast<uint32_t>(row[0])) % 100 >= wrong_percent_) continue;
      std::rotate(rows_[i].begin(), rows_[i].begin() + 1, rows_[i].end());
    }
  }
  std::span<const float> logits(uint32_t row) const override { return rows_[row]; }
  void ForbidTheEnd() { may_end_ = false; }

 private:
  StepClock& clock_;
  const StepPrice price_;
  const uint32_t wrong_percent_;
  bool may_end_ = true;
  std::vector<std::vector<float>> rows_;
};

struct DraftSetup {
  bool with_draft = true;
  Speculation speculate = Speculation::kAuto;
  uint32_t wrong_percent = 25;
  uint32_t blocks = 400;
  uint32_t draft_context = 1024;
  size_t state_bytes = 0;
  int workers = 1;
};

struct DraftedAnswer {
  std::vector<std::vector<TokenId>> tokens;  // By choice.
  std::vector<std::vector<float>> log_probs;
  uint32_t cached_tokens = 0;

  friend bool operator==(const DraftedAnswer&, const DraftedAnswer&) = default;
};

class DraftedEngine {
 public:
  static constexpr uint32_t kBatch = 16;

  explicit DraftedEngine(const DraftSetup& setup)
      : team_(setup.workers),
        model_(RunnerOptions(setup, {256, kBatch, 64}), clock_, {60'000, 12'000}, 0),
        draft_(RunnerOptions(setup, {256, kBatch, 2 * kBatch}), clock_, {5'000, 1'000},
               setup.wrong_percent),
        kv_(CacheOf(model_, setup.blocks)),
        windows_(draft_.kv_layout(), setup.draft_context, kBatch) {
    Engine::Options options;
    options.scheduler.max_batch = kBatch;
    options.scheduler.max_batch_tokens = 256;
    options.scheduler.prefill_chunk = 128;
    options.scheduler.speculate = setup.speculate;
    options.team = &team_;
    if (setup.with_draft) {
      options.draft = {.cost = {1e7, 3.5e3},
                       .runner = &draft_,
                       .windows = &windows_,
                       .tokenizer = tokenizer_.get()};
    }
    engine_ = std::make_unique<Engine>(options, model_, *kv_, *tokenizer_, clock_);
  }

  // Submits all requests at once, and runs until they have ended. With `disturbing`, steps and
  // cancellations come between the requests.
  std::vector<DraftedAnswer> Answer(const std::vector<GenerateRequest>& requests,
                                    Rng* disturbing = nullptr) {
    std::vector<std::shared_ptr<TokenStream>> streams;
    streams.reserve(requests.size());
    for (const GenerateRequest& request : requests) {
      const Engine::Submitted submitted = engine_->Submit(request, nullptr).value();
      streams.push_back(submitted.stream);
      if (disturbing == nullptr) continue;
      for (uint64_t steps = disturbing->Below(8); steps > 0; --steps) engine_->RunOnce();
      if (disturbing->Below(4) == 0) engine_->Cancel(submitted.id);
      if (disturbing->Below(4) == 0) engine_->StopTransfers(request.root, clock_.Now());
    }
    while (engine_->RunOnce()) kv_->CheckInvariants();
    EXPECT_EQ(engine_->snapshot().draft_kv_usage.reserved, 0u);
    std::vector<DraftedAnswer> answers(requests.size());
    for (size_t i = 0; i < requests.size(); ++i) {
      const TokenStream::Batch batch = streams[i]->Take();
      answers[i].tokens.resize(requests[i].choice_count);
      answers[i].log_probs.resize(requests[i].choice_count);
      for (const TokenEvent& event : batch.events) {
        answers[i].tokens[event.choice].push_back(event.token);
        answers[i].log_probs[event.choice].push_back(event.logprobs.log_prob);
      }
      EXPECT_TRUE(batch.end.has_value());
      if (requests.size() == 1 && batch.end) answers[i].cached_tokens = batch.end->cached_tokens;
    }
    return answers;
  }

  void ForbidTheEnd() {
    model_.ForbidTheEnd();
    draft_.ForbidTheEnd();
  }
  Engine& engine() { return *engine_; }
  DraftCounters counters() const { return engine_->snapshot().draft; }
  double seconds() const { return static_cast<double>(clock_.Now()) * 1e-6; }

 private:
  static FakeModelRunner::Options RunnerOptions(const DraftSetup& setup, const StepLimits& limits) {
    FakeModelRunner::Options options;
    options.vocab_size = kLettersVocab;
    options.limits = limits;
    options.block_count = 400;
    options.state_bytes = setup.state_bytes;
    options.state_count = 4 * kBatch;
    return options;
  }
  static std::unique_ptr<KvCache> CacheOf(const ModelRunner& runner, uint32_t blocks) {
    KvCache::Options options;
    options.layout = runner.kv_layout();
    options.block_counts = {blocks, blocks};
    options.max_sequences = kBatch;
    options.max_sequence_tokens = 1024;
    options.states = {4 * kBatch, kBatch};
    return KvCache::Create(options).value();
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  StepClock clock_;
  WorkerTeam team_;
  PricedRunner model_;
  PricedRunner draft_;
  std::unique_ptr<KvCache> kv_;
  const WindowSizes windows_;
  std::unique_ptr<Engine> engine_;
};

GenerateRequest LettersRequest(uint64_t seed, uint32_t prompt_tokens, uint32_t new_tokens) {
  Rng rng(seed);
  GenerateRequest request;
  for (uint32_t i = 0; i < prompt_tokens; ++i) {
    request.prompt.tokens.push_back(TokenId{static_cast<int32_t>(rng.Below(26))});
  }
  request.options.max_new_tokens = new_tokens;
  request.options.ignore_eos = true;
  // The draft's text would lack a control token, and its scripted logits depend on every token.
  request.options.min_new_tokens = new_tokens;
  request.options.sampling.seed = seed;
  return request;
}

// Requests with all kinds of options. They share two grammars and the beginnings of their prompts.
std::vector<GenerateRequest> MixedRequests(Rng& rng) {
  const std::vector<Grammar::Shared> grammars = {*Grammar::FromRegex("([a-m][n-z]+)*"),
                                                 *Grammar::FromRegex("[a-f]{9}xy[g-z]{0,30}")};
  std::vector<GenerateRequest> requests;
  for (int64_t count = rng.Between(1, 8); count > 0; --count) {
    GenerateRequest request =
        LettersRequest(rng.Below(2), static_cast<uint32_t>(rng.Between(1, 70)),
                       static_cast<uint32_t>(rng.Between(1, 50)));
    SamplingOptions& sampling = request.options.sampling;
    sampling.seed = rng.Next();
    if (rng.Below(2) == 0) sampling.temperature = 0.8f;
    if (rng.Below(3) == 0) sampling.top_p = 0.9f;
    if (rng.Below(3) == 0) sampling.frequency_penalty = 0.3f;
    if (rng.Below(3) == 0) sampling.repetition_penalty = 1.2f;
    if (rng.Below(2) == 0) request.options.grammar = grammars[rng.Below(2)];
    request.options.ignore_eos = rng.Below(2) == 0;
    request.options.min_new_tokens = static_cast<uint32_t>(rng.Below(2) * 10);
    request.choice_count = rng.Below(4) == 0 ? 2 : 1;
    request.want_logprobs = rng.Below(2) == 0;
    request.no_store = rng.Below(4) == 0;
    requests.push_back(std::move(request));
  }
  return requests;
}

TEST(DraftModel, NeitherADraftNorWorkersChangeAnAnswer) {
  uint64_t right = 0;
  uint64_t dropped = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/40)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    DraftSetup setup;
    setup.state_bytes = rng.Below(3) == 0 ? 64 : 0;
    DraftedEngine plain(
        {.with_draft = false, .speculate = Speculation::kOff, .state_bytes = setup.state_bytes});
    setup.speculate = rng.Below(3) == 0 ? Speculation::kAuto : Speculation::kNgram;
    setup.blocks = rng.Below(3) == 0 ? 16 : 400;  // Then answers are preempted.
    setup.draft_context = rng.Below(3) == 0 ? 64 : 1024;
    setup.workers = static_cast<int>(rng.Between(1, 3));
    DraftedEngine drafted(setup);
    for (int round = 0; round < 2; ++round) {
      std::vector<GenerateRequest> requests = MixedRequests(rng);
      requests.push_back(LettersRequest(seed, 20, 20));
      ASSERT_TRUE(drafted.Answer(requests) == plain.Answer(requests));
    }
    right += drafted.counters().right_guesses;
    dropped += drafted.counters().dropped_answers;
  }
  if (TestSeeds(/*count=*/40).size() == 1) return;  // One seed is replayed.
  EXPECT_GT(right, 1000u);
  EXPECT_GT(dropped, 0u);
}

// Texts also outgrow the draft's windows, and their root is cleared while they run.
TEST(DraftModel, ArrivalsCancellationsAndPreemptionsChangeNoToken) {
  uint64_t right = 0;
  uint64_t preemptions = 0;
  uint64_t cancelled = 0;
  for (const uint64_t seed : TestSeeds(/*count=*/40)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Rng rng(seed);
    const size_t state_bytes = rng.Below(3) == 0 ? 64 : 0;
    DraftedEngine plain(
        {.with_draft = false, .speculate = Speculation::kOff, .state_bytes = state_bytes});
    DraftedEngine drafted({.speculate = Speculation::kNgram,
                           .blocks = 12,
                           .draft_context = static_cast<uint32_t>(rng.Between(64, 120)),
                           .state_bytes = state_bytes});
    std::vector<GenerateRequest> requests = MixedRequests(rng);
    int32_t priority = 0;
    for (GenerateRequest& request : requests) request.priority = --priority;
    const std::vector<DraftedAnswer> whole = plain.Answer(requests);
    const std::vector<DraftedAnswer> answers = drafted.Answer(requests, &rng);
    uint64_t cut = 0;
    for (size_t i = 0; i < requests.size(); ++i) {
      cut += answers[i].tokens != whole[i].tokens;
      for (size_t choice = 0; choice < requests[i].choice_count; ++choice) {
        std::vector<TokenId> expected = whole[i].tokens[choice];
        expected.resize(std::min(expected.size(), answers[i].tokens[choice].size()));
        ASSERT_EQ(answers[i].tokens[choice], expected);
      }
    }
    const SchedulerCounters counters = drafted.engine().snapshot().scheduler;
    ASSERT_EQ(cut, counters.cancelled);
    right += drafted.counters().right_guesses;
    preemptions += counters.preemptions;
    cancelled += counters.cancelled;
  }
  if (TestSeeds(/*count=*/40).size() == 1) return;  // One seed is replayed.
  EXPECT_GT(right, 200u);
  EXPECT_GT(preemptions, 10u);
  EXPECT_GT(cancelled, 10u);
}

// A stale block or state would make a guess wrong.
TEST(DraftModel, TheModelAsItsOwnDraftIsAlwaysRightAboutAGreedyAnswer) {
  for (const size_t state_bytes : {size_t{0}, size_t{64}}) {
    DraftedEngine drafted(
        {.speculate = Speculation::kNgram, .wrong_percent = 0, .state_bytes = state_bytes});
    // Where the draft expects the end, it has no guess, and the n-grams may make a wrong one.
    drafted.ForbidTheEnd();
    for (uint64_t seed = 0; seed < 5; ++seed) drafted.Answer({LettersRequest(seed, 40, 100)});
    const SchedulerCounters counters = drafted.engine().snapshot().scheduler;
    EXPECT_GT(counters.draft_tokens, 300u);
    EXPECT_EQ(counters.accepted_draft_tokens, counters.draft_tokens);
  }
}

// Simulated seconds without a draft, divided by those with it.
double SpeedUpOfDraft(uint32_t wrong_percent, uint32_t stream_count, uint32_t rounds) {
  DraftedEngine plain({.with_draft = false});
  DraftedEngine drafted({.wrong_percent = wrong_percent});
  for (uint64_t round = 0; round < rounds; ++round) {
    std::vector<GenerateRequest> requests;
    for (uint64_t i = 0; i < stream_count; ++i) {
      requests.push_back(LettersRequest(100 * round + i, 60, 160));
    }
    EXPECT_TRUE(drafted.Answer(requests) == plain.Answer(requests));
  }
  return plain.seconds() / drafted.seconds();
}

TEST(DraftModel, AGoodDraftSpeedsOneAnswerUp) { EXPECT_GT(SpeedUpOfDraft(25, 1, 3), 1.7); }

TEST(DraftModel, AUselessDraftStepsBack) { EXPECT_GT(SpeedUpOfDraft(100, 1, 10), 0.97); }

TEST(DraftModel, UnderLoadTheDraftStepsBack) {
  for (const uint32_t stream_count : {4u, 8u, 16u}) {
    EXPECT_GT(SpeedUpOfDraft(25, stream_count, 2), 0.97) << stream_count;
  }
}

// Each prompt is read whole, so that the scripted draft can be right.
TEST(DraftModel, APromptIsReadOnlyIfGuessesWillRepayIt) {
  DraftedEngine drafted({});
  drafted.Answer({LettersRequest(1, 100, 1)});
  drafted.Answer({LettersRequest(2, 100, 2)});
  EXPECT_EQ(drafted.counters().computed_tokens, 0u);
  drafted.Answer({LettersRequest(3, 100, 200)});
  const DraftCounters before = drafted.counters();
  EXPECT_GT(before.computed_tokens, 100u);
  EXPECT_GT(before.right_guesses, 50u);
  drafted.Answer({LettersRequest(4, 100, 6)});
  EXPECT_EQ(drafted.counters().computed_tokens, before.computed_tokens);
  EXPECT_GT(drafted.counters().rests, before.rests);
}

TEST(DraftModel, AnswersWithoutAFreeWindowAreCounted) {
  DraftedEngine drafted({.speculate = Speculation::kNgram});
  std::vector<GenerateRequest> requests;
  for (uint64_t seed = 0; seed < 10; ++seed) requests.push_back(LettersRequest(seed, 10, 100));
  drafted.Answer(requests);
  EXPECT_EQ(drafted.counters().dropped_answers, 2u);
}

}  // namespace
}  // namespace kvasir
