#include "route/chooser.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>
#include <deque>
#include <list>
#include <numeric>
#include <queue>
#include <unordered_map>

namespace kvasir {
namespace {

constexpr TimeUs kSecond = 1'000'000;

// An engine that reads one prompt after the other and keeps the chunks that it used last.
class ModelEngine {
 public:
  ModelEngine(double speed, size_t max_chunks) : speed_(speed), max_chunks_(max_chunks) {}

  TimeUs PendingUs(TimeUs now) const { return std::max<TimeUs>(0, free_at_ - now); }

  struct Answer {
    TimeUs at = 0;
    uint64_t cached = 0;
  };
  Answer Read(const RoutePrompt& prompt, TimeUs now) {
    size_t cached = 0;
    while (cached < prompt.chunks.size() && places_.contains(prompt.chunks[cached])) ++cached;
    for (size_t i = prompt.chunks.size(); i-- > 0;) Use(prompt.chunks[i]);
    const uint64_t cached_size = cached * prompt.chunk_size;
    const auto work = static_cast<TimeUs>(static_cast<double>(prompt.size - cached_size) / speed_);
    free_at_ = std::max(free_at_, now) + work;
    return {free_at_, cached_size};
  }

 private:
  void Use(uint64_t name) {
    const auto found = places_.find(name);
    if (found != places_.end()) used_.erase(found->second);
    used_.push_front(name);
    places_[name] = used_.begin();
    if (used_.size() <= max_chunks_) return;
    places_.erase(used_.back());
    used_.pop_back();
  }

