// Contest: keys that compete for an engine's places and memory, on a clock that only the steps move.
// It shows what clients see: when each key gets tokens, and how many rows the engine has computed.
// Thread: one.
#ifndef KVASIR_ENGINE_SCHEDULER_CONTEST_FOR_TEST_H_
#define KVASIR_ENGINE_SCHEDULER_CONTEST_FOR_TEST_H_

#include <gtest/gtest.h>

#include <algorithm>
#include <list>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "engine/fake_engine_for_test.h"
#include "store/store_for_test.h"

namespace kvasir {

inline constexpr TimeUs kSecondUs = 1'000'000;
inline constexpr uint32_t kAmpleBlocks = 1024;
inline constexpr uint32_t kBlocksForOne = 48;  // 768 tokens.

class Contest {
 public:
  struct Rules {
    uint32_t places = 1;
    uint32_t blocks = kAmpleBlocks;
    bool has_store = false;
    bool by_clients = false;  // The rivals are a router's clients, and have one key.
    TimeUs row_us = 100'000;
    uint32_t computing = 0;  // As in FakeEngine.
    double min_speed = 0;
  };
  struct Ask {
    uint32_t rival = 0;
    uint32_t tokens = 1;
    int32_t priority = 0;
    uint32_t choices = 1;
    uint32_t prompt_tokens = 4;
    bool no_store = false;
    bool flex = false;
    uint32_t client = 0;  // Within the rival's key.
    // The rival's prompts with shared tokens begin alike. Any other prompt has a cache of its own.
    uint32_t shared_tokens = 0;
    bool length_given = true;
    Output output = Output::kTokens;
  };
  struct Request {
    Ask ask;
    std::shared_ptr<TokenStream> stream;
    uint32_t tokens = 0;
    TimeUs first_token_at = kNever;
    TimeUs ended_at = kNever;
    std::vector<PromptProgress> progress = {};
    RequestSummary summary = {};  // Valid once it has ended.
  };
  struct Rival {
    uint32_t open_requests = 0;
    TimeUs waits_since = 0;  // Its last progress, or its first open request.
    TimeUs longest_wait_us = 0;
    uint64_t tokens = 0;
    uint32_t places = 0;  // As the last step has shown them.
  };

  explicit Contest(const Rules& rules)
      : rules_(rules),
        fake_({.scheduler = {.max_batch = rules.places, .min_speed = rules.min_speed},
               .stores =
                   rules.has_store ? std::vector<BlockStore*>{&store_} : std::vector<BlockStore*>(),
               .block_count = rules.blocks,
               .row_us = rules.row_us,
               .computing = rules.computing},
              clock_) {
    store_.set_faults(false);
  }

  const Request& Submit(const Ask& ask) {
    GenerateRequest request;
    request.prompt.tokens = PromptFor(ask);
    request.root = ask.shared_tokens > 0 ? SharedRootOf(ask.rival)
                                         : DigestOfText(std::to_string(requests_.size()));
    request.tenant = rules_.by_clients ? 0 : ask.rival;
    request.client = rules_.by_clients ? ask.rival : ask.client;
    request.priority = ask.priority;
    request.choice_count = ask.choices;
    request.no_store = ask.no_store;
    request.flex = request.prompt.places.one_off = ask.flex;
    request.output = ask.output;
    request.length_given = ask.length_given;
    request.is_next_turn = rules_.min_speed > 0;  // The goal would refuse a new chat.
    request.options.max_new_tokens = ask.tokens;
    request.options.sampling.temperature = 1;
    request.want_progress = true;
    Rival& rival = rivals_[ask.rival];
    if (rival.open_requests++ == 0) rival.waits_since = now();
    const auto stream = fake_.engine().Submit(std::move(request), nullptr).value().stream;
    return requests_.emplace_back(Request{ask, stream});
  }

