// Keys that compete for too little memory, with prefills that last for several turns. The store is
// absent, sound, too small, unreadable or flaky, and keys clear their KV at random.
//
// The judge reads the plans: which rows each choice computes, when it leaves the batch, and what is
// offered to the store. Each rule that it checks is named in its failure's message.
#include <fmt/format.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "engine/letters_for_test.h"
#include "engine/scheduler/scheduler.h"
#include "engine/stores/store_client.h"
#include "model/testing/fake_runner.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

using Reached = std::map<std::string, uint64_t>;

constexpr std::string_view NameOf(ChoiceState state) {
  constexpr std::array kNames = {"behind its stem", "queued",   "preempted", "awaiting a prefix",
                                 "suspended",       "loading",  "running",   "yielding",
                                 "saving",          "draining", "done"};
  return kNames[static_cast<size_t>(state)];
}

class Scarcity {
 public:
  Scarcity(uint64_t seed, Reached& reached, bool has_goal) : rng_(seed), reached_(reached) {
    for (int32_t& priority : priorities_) priority = std::array{-1, 0, 0, 0, 0, 5}[Below(6)];
    SchedulerOptions options = {.max_batch = 1 + Below(4), .max_batch_tokens = 64};
    options.speculate = Below(4) == 0 ? Speculation::kNgram : Speculation::kOff;
    // From many places down to one, and beyond a lone stream's 4 tokens/s.
    if (has_goal) options.min_speed = std::array{0.3, 0.6, 1.0, 3.0, 5.0}[Below(5)];
    BuildCache(options);
    store_ = std::make_unique<FaultyStore>(cache_->layout(), seed);
    store_->set_faults(store_kind_ == Store::kFlaky);
    store_->set_unreadable(store_kind_ == Store::kUnreadable);
    if (store_kind_ == Store::kSmall) store_->set_max_blocks(30 + Below(60));
    std::vector<BlockStore*> stores;
    if (store_kind_ != Store::kNone) stores.push_back(store_.get());
    const size_t piece = BlockCodec(cache_->layout(), std::nullopt).largest_sealed_bytes();
    stores_ = std::make_unique<StoreClient>(
        stores, *BlockBuffers::Create(piece, (32 + Below(100)) * piece), *runner_);
    const StepCost::Options cost = {
        .linear_macs = kRowUs, .attention_macs = 0, .initial_macs_per_us = 1, .knows_rate = true};
    scheduler_ = std::make_unique<Scheduler>(options, cost, *cache_, *tokenizer_, kLettersVocab,
                                             stores_->setup());
  }