  const double speed_;
  const size_t max_chunks_;
  std::list<uint64_t> used_;  // The last used one is first.
  std::unordered_map<uint64_t, std::list<uint64_t>::iterator> places_;
  TimeUs free_at_ = 0;
};

struct Load {
  std::vector<double> speeds = {0.01, 0.01, 0.01, 0.01};  // Bytes a microsecond, by engine.
  size_t cached_chunks = 2000;                            // In each engine.
  int conversations = 200;
  int requests = 4000;
  TimeUs gap_us = 250'000;  // Mean time between two requests.
  size_t routers = 1;       // Each request goes through any of them.
  bool reports = false;     // Engines report their pending time, as Kvasir does.
};

struct Result {
  double mean_s = 0;          // To the first token.
  double cached_share = 0;    // How much of all prompts was cached.
  double wrong_share = 0;     // For how much of them the router had expected otherwise.
  std::vector<int> requests;  // By engine.
};

// Conversations of a shared system prompt and turns that make them longer, in random order.
Result Simulate(RoutePolicy policy, const Load& load, uint64_t seed) {
  Rng rng(seed);
  EngineChooser::Options options;
  options.policy = policy;
  options.seed = seed;
  std::deque<EngineChooser> choosers;
  for (size_t i = 0; i < load.routers; ++i) choosers.emplace_back(options);
  std::vector<ModelEngine> engines;
  std::vector<uint32_t> all;
  for (const double speed : load.speeds) {
    engines.emplace_back(speed, load.cached_chunks);
    const std::string name = "engine" + std::to_string(all.size());
    all.push_back(static_cast<uint32_t>(all.size()));
    for (EngineChooser& chooser : choosers) chooser.AddEngine(name);
  }
  struct Event {
    TimeUs at;
    EngineChooser* chooser;
    EngineChooser::Call call;
    RouteUsage usage;
    bool operator<(const Event& other) const { return at > other.at; }  // The earliest is on top.
  };
  std::priority_queue<Event> answers;
  std::vector<std::vector<uint64_t>> conversations(load.conversations);
  Result result;
  result.requests.resize(engines.size());
  uint64_t size = 0, cached = 0, wrong = 0;
  TimeUs now = 0;
  for (int i = 0; i < load.requests; ++i) {
    now += static_cast<TimeUs>(-std::log(1 - rng.Uniform()) * static_cast<double>(load.gap_us));
    while (!answers.empty() && answers.top().at <= now) {
      Event event = answers.top();
      answers.pop();
      event.chooser->OnAnswer(&event.call, event.at);
      event.chooser->OnEnd(event.call, event.usage, event.at);
    }
    const uint64_t c = rng.Below(conversations.size());
    std::vector<uint64_t>& chunks = conversations[c];
    if (chunks.size() > 60) chunks.clear();
    for (uint64_t n = chunks.size(); n < 8; ++n) chunks.push_back(Mix64(n));  // The system prompt.
    for (uint64_t more = 2 + rng.Below(10); more > 0; --more) chunks.push_back(rng.Next());
    RoutePrompt prompt{chunks, chunks.size() * 256 + 100, 256, chunks[8]};
    EngineChooser& chooser = choosers[rng.Below(choosers.size())];
    const EngineChooser::Choice choice = chooser.Choose(prompt, all, now);
    EngineChooser::Call call = chooser.Send(prompt, choice, /*stream=*/true, now);
    if (load.reports) chooser.OnReport(call, engines[choice.engine].PendingUs(now), now);
    const ModelEngine::Answer answer = engines[choice.engine].Read(prompt, now);
    answers.push({answer.at, &chooser, std::move(call), {prompt.size, answer.cached}});
    result.mean_s += static_cast<double>(answer.at - now) / kSecond / load.requests;
    ++result.requests[choice.engine];
    size += prompt.size;
    cached += answer.cached;
    wrong += std::max(answer.cached, choice.cached) - std::min(answer.cached, choice.cached);
  }
  result.cached_share = static_cast<double>(cached) / static_cast<double>(size);
  result.wrong_share = static_cast<double>(wrong) / static_cast<double>(size);
  return result;
}

TEST(EngineChooser, ByTimeTheFirstTokenComesSoonerThanWithPoliciesThatIgnoreCaches) {
  for (const uint64_t seed : TestSeeds(3)) {
    const double by_time = Simulate(RoutePolicy::kTime, Load(), seed).mean_s;
    for (const char* name : {"round-robin", "least-busy", "two-choices"}) {
      const double other = Simulate(*RoutePolicyFromName(name), Load(), seed).mean_s;
      EXPECT_LT(by_time, 0.5 * other) << name << ", seed " << seed;
    }
  }
}

TEST(EngineChooser, SeveralRoutersThatDoNotTalkAreLittleWorseThanOne) {
  Load load;
  load.reports = true;
  const Result one = Simulate(RoutePolicy::kTime, load, 1);
  for (const size_t routers : {2, 8}) {
    load.routers = routers;
    const Result several = Simulate(RoutePolicy::kTime, load, 1);
    EXPECT_LT(several.mean_s, 1.5 * one.mean_s) << routers;
    EXPECT_GT(several.cached_share, one.cached_share - 0.1) << routers;
  }
}

TEST(EngineChooser, ASlowEngineGetsAccordinglyLess) {
  Load load;
  load.speeds = {0.04, 0.004};
  const Result result = Simulate(RoutePolicy::kTime, load, 1);
  EXPECT_GT(result.requests[0], 5 * result.requests[1]);
  EXPECT_GT(result.requests[1], 0);
  EXPECT_LT(result.mean_s, 0.5 * Simulate(RoutePolicy::kConsistentHash, load, 1).mean_s);
}

TEST(EngineChooser, ItLearnsHowMuchAnEngineKeepsCached) {
  for (const size_t cached_chunks : {300, 1000, 3000}) {
    Load load;
    load.cached_chunks = cached_chunks;
    load.gap_us = 400'000;
    EXPECT_LT(Simulate(RoutePolicy::kTime, load, 1).wrong_share, 0.05) << cached_chunks;
  }
}

class ChooserTest : public ::testing::Test {
 protected:
  ChooserTest() : chooser_({}) {
    for (const char* name : {"a", "b", "c"}) all_.push_back(chooser_.AddEngine(name));
  }
  static RoutePrompt Prompt(uint64_t tag, size_t chunks) {
    RoutePrompt prompt;
    for (size_t i = 0; i < chunks; ++i) prompt.chunks.push_back(Mix64(tag * 1000 + i));
    prompt.size = chunks * prompt.chunk_size;
    prompt.conversation = tag;
    return prompt;
  }
  EngineChooser::Call Send(const RoutePrompt& prompt, bool stream = true) {
    return chooser_.Send(prompt, chooser_.Choose(prompt, all_, now_), stream, now_);
  }
  EngineChooser chooser_;
  std::vector<uint32_t> all_;
  TimeUs now_ = kSecond;
};

TEST_F(ChooserTest, APromptGoesWhereItsPrefixIsUnlessThatTakesLonger) {
  const RoutePrompt prompt = Prompt(1, 40);  // A second of work.
  EngineChooser::Call first = Send(prompt);
  now_ += kSecond;
  chooser_.OnAnswer(&first, now_);
  chooser_.OnEnd(first, {}, now_);
  for (int i = 0; i < 3; ++i) {
    const EngineChooser::Call call = Send(prompt);
    EXPECT_EQ(call.engine, first.engine);
    chooser_.OnEnd(call, {}, now_);
  }
  chooser_.OnReport(first, 10 * kSecond, now_);
  EXPECT_NE(Send(prompt).engine, first.engine);
}

TEST_F(ChooserTest, AnEngineKeepsOnlyWhatItHadBeforeARefusal) {
  const std::vector<uint32_t> one = {1};
  const auto send = [&](size_t chunks) {
    const RoutePrompt prompt = Prompt(1, chunks);
    return chooser_.Send(prompt, chooser_.Choose(prompt, one, now_), /*stream=*/true, now_);
  };
  const auto cached_chunks = [&] {
    return chooser_.Choose(Prompt(1, 50), one, now_).cached / RoutePrompt().chunk_size;
  };
  chooser_.OnEnd(send(10), {}, now_);  // Its client has left during the prefill.
  const EngineChooser::Call refused = send(40);
  EXPECT_EQ(cached_chunks(), 40U);
  chooser_.OnRefusal(refused);
  chooser_.OnEnd(refused, {}, now_);
  EXPECT_EQ(cached_chunks(), 10U);

  // Two requests with the same new text: the first is refused, and the second is answered.
  const EngineChooser::Call first = send(40);
  EngineChooser::Call second = send(40);
  chooser_.OnRefusal(first);
  chooser_.OnAnswer(&second, now_);
  EXPECT_EQ(cached_chunks(), 40U);
}

TEST_F(ChooserTest, AJobsBacklogDelaysRowsButNoChatThatMayPassIt) {
  const RoutePrompt chat = Prompt(1, 40);  // A second of work.
  EngineChooser::Call first = Send(chat);
  chooser_.OnAnswer(&first, now_ += kSecond);
  chooser_.OnEnd(first, {}, now_);
  RoutePrompt row = Prompt(2, 400);
  row.is_flex = true;
  for (int i = 0; i < 4; ++i) chooser_.Send(row, {.engine = first.engine}, /*stream=*/false, now_);
  EXPECT_NE(chooser_.Choose(chat, all_, now_).engine, first.engine) << "it may ignore the tier";
  // Further rows have come directly.
  chooser_.OnLoad(first.engine, {8, 500, 90 * kSecond, false, FlexLoad{90 * kSecond, 508}},
                  /*own=*/4, now_);
  EXPECT_EQ(chooser_.Choose(chat, all_, now_).engine, first.engine);
  EXPECT_EQ(chooser_.FirstTokenUs(chat, first.engine, now_), 0);
  EXPECT_EQ(chooser_.FirstTokenUs(row, first.engine, now_), 90 * kSecond);
  for (uint64_t tag = 3; tag < 20; ++tag)
    EXPECT_NE(chooser_.Choose(Prompt(tag, 4), all_, now_).engine, first.engine);
  chooser_.OnReport(first, 90 * kSecond, now_, FlexLoad{80 * kSecond, 500});
  EXPECT_EQ(chooser_.FirstTokenUs(chat, first.engine, now_), 10 * kSecond);
}

TEST_F(ChooserTest, AChatMovesAwayFromAShortQueueOnlyIfAStoreHasItsKv) {
  const RoutePrompt prompt = Prompt(1, 40);  // A second of work.
  EngineChooser::Call first = Send(prompt);
  chooser_.OnAnswer(&first, now_ + kSecond);
  now_ += 2 * kSecond;
  chooser_.OnEnd(first, {}, now_);
  const auto stays = [&](bool shares_store) {
    for (const uint32_t engine : all_) {
      const TimeUs pending_us = engine == first.engine ? 2 * kSecond : 0;
      chooser_.OnLoad(engine, {3, 0, pending_us, shares_store}, /*own=*/0, now_);
    }
    return chooser_.Choose(prompt, all_, now_).engine == first.engine;
  };
  EXPECT_TRUE(stays(/*shares_store=*/false));
  EXPECT_FALSE(stays(/*shares_store=*/true));
}

TEST_F(ChooserTest, KvIsLoadableOnlyAfterAnAnswerAndThatOfAJobAfterTwo) {
  for (const bool is_flex : {false, true}) {
    RoutePrompt prompt = Prompt(is_flex ? 1 : 2, 40);  // A second of work.
    prompt.is_flex = is_flex;
    const auto send = [&] { return chooser_.Send(prompt, {.engine = 0}, /*stream=*/true, now_); };
    const auto stays = [&] {
      for (const uint32_t engine : all_)
        chooser_.OnLoad(engine, {3, 0, engine == 0 ? 3 * kSecond : 0, true}, /*own=*/0, now_);
      return chooser_.Choose(prompt, all_, now_).engine == 0;
    };
    EngineChooser::Call first = send(), second = send();
    EXPECT_TRUE(stays());
    chooser_.OnAnswer(&first, now_ += kSecond);
    EXPECT_EQ(stays(), is_flex);
    chooser_.OnAnswer(&second, now_ += kSecond);
    EXPECT_FALSE(stays());
  }
}

TEST_F(ChooserTest, MetricsThatCountAFinishedPromptDoNotDriveItsNextTurnAway) {
  uint64_t tag = 0;
  for (const bool stream : {false, true}) {
    for (const bool are_late : {false, true}) {
      SCOPED_TRACE(testing::Message() << "stream " << stream << ", late " << are_late);
      const RoutePrompt prompt = Prompt(++tag, 40);
      EngineChooser::Call first = Send(prompt, stream);
      const auto read_metrics = [&] {
        chooser_.OnLoad(first.engine, {1, 0, 10 * kSecond, false}, /*own=*/1, now_);
      };
      now_ += 2 * kSecond;
      if (!are_late) read_metrics();
      if (stream) chooser_.OnAnswer(&first, now_);
      chooser_.OnEnd(first, {}, now_);
      if (are_late) read_metrics();
      EXPECT_EQ(chooser_.numbers(first.engine, now_).pending_us, 0);
      EXPECT_EQ(chooser_.Choose(prompt, all_, now_).engine, first.engine);
    }
  }
}

TEST_F(ChooserTest, ThePromptsOfOtherClientsStillCountWhenAnOwnRequestEnds) {
  const EngineChooser::Call call = Send(Prompt(1, 40), /*stream=*/false);
  now_ += 2 * kSecond;
  chooser_.OnLoad(call.engine, {2, 0, 10 * kSecond, false}, /*own=*/1, now_);
  chooser_.OnEnd(call, {}, now_);
  EXPECT_EQ(chooser_.numbers(call.engine, now_).pending_us, 10 * kSecond);
}

TEST_F(ChooserTest, WholeRepliesShowTheSpeed) {
  const std::vector<uint32_t> one = {0};
  const auto send = [&](uint64_t tag) {
    const RoutePrompt prompt = Prompt(tag, 400);
    return chooser_.Send(prompt, chooser_.Choose(prompt, one, now_), /*stream=*/false, now_);
  };
  const std::vector<EngineChooser::Call> calls = {send(1), send(2)};
  now_ += 100 * kSecond;
  for (const auto& call : calls) chooser_.OnEnd(call, {25'600, 0, /*answer_tokens=*/10}, now_);
  EXPECT_NEAR(chooser_.numbers(0, now_).speed * kSecond, 2 * 400 * 256 / 100.0, 20);
}

TEST_F(ChooserTest, ByLongestPrefixAPromptGoesToABusyEngineOnlyIfHalfOfItIsThere) {
  EngineChooser::Options options;
  options.policy = RoutePolicy::kLongestPrefix;
  EngineChooser chooser(options);
  for (const char* name : {"a", "b", "c"}) chooser.AddEngine(name);
  const auto send = [&](const RoutePrompt& prompt) {
    return chooser.Send(prompt, chooser.Choose(prompt, all_, now_), /*stream=*/true, now_).engine;
  };
  RoutePrompt prompt = Prompt(1, 40);
  const uint32_t first = send(prompt);
  for (int i = 0; i < 5; ++i) EXPECT_EQ(send(prompt), first);
  for (size_t i = 20; i < 40; ++i) prompt.chunks[i] = Mix64(i);
  EXPECT_EQ(send(prompt), first);
  for (size_t i = 19; i < 40; ++i) prompt.chunks[i] = Mix64(i + 5000);
  EXPECT_NE(send(prompt), first);
}

TEST_F(ChooserTest, PromptsWithNothingInCommonAreSpreadEvenly) {
  std::vector<int> requests(3);
  for (uint64_t i = 0; i < 300; ++i) {
    EngineChooser::Call call = Send(Prompt(i, 10));
    ++requests[call.engine];
    now_ += kSecond / 4;
    chooser_.OnAnswer(&call, now_);
    chooser_.OnEnd(call, {}, now_);
  }
  EXPECT_THAT(requests, ::testing::Each(::testing::Gt(70)));
}

TEST_F(ChooserTest, AnEngineThatDoesNotAnswerGetsNoMoreRequests) {
  const EngineChooser::Call lost = Send(Prompt(0, 1));
  now_ += 60 * kSecond;
  for (uint64_t i = 1; i < 20; ++i) {
    EngineChooser::Call call = Send(Prompt(i, 10));
    EXPECT_NE(call.engine, lost.engine);
    now_ += kSecond / 4;
    chooser_.OnAnswer(&call, now_);
    chooser_.OnEnd(call, {}, now_);
  }
}

TEST_F(ChooserTest, ARequestWhosePromptIsUnknownSaysNothingAboutTheSpeed) {
  const double assumed = chooser_.numbers(0, now_).speed;
  for (int i = 0; i < 10; ++i) {
    EngineChooser::Call call = Send(RoutePrompt());
    now_ += kSecond;
    chooser_.OnAnswer(&call, now_);
    chooser_.OnEnd(call, {/*prompt_tokens=*/500, std::nullopt, /*answer_tokens=*/1}, now_);
    EXPECT_EQ(chooser_.numbers(call.engine, now_).speed, assumed);
    EXPECT_EQ(chooser_.Choose(RoutePrompt(), all_, now_).first_token_us, 0);
  }
}

TEST_F(ChooserTest, AReportReplacesTheEstimateExceptForRequestsThatTheEngineHadNotCounted) {
  const EngineChooser::Call old = Send(Prompt(1, 40), /*stream=*/false);
  const auto pending = [&] { return chooser_.numbers(old.engine, now_).pending_us; };
  EXPECT_NEAR(pending(), 1'024'000, 1000);
  now_ += kSecond / 2;
  const std::vector<uint32_t> same = {old.engine};
  const RoutePrompt prompt = Prompt(2, 40);
  const EngineChooser::Call call =
      chooser_.Send(prompt, chooser_.Choose(prompt, same, now_), /*stream=*/true, now_);
  now_ += kSecond / 5;
  chooser_.OnReport(call, 300'000, now_);  // The head of a stream: this prompt is not counted.
  EXPECT_NEAR(pending(), 300'000 + 1'024'000, 1000);
  chooser_.OnReport(old, 300'000, now_);
  EXPECT_NEAR(pending(), 300'000, 1000);
}

TEST(RoutePolicy, HasItsNamesFromTheList) {
  size_t begin = 0;
  int count = 0;
  while (begin < kRoutePolicyNames.size()) {
    const size_t end = std::min(kRoutePolicyNames.find(", ", begin), kRoutePolicyNames.size());
    EXPECT_TRUE(RoutePolicyFromName(kRoutePolicyNames.substr(begin, end - begin)).has_value());
    begin = end + 2;
    ++count;
  }
  EXPECT_EQ(count, 7);
  EXPECT_FALSE(RoutePolicyFromName("best").has_value());
}

TEST(ConsistentHash, IfAnEngineLeavesOnlyItsOwnPrefixesMove) {
  EngineChooser::Options options;
  options.policy = RoutePolicy::kConsistentHash;
  EngineChooser chooser(options);
  std::vector<uint32_t> all;
  for (const char* name : {"a", "b", "c", "d"}) all.push_back(chooser.AddEngine(name));
  const std::vector<uint32_t> without_b = {0, 2, 3};
  std::vector<int> requests(4);
  for (uint64_t i = 0; i < 400; ++i) {
    const RoutePrompt prompt{{i}, 256, 256, i};
    const uint32_t before = chooser.Choose(prompt, all, 0).engine;
    const uint32_t after = chooser.Choose(prompt, without_b, 0).engine;
    EXPECT_TRUE(before == 1 || after == before);
    ++requests[before];
  }
  EXPECT_THAT(requests, ::testing::Each(::testing::Gt(60)));
}

TEST(EngineEstimate, ARefusedRequestLeavesTheEstimateOfAnEngineThatNeverGotIt) {
  for (int variant = 0; variant < 8; ++variant) {
    const bool stream = (variant & 1) != 0, reports = (variant & 2) != 0;
    const TimeUs now = (variant & 4) != 0 ? kSecond : 1000;
    const auto pending = [&](TimeUs refused_us) {
      EngineEstimate estimate;
      estimate.OnSent(1, 0, 5 * kSecond, /*stream=*/true, 0);
      estimate.OnSent(2, 0, refused_us, stream, 0);
      estimate.OnSent(3, 0, 7 * kSecond, /*stream=*/true, 0);
      if (reports) estimate.OnReport(2, 4 * kSecond, now);
      estimate.OnEnd(2, now);
      const TimeUs at_once = estimate.PendingUs(now);
      estimate.OnReport(1, 0, now);
      return std::pair(at_once, estimate.PendingUs(now));
    };
    EXPECT_EQ(pending(37 * kSecond), pending(0)) << variant;
    EXPECT_EQ(pending(0).second, 12 * kSecond);
  }
}

}  // namespace
}  // namespace kvasir