  void Step() {
    const TimeUs before = now();
    if (!fake_.engine().RunOnce()) clock_.Advance(10'000);
    longest_step_us_ = std::max(longest_step_us_, now() - before);
    for (auto& [number, rival] : rivals_) {
      rival.places = 0;
      if (rival.open_requests == 0) continue;
      rival.longest_wait_us = std::max(rival.longest_wait_us, before - rival.waits_since);
    }
    for (Request& request : requests_) {
      if (request.ended_at == kNever) Read(request);
    }
  }
  void RunFor(TimeUs us) {
    for (const TimeUs end = now() + us; now() < end;) Step();
  }
  void RunUntilToken(const Request& request, uint32_t token = 1) {
    for (int i = 0; i < kMaxSteps && request.tokens < token; ++i) Step();
    ASSERT_GE(request.tokens, token);
  }
  bool is_over() const { return std::ranges::count(requests_, kNever, &Request::ended_at) == 0; }
  void Finish() {
    for (int i = 0; i < kMaxSteps && !is_over(); ++i) Step();
    ASSERT_TRUE(is_over());
  }

  // Pins the cached shared tokens of a request that has ended.
  void Pin(const Ask& ask) {
    const std::vector<TokenId> tokens(ask.shared_tokens);
    const BlockHash root = SharedRootOf(ask.rival);
    const std::vector<BlockHash> names = HashBlocks(root, tokens, kUnitTokens);
    const Status asked = fake_.engine().Ask([&](StatusOr<KvCache*> cache, TimeUs) {
      const KvPin pin = cache.value()->pins().Pin({root, tokens, names}, {.until = kNever});
      EXPECT_EQ(pin.outcome, KvPinOutcome::kPinned);
      return true;
    });
    ASSERT_TRUE(asked.ok());
    Step();
  }

  // The rows beyond one for each token that a choice has had to read. REQUIRES: all have ended.
  int64_t surplus_rows() {
    int64_t needed = 0;
    for (const Request& request : requests_) {
      needed += int64_t{request.ask.choices} * (request.ask.prompt_tokens + request.ask.tokens - 1);
    }
    return static_cast<int64_t>(counters().computed_tokens) - needed;
  }
  SchedulerCounters counters() { return fake_.engine().snapshot().scheduler; }
  KvCounters kv_counters() { return fake_.engine().snapshot().kv; }
  TimeUs now() const { return clock_.Now(); }
  TimeUs longest_step_us() const { return longest_step_us_; }
  const std::map<uint32_t, Rival>& rivals() const { return rivals_; }
  const Rival& rival(uint32_t number) const { return rivals_.at(number); }
  FaultyStore& store() { return store_; }

 private:
  static constexpr int kMaxSteps = 100'000;

  static BlockHash SharedRootOf(uint32_t rival) {
    return DigestOfText("rival " + std::to_string(rival));
  }

  // After the shared tokens, a prompt spells the request's number, and so differs from all others.
  std::vector<TokenId> PromptFor(const Ask& ask) const {
    constexpr size_t kDigits = FakeEngine::kVocabSize - 1;
    std::vector<TokenId> tokens(ask.prompt_tokens);
    if (ask.shared_tokens == 0) return tokens;
    size_t number = requests_.size();
    for (size_t i = ask.shared_tokens; i < tokens.size(); ++i, number /= kDigits) {
      tokens[i] = TokenId{static_cast<int32_t>(1 + number % kDigits)};
    }
    return tokens;
  }

  void Read(Request& request) {
    TokenStream::Batch batch = request.stream->Take();
    std::erase_if(batch.events, [](const TokenEvent& event) { return event.of_prompt; });
    EXPECT_FALSE(batch.rejected.has_value());
    Rival& rival = rivals_[request.ask.rival];
    rival.places += static_cast<uint32_t>(batch.events.size());
    rival.tokens += batch.events.size();
    request.tokens += static_cast<uint32_t>(batch.events.size());
    if (batch.progress.has_value()) request.progress.push_back(*batch.progress);
    if (batch.progress.has_value() || !batch.events.empty()) rival.waits_since = now();
    if (!batch.events.empty()) request.first_token_at = std::min(request.first_token_at, now());
    if (!batch.end.has_value()) return;
    EXPECT_EQ(request.tokens, request.ask.choices * request.ask.tokens);
    request.ended_at = now();
    request.summary = *batch.end;
    --rival.open_requests;
  }

  const Rules rules_;
  ManualClock clock_;
  FaultyStore store_{FakeEngine::Layout(), /*seed=*/1};
  FakeEngine fake_;
  std::list<Request> requests_;
  std::map<uint32_t, Rival> rivals_;
  TimeUs longest_step_us_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_CONTEST_FOR_TEST_H_