  void Run() {
    const uint32_t steps_apart = 2 + Below(60);
    const bool clears = Below(3) == 0;
    for (uint32_t left = 3 + Below(9), steps = 0; left > 0 || !scheduler_->idle(); ++steps) {
      ASSERT_LT(steps, 50'000U) << "every request ends";
      if (left > 0 && (scheduler_->idle() || Below(steps_apart) == 0)) {
        --left;
        Submit();
      }
      if (clears && Below(150) == 0) Clear(Below(kKeyCount));
      Step();
      if (::testing::Test::HasFatalFailure()) return;
    }
    cache_->CheckInvariants();
    ASSERT_EQ(cache_->open_sequences(), 0U);
    if (store_kind_ == Store::kSound) JudgeSavingAgain();
  }

 private:
  static constexpr uint32_t kKeyCount = 4;
  static constexpr uint32_t kMaxTokens = 512;
  static constexpr TimeUs kRowUs = 250'000;  // The longest prefill takes four turns.
  enum class Store : uint8_t { kNone, kSound, kSmall, kUnreadable, kFlaky };

  // One choice, as the plans have shown it.
  struct Watched {
    const Choice* choice = nullptr;
    uint32_t computed = 0;
    bool runs = false;
    bool is_in_turn = false;  // It has left the batch for a waiting request.
  };
  struct Request {
    GenerateRequest want;
    std::map<uint32_t, Watched> choices = {};
    uint32_t preemptions = 0;
    bool is_cleared = false;
    bool has_lost_kv = false;  // In a turn.
    bool may_pass = false;     // It has started while another request waited.
    int64_t job_lead =
        0;  // Before its first token: nine times the jobs' rows, less the chats' rows.
  };

  uint32_t Below(uint64_t bound) { return static_cast<uint32_t>(rng_.Below(bound)); }
  bool store_keeps_all() const { return store_kind_ <= Store::kSound; }

  void BuildCache(const SchedulerOptions& options) {
    KvCache::Options kv;
    kv.max_sequences =
        options.max_batch + MaxSuspended(options.max_batch) + StoreLoader::kMaxLoading;
    kv.max_sequence_tokens = kMaxTokens;
    FakeModelRunner::Options fake;
    fake.vocab_size = kLettersVocab;
    fake.window = 32 + 16 * Below(4);
    fake.limits = {options.max_batch_tokens, kv.max_sequences, options.max_logits_rows};
    fake.state_bytes = Below(3) == 0 ? 64 * (1 + Below(60)) : 0;
    fake.state_count = fake.state_bytes == 0 ? 0 : 1;
    kv.layout = FakeModelRunner(fake).kv_layout();
    const uint64_t one = KvSequenceBytes(kv.layout, kMaxTokens, options.max_batch_tokens) +
                         StateBytes(kv.layout, {.slots = 2, .computing = 1});
    kv.shared_bytes = batch_fits_ ? options.max_batch * one : one + Below(2) * Below(one);
    const SharedCounts counts = SharedCountsIn(kv.layout, kv.shared_bytes, kv.max_sequences);
    kv.block_counts = counts.blocks;
    kv.states = counts.states;
    fake.block_count = counts.blocks[0];
    fake.state_count = counts.states.slots;
    runner_ = std::make_unique<FakeModelRunner>(fake);
    cache_ = KvCache::Create(kv).value();
  }

  static BlockHash RootOf(uint32_t key) { return DigestOfText(std::to_string(key)); }

  void Submit() {
    GenerateRequest want;
    want.id = RequestId{next_id_++};
    const uint32_t key = Below(kKeyCount);
    const uint32_t length = Below(3) == 0 ? 1 + Below(40) : 200 + Below(290);
    // A key's prompts may begin alike, but never like one that it has cleared.
    Rng shared(100 * clear_counts_[key] + key);
    const uint32_t shared_length = Below(2) * Below(length);
    for (uint32_t i = 0; i < length; ++i) {
      Rng& source = i < shared_length ? shared : rng_;
      want.prompt.tokens.push_back(TokenId{static_cast<int32_t>(source.Below(26))});
    }
    want.tenant = by_clients_ ? key / 2 : key;
    want.client = key;
    want.priority = priorities_[key];
    want.flex = want.prompt.places.one_off = Below(4) == 0;
    want.no_store = Below(8) == 0;
    want.root = want.no_store ? PrivateRoot(RootOf(key), next_id_) : RootOf(key);
    want.generation = generations_.Note(want.root);
    want.names = HashBlocks(want.root, want.prompt.tokens, kUnitTokens);
    want.choice_count = Below(6) == 0 ? 2 + Below(2) : 1;
    want.options.max_new_tokens = Below(2) == 0 ? kMaxTokens - length : 1 + Below(20);
    want.options.ignore_eos = true;
    want.options.sampling.temperature = 1;
    want.options.sampling.seed = next_id_;
    // A speed goal refuses few next turns, so that many wait for its places.
    want.is_next_turn = !want.flex;
    requests_.emplace(want.id, Request{want});
    unused_roots_.erase(want.root);
    const RequestId id = want.id;
    const Status status = scheduler_->Submit(std::move(want), now_);
    if (status.ok()) return;
    KV_CHECK(MessageOf(status).find("the server is full") != std::string::npos);
    requests_.erase(id);
  }

  void Clear(uint32_t key) {
    const BlockHash root = RootOf(key);
    ++clear_counts_[key];
    unused_roots_.insert(root);
    if (last_ended_.root == root) last_ended_ = {};
    for (auto& [id, request] : requests_) {
      if (request.want.root != root) continue;
      request.is_cleared = true;
      cleared_names_.insert(request.want.names.begin(), request.want.names.end());
      ++reached_["a clear during a request"];
    }
    cache_->listing().Clear(root, {}, UINT32_MAX);
    generations_.End(root);
    scheduler_->DropRoot(root, now_);
    stores_->DropRoot(root);
  }

  void Step() {
    StepOutcome outcome;
    const uint64_t failed_reserves = cache_->counters().failed_reserves;
    StepPlan& plan = scheduler_->Plan(now_, stores_->Collect(), &outcome);
    scheduler_->CheckInvariants();
    for (const StoreCommands::Offer& offer : plan.stores.offers) {
      ASSERT_FALSE(unused_roots_.contains(offer.root) || cleared_names_.contains(offer.run))
          << "a request from before a clear saves nothing";
    }
    JudgeBatch(/*has_grown=*/cache_->counters().failed_reserves > failed_reserves);
    ASSERT_LE(plan.members.size(), scheduler_->batch().size());
    JudgeWorkBeforeFirstTokens(plan);
    stores_->CarryOut(plan.stores);
    runner_->CopyKv(plan.copies);
    while (const std::optional<KvShrink> shrink = cache_->Shrink()) runner_->ShrinkKv(*shrink);
    if (!plan.batch.sequences.empty()) return Compute(plan, outcome);
    ASSERT_TRUE(scheduler_->idle() || scheduler_->NextWakeUp(now_) <= now_ + 1000)
        << "every request ends: the engine sleeps while one waits";
    now_ += 100'000;
  }

  void Compute(const StepPlan& plan, StepOutcome& outcome) {
    runner_->Run(plan.batch);
    std::vector<SampledToken> tokens;
    for (const PlannedSample& sample : plan.samples) {
      const std::span<const float> logits = runner_->logits(sample.logits_row);
      if (sample.ahead.empty() && sample.sequence->generated().size() % 8 == 0) {
        ASSERT_TRUE(std::ranges::equal(logits, runner_->Logits(sample.sequence->known())));
      }
      tokens.push_back({sample.sequence->Choose(logits, scratch_, sample.ahead), {}});
    }
    const TimeUs elapsed_us = kRowUs * plan.batch.row_count();
    scheduler_->Commit(tokens, {}, now_ += elapsed_us, elapsed_us, &outcome);
    for (const RequestEnded& ended : outcome.ended) {
      const Request request = std::move(requests_.extract(ended.request).mapped());
      ASSERT_EQ(ended.summary.generated_tokens,
                request.want.choice_count * request.want.options.max_new_tokens);
      last_ended_ = request.is_cleared ? GenerateRequest() : request.want;
    }
    for (const Choice* choice : scheduler_->running()) {
      requests_.at(choice->request->want.id).choices[choice->index] = {
          choice, cache_->computed(choice->kv), /*runs=*/true};
    }
  }

  // `has_grown`: a running choice has lacked memory, and so may have preempted any other.
  void JudgeBatch(bool has_grown) {
    const std::span<Choice* const> running = scheduler_->running();
    bool has_paused = false;
    for (auto& [id, request] : requests_) {
      if (request.choices.empty()) continue;
      const ActiveRequest& active = *request.choices.begin()->second.choice->request;
      const uint32_t preemptions = active.summary.preemptions;
      const bool is_preempted = std::exchange(request.preemptions, preemptions) < preemptions;
      ASSERT_FALSE(is_preempted && !has_grown && request.has_lost_kv)
          << "a request that has lost KV in a turn keeps its memory";
      for (auto& [index, watched] : request.choices) {
        const bool leaves = watched.runs && std::ranges::count(running, watched.choice) == 0 &&
                            !watched.choice->sequence->finished();
        watched.runs &= !leaves;
        watched.is_in_turn |= leaves && scheduler_->counters().yields > yields_;
        // If any full batch fits, only the suspended choices can have caused that lack.
        if (is_preempted && has_grown && !watched.runs) watched.is_in_turn = batch_fits_;
        has_paused |= leaves && watched.is_in_turn && !has_grown;
        watched.is_in_turn |= leaves && watched.choice->state() == ChoiceState::kSuspended;
      }
    }
    yields_ = scheduler_->counters().yields;
    bool has_started = false;
    for (const Choice* choice : running) has_started |= JudgeStart(*choice);
    has_started |= CountStates();
    ASSERT_TRUE(!has_paused || has_started) << "a choice gives way only if another one starts";
  }

  // Steps in which a chat waits for memory or a prefix do not count, because a job then speeds up for it.
  void JudgeWorkBeforeFirstTokens(const StepPlan& plan) {
    constexpr int64_t kMaxSavedUpRows = 192;
    for (const Choice* choice : scheduler_->queued()) {
      if (!choice->request->want.flex && choice->waits_for != WaitReason::kPlace) return;
    }
    for (const Choice* choice : scheduler_->running()) {
      if (choice->state() != ChoiceState::kRunning || choice->waits_for != WaitReason::kNone)
        return;
    }
    for (const Choice* chat : scheduler_->running()) {
      Request& request = requests_.at(chat->request->want.id);
      if (request.want.flex || chat->request->first_token_at >= 0) continue;
      for (size_t i = 0; i < plan.members.size(); ++i) {
        const GenerateRequest& other = requests_.at(plan.members[i].request).want;
        const bool gives_way = other.flex && other.priority >= request.want.priority;
        request.job_lead += std::ssize(plan.batch.sequences[i].tokens) * (gives_way ? 9 : -1);
        if (gives_way) ++reached_["a job's step before a chat's first token"];
      }
      ASSERT_LE(request.job_lead, 9 * kMaxSavedUpRows)
          << "jobs get a tenth of the work before a chat's first token";
    }
  }

  // False if the choice was running already.
  bool JudgeStart(const Choice& choice) {
    Request& request = requests_.at(choice.request->want.id);
    Watched& watched = request.choices[choice.index];
    if (watched.runs) return false;
    const uint32_t computed = cache_->computed(choice.kv);
    // A recurrent layer's state lags behind by a token.
    const uint32_t lag = cache_->layout().has_states() ? 1 : 0;
    if (watched.is_in_turn && computed + lag < watched.computed) JudgeLoss(request);
    if (watched.is_in_turn) ++reached_["a return after a turn"];
    if (request.want.flex) ++reached_["a start of a flex request"];
    request.may_pass |= choice.passed_at >= 0;
    if (choice.passed_at >= 0) ++reached_["a request that passes another"];
    watched = {&choice, computed, /*runs=*/true};
    return true;
  }

  void JudgeLoss(Request& request) {
    ++reached_["KV lost in a turn"];
    request.has_lost_kv = true;
    const bool is_unsaved = store_kind_ == Store::kNone || request.want.no_store;
    ASSERT_TRUE(!store_keeps_all() || request.is_cleared ||
                ((request.may_pass || request.want.flex) && is_unsaved))
        << "turns and suspension lose no KV";
  }

  // Returns whether a choice has got a place without joining the batch.
  bool CountStates() {
    bool is_placed = false;
    std::map<const Choice*, ChoiceState> states;
    for (const auto choices : {scheduler_->running(), scheduler_->queued()}) {
      for (const Choice* choice : choices) {
        const ChoiceState state = states[choice] = choice->state();
        if (states_[choice] == state) continue;
        ++reached_[fmt::format("state {}", NameOf(state))];
        is_placed |= state == ChoiceState::kLoading ||
                     (states_[choice] == ChoiceState::kDraining && HasPlace(state));
      }
    }
    states_ = std::move(states);
    return is_placed;
  }

  // The store has lost everything, and the server stops.
  void JudgeSavingAgain() {
    const GenerateRequest want = last_ended_;
    if (want.names.empty() || want.no_store || want.flex) return;
    while (scheduler_->saver().under_way_count() > 0) Step();
    store_->Clear();
    scheduler_->SaveAgain(/*stores=*/1);
    while (scheduler_->saver().under_way_count() > 0) Step();
    ASSERT_TRUE(store_->Holds(want.names.back(), 0)) << "another key's clear stops no save";
  }

  Rng rng_;
  Reached& reached_;
  const Store store_kind_ = static_cast<Store>(Below(7) % 5);
  const bool batch_fits_ = Below(3) == 0;  // Any max_batch sequences can run to their ends.
  const bool by_clients_ = Below(4) == 0;  // The keys are the clients of two routers.
  std::array<int32_t, kKeyCount> priorities_{};
  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  SamplerScratch scratch_{kLettersVocab};
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<FaultyStore> store_;
  std::unique_ptr<StoreClient> stores_;
  ClearGenerations generations_;
  std::unique_ptr<Scheduler> scheduler_;
  TimeUs now_ = 0;
  uint64_t next_id_ = 1;
  uint64_t yields_ = 0;
  std::map<RequestId, Request> requests_;
  std::map<const Choice*, ChoiceState> states_;
  GenerateRequest last_ended_;  // Empty if it has been cleared.
  std::array<uint32_t, kKeyCount> clear_counts_{};
  std::set<BlockHash> unused_roots_;  // No request has come for them since their clear.
  std::set<BlockHash> cleared_names_;
};

TEST(ScarceSchedulerProperty, EveryRequestEndsTurnsLoseKvAtMostOnceAndClearsHold) {
  Reached reached;
  for (const uint64_t seed : TestSeeds(200)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Scarcity(seed, reached, /*has_goal=*/false).Run();
    if (HasFailure()) return;
  }
  for (const auto& [what, count] : reached) fmt::print("{:>8}  {}\n", count, what);
  if (std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  // Nine states and six events. Schedules that miss one would prove little.
  EXPECT_EQ(reached.size(), 15U);
  for (const auto& [what, count] : reached) EXPECT_GT(count, 3U) << what;
}

TEST(ScarceSchedulerProperty, TheSameHoldsWithASpeedGoal) {
  Reached reached;
  for (const uint64_t seed : TestSeeds(200)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Scarcity(seed, reached, /*has_goal=*/true).Run();
    if (HasFailure()) return;
  }
}

}  // namespace
}  // namespace kvasir
