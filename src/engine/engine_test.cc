// The engine thread among others: many clients submit, cancel and read at once, and each gets its
// own answer.
#include "engine/engine.h"

#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <latch>
#include <thread>
#include <vector>

#include "base/rng.h"
#include "engine/letters_for_test.h"
#include "model/testing/fake_runner.h"

namespace kvasir {
namespace {

class EngineTest : public ::testing::Test {
 protected:
  EngineTest() {
    Engine::Options options;
    options.scheduler.max_batch = 8;
    options.scheduler.max_batch_tokens = 64;
    options.scheduler.max_logits_rows = 8;
    options.scheduler.max_queue = 64;
    FakeModelRunner::Options fake;
    fake.vocab_size = kLettersVocab;
    fake.limits = {64, 8, 8};
    runner_ = std::make_unique<FakeModelRunner>(fake);
    KvCache::Options kv;
    kv.layout = runner_->kv_layout();
    kv.block_counts = {48, 48};
    kv.max_sequences = 8;
    kv.max_sequence_tokens = 512;
    cache_ = std::move(KvCache::Create(kv)).value();
    engine_ = std::make_unique<Engine>(options, *runner_, *cache_, *tokenizer_, clock_);
  }

  GenerateRequest Request(uint64_t seed) const {
    Rng rng(seed);
    GenerateRequest request;
    const int64_t length = rng.Between(1, 100);
    for (int64_t i = 0; i < length; ++i) {
      request.prompt.tokens.push_back(TokenId{static_cast<int32_t>(i < 40 ? 3 : rng.Below(26))});
    }
    request.options.max_new_tokens = static_cast<uint32_t>(rng.Between(1, 20));
    request.options.ignore_eos = true;
    return request;
  }

  std::string Alone(const GenerateRequest& request) const {
    auto sequence = std::move(Sequence::Create(*tokenizer_, kLettersVocab, 512,
                                               request.prompt.tokens, request.options))
                        .value();
    SamplerScratch scratch(kLettersVocab);
    std::string text;
    while (!sequence->finished()) {
      const std::vector<float> logits = runner_->Logits(sequence->known());
      text += sequence->Append(sequence->Choose(logits, scratch));
    }
    return text;
  }

  // Polls, as a handler would that was woken up; gives up after half a minute.
  struct Answer {
    bool rejected = false;
    std::string text;
    std::optional<RequestSummary> end;
  };
  static Answer Await(TokenStream& stream) {
    Answer answer;
    for (int i = 0; i < 30'000 && !answer.end && !answer.rejected; ++i) {
      const TokenStream::Batch batch = stream.Take();
      answer.rejected = batch.rejected.has_value();
      for (const TokenEvent& event : batch.events) answer.text += event.text;
      answer.end = batch.end;
      if (batch.empty()) std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    return answer;
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  SteadyClock clock_;
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<Engine> engine_;
};

TEST_F(EngineTest, ARequestThatGeneratesNothingMayFillTheContext) {
  const auto run = [&](Output output, uint32_t max_new_tokens) {
    GenerateRequest request;
    request.prompt.tokens.assign(512, TokenId{3});
    request.output = output;
    request.options.max_new_tokens = max_new_tokens;
    const std::shared_ptr<TokenStream> stream = engine_->Submit(request, nullptr).value().stream;
    while (engine_->RunOnce()) continue;
    return stream->Take();
  };
  EXPECT_TRUE(run(Output::kTokens, 2).rejected.has_value());
  EXPECT_TRUE(run(Output::kTokens, 0).rejected.has_value());
  EXPECT_EQ(run(Output::kCache, 2).events.size(), 1u);
  const TokenStream::Batch vector = run(Output::kVector, 2);
  EXPECT_EQ(vector.events.at(0).vector.size(), kLettersVocab);
  EXPECT_EQ(vector.end.value().cached_tokens, 511u);
  EXPECT_EQ(run(Output::kScores, 2).events.size(), 511u + 1);
  EXPECT_EQ(engine_->snapshot().scheduler.generated_tokens, 0u);
}

TEST_F(EngineTest, TheTimeInTheQueueCountsFromTheArrival) {
  const std::shared_ptr<TokenStream> stream = engine_->Submit(Request(1), nullptr).value().stream;
  const TimeUs arrived_at = clock_.Now();
  std::this_thread::sleep_for(std::chrono::milliseconds(20));  // As if a step were running.
  const TimeUs waited_us = clock_.Now() - arrived_at;
  while (engine_->RunOnce()) continue;
  EXPECT_GE(stream->Take().end.value().queue_us, waited_us);
}

TEST_F(EngineTest, ManyClientsEachGetTheirOwnAnswer) {
  std::thread thread([&] { engine_->Run(); });
  std::atomic<int> finished{0}, cancelled{0}, refused{0};
  std::vector<std::thread> clients;
  for (uint64_t c = 0; c < 8; ++c) {
    clients.emplace_back([&, c] {
      for (uint64_t i = 0; i < 10; ++i) {
        const GenerateRequest request = Request(c * 100 + i);
        auto submitted = engine_->Submit(request, [] {});
        ASSERT_TRUE(submitted.ok());
        const bool hang_up = i % 4 == 3;
        if (hang_up) engine_->Cancel(submitted->id);
        const Answer answer = Await(*submitted->stream);
        ASSERT_TRUE(answer.end.has_value() || answer.rejected);
        if (answer.rejected) {
          ++refused;
        } else if (answer.end->end == RequestEnd::kFinished) {
          ++finished;
          EXPECT_EQ(answer.text, Alone(request));
        } else {
          EXPECT_TRUE(hang_up);
          ++cancelled;
        }
        engine_->snapshot();
      }
    });
  }
  for (std::thread& client : clients) client.join();
  EXPECT_EQ(finished + cancelled + refused, 80);
  EXPECT_GE(finished, 60);
  EXPECT_EQ(engine_->snapshot().scheduler.finished, static_cast<uint64_t>(finished.load()));
  engine_->Stop(/*drain=*/true);
  thread.join();
  cache_->CheckInvariants();
  EXPECT_EQ(cache_->open_sequences(), 0u);
}

// Snapshots are whole and never go back, however many read them, and answers stay right.
TEST_F(EngineTest, EightReadersDuringLoad) {
  std::thread thread([&] { engine_->Run(); });
  std::atomic<bool> stop{false};
  std::atomic<uint64_t> reads{0}, answers{0}, refusals{0};
  std::vector<std::thread> readers;
  for (int r = 0; r < 8; ++r) {
    readers.emplace_back([&] {
      uint64_t steps = 0;
      while (!stop.load()) {
        const EngineSnapshot now = engine_->snapshot();
        EXPECT_GE(now.scheduler.steps, steps);
        EXPECT_EQ(now.scheduler.steps, now.scheduler.step_rows.steps);
        EXPECT_LE(now.kv_usage.used, now.kv_usage.reserved);
        EXPECT_LE(now.kv_usage.reserved, now.kv_usage.total);
        steps = now.scheduler.steps;
        ++reads;
        if (reads % 8 != 0) continue;
        auto answered = std::make_shared<std::atomic<bool>>(false);
        const Status asked = engine_->Ask([&, answered](StatusOr<KvCache*> cache, TimeUs) {
          EXPECT_TRUE(cache.ok() && (*cache)->open_sequences() <= 8);
          ++answers;
          answered->store(true);
          return true;
        });
        if (!asked.ok()) ++refusals;
        for (int i = 0; asked.ok() && i < 20'000 && !answered->load(); ++i) {
          std::this_thread::sleep_for(std::chrono::microseconds(100));
        }
      }
    });
  }
  const auto readers_had_time = [&] { return reads > 100 && answers > 10; };
  for (uint64_t i = 0; i < 40 || (i < 40'000 && !readers_had_time()); ++i) {
    const GenerateRequest request = Request(i);
    auto submitted = engine_->Submit(request, [] {});
    ASSERT_TRUE(submitted.ok());
    const Answer answer = Await(*submitted->stream);
    ASSERT_TRUE(answer.end.has_value());
    EXPECT_EQ(answer.text, Alone(request));
  }
  stop.store(true);
  for (std::thread& reader : readers) reader.join();
  engine_->Stop(/*drain=*/true);
  thread.join();
  EXPECT_GT(reads.load(), 100u);
  EXPECT_GT(answers.load(), 10u);
  EXPECT_EQ(refusals.load(), 0u);
  cache_->CheckInvariants();
}

// A long question does not hold up a short one.
TEST_F(EngineTest, QuestionsTakeTurns) {
  std::vector<int> answered;
  int pages = 0;
  const auto ask = [&](int number, int turns) {
    return engine_->Ask([&, number, turns](StatusOr<KvCache*> cache, TimeUs) {
      EXPECT_EQ(*cache, cache_.get());
      if (turns > 1 && ++pages < turns) return false;
      answered.push_back(number);
      return true;
    });
  };
  ASSERT_TRUE(ask(0, 30).ok());
  ASSERT_TRUE(ask(1, 1).ok());
  engine_->RunOnce();
  EXPECT_EQ(answered, (std::vector<int>{1}));
  while (engine_->RunOnce()) {
  }
  EXPECT_EQ(answered, (std::vector<int>{1, 0}));
  EXPECT_EQ(pages, 30);
}

TEST_F(EngineTest, QuestionsAreAnsweredOrRefusedWhateverHappens) {
  int answered = 0, refused = 0;
  const auto ask = [&] {
    return engine_->Ask([&](const StatusOr<KvCache*>& cache, TimeUs) {
      ++(cache.ok() ? answered : refused);
      return true;
    });
  };
  constexpr int kMost = Engine::kMaxQuestions;
  for (int i = 0; i < kMost + 44; ++i) ASSERT_TRUE(ask().ok());
  engine_->RunOnce();
  // A turn answers few, whatever waits, and what is too much is refused at once.
  EXPECT_EQ(answered, static_cast<int>(Engine::kQuestionsPerTurn));
  EXPECT_EQ(refused, 44);
  engine_->Stop(/*drain=*/false);
  engine_->Run();
  EXPECT_EQ(answered + refused, kMost + 44);
  EXPECT_EQ(ask().code(), StatusCode::kUnavailable);
  EXPECT_EQ(answered + refused, kMost + 44);
}

TEST_F(EngineTest, DrainFinishesWhatRunsAndRefusesNewWork) {
  GenerateRequest request = Request(1);
  request.options.max_new_tokens = 200;
  auto running = engine_->Submit(request, [] {});
  ASSERT_TRUE(running.ok());
  std::thread thread([&] { engine_->Run(); });
  engine_->Stop(/*drain=*/true);
  const auto late = engine_->Submit(Request(2), [] {});
  EXPECT_EQ(late.status().code(), StatusCode::kUnavailable);
  thread.join();
  const Answer answer = Await(*running->stream);
  ASSERT_TRUE(answer.end.has_value());
  EXPECT_EQ(answer.end->end, RequestEnd::kFinished);
  EXPECT_EQ(answer.text, Alone(request));
}

TEST_F(EngineTest, StopNowEndsEverythingOnce) {
  std::vector<Engine::Submitted> submitted;
  for (uint64_t i = 0; i < 20; ++i) {
    GenerateRequest request = Request(i);
    request.options.max_new_tokens = 300;
    auto one = engine_->Submit(std::move(request), [] {});
    ASSERT_TRUE(one.ok());
    submitted.push_back(*one);
  }
  // The engine waits in its first turn, so that no answer is complete before the stop.
  std::latch stopped(1);
  const auto wait = [&](const StatusOr<KvCache*>&, TimeUs) {
    stopped.wait();
    return true;
  };
  ASSERT_TRUE(engine_->Ask(wait).ok());
  std::thread thread([&] { engine_->Run(); });
  engine_->Stop(/*drain=*/false);
  stopped.count_down();
  thread.join();
  for (const Engine::Submitted& one : submitted) {
    const Answer answer = Await(*one.stream);
    ASSERT_TRUE(answer.end.has_value());
    EXPECT_EQ(answer.end->end, RequestEnd::kShutDown);
  }
}

// Who has the last event of a request in hand finds no trace of it in the gauges.
TEST_F(EngineTest, GaugesAreRightWhenTheEndIsTold) {
  GenerateRequest request = Request(4);
  request.options.max_new_tokens = 3;
  auto submitted = engine_->Submit(std::move(request), [] {});
  ASSERT_TRUE(submitted.ok());
  bool ended = false;
  while (!ended) {
    engine_->RunOnce();
    ended = submitted->stream->Take().end.has_value();
    EXPECT_EQ(engine_->snapshot().scheduler.running, ended ? 0u : 1u);
  }
}

// Readers that look at their streams only when they are woken get their whole answers.
TEST_F(EngineTest, NoWakeUpIsLostWhenSeveralAnswersShareAStep) {
  constexpr size_t kCount = 8;
  std::vector<std::shared_ptr<TokenStream>> streams(kCount);
  Mutex mutex;
  std::vector<std::string> texts(kCount);
  size_t ended = 0;
  for (size_t i = 0; i < kCount; ++i) {
    const auto waker = [&, i] {
      const MutexLock lock(mutex);
      const TokenStream::Batch batch = streams[i]->Take();
      for (const TokenEvent& event : batch.events) texts[i] += event.text;
      ended += batch.end.has_value();
    };
    streams[i] = engine_->Submit(Request(i), waker)->stream;
  }
  engine_->Stop(/*drain=*/true);
  engine_->Run();
  EXPECT_EQ(ended, kCount);
  for (size_t i = 0; i < kCount; ++i) EXPECT_EQ(texts[i], Alone(Request(i)));
}

// The waker is called when there is something new, and not once for each event of an unread stream.
TEST_F(EngineTest, WakerIsCalledWhenTheStreamWasEmpty) {
  int wakes = 0;
  GenerateRequest request = Request(3);
  request.options.max_new_tokens = 10;
  auto submitted = engine_->Submit(std::move(request), [&] { ++wakes; });
  ASSERT_TRUE(submitted.ok());
  for (int i = 0; i < 50; ++i) engine_->RunOnce();
  EXPECT_EQ(wakes, 1);
  EXPECT_EQ(engine_->snapshot().scheduler.running, 0u);
  const TokenStream::Batch batch = submitted->stream->Take();
  EXPECT_TRUE(batch.accepted);
  EXPECT_EQ(batch.events.size(), 10u);
  EXPECT_TRUE(batch.end.has_value());
}

}  // namespace
}  // namespace kvasir
