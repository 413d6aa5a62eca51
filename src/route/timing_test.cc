// What the router decides by the clock: which engines work, and which one gets a request. It has the
// default settings and real sockets, and only the test moves its clock.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <array>
#include <atomic>
#include <chrono>
#include <future>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "base/manual_clock_for_test.h"
#include "base/mutex.h"
#include "http/client.h"
#include "route/health.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

// The limit only ends a test that would hang.
template <typename Condition>
void AwaitCondition(const Condition& condition) {
  for (int i = 0; !condition(); ++i) {
    ASSERT_LT(i, 600'000) << "it does not happen";
    std::this_thread::sleep_for(std::chrono::microseconds(200));
  }
}

// An engine that keeps each request until the test answers it.
class PuppetEngine {
 public:
  using Exchange = std::shared_ptr<HttpExchange>;
  // kOnlyHealth: as SGLang while it computes, it lacks /ready and does not answer /health.
  enum class Checks : uint8_t { kAnswered, kIgnored, kOnlyHealth };

  PuppetEngine() {
    const auto keep = [this](Exchange x) {
      MutexLock lock(mutex_);
      const bool is_check = x->request().method == "GET";
      (is_check ? checks_ : requests_).push_back(std::move(x));
      ++(is_check ? kept_checks : request_count);
    };
    const auto ready = [this, keep](const Exchange& x) {
      if (checks == Checks::kIgnored) return keep(x);
      x->Reply(checks == Checks::kAnswered ? 200 : 404, "text/plain", "");
    };
    const auto models = [](const Exchange& x) {
      x->Reply(200, "application/json", R"({"data": [{"id": "m"}]})");
    };
    HttpServer::Options options;
    options.threads = 1;
    options.keep_alive_comment_interval = {};
    server_ = HttpServer::Create(options, {{"POST", "/v1/completions", keep},
                                           {"GET", "/health", keep},
                                           {"GET", "/ready", ready},
                                           {"GET", "/v1/models", models}})
                  .value();
    server_->Start();
  }
  ~PuppetEngine() { server_->Stop(); }

  EngineAddress address() const { return *ParseEngineAddress(server_->address()); }

  // These answer the newest request.
  void Reply(const std::string& body) {
    const Exchange x = Newest();
    x->Post([x, body] { x->Reply(200, "application/json", body); });
  }
  void SendToken() {
    const Exchange x = Newest();
    x->Post([x] {
      if (x->status() == 0) x->StartStream(200, "text/event-stream");
      x->Write("data: {\"choices\":[{\"text\":\"a\"}]}\n\n");
    });
  }
  // As a Kvasir server whose unstreamed answer has so many tokens.
  void SendBookmark(uint64_t tokens) {
    const Exchange x = Newest();
    x->Post([x, tokens] {
      if (x->status() == 0)
        x->StartStream(200, kWholeFramesType, {{kAnswersField, ""}, {kContinuationsField, "9"}});
      x->Write(FormatFrame(kMoreFrames, "bookmark", "", {1000, 0, tokens}));
    });
  }
  bool IsAskedToContinue() { return Newest()->request().body.starts_with("bookmark"); }

  std::atomic<Checks> checks{Checks::kAnswered};
  std::atomic<int> kept_checks{0};
  std::atomic<int> request_count{0};

 private:
  Exchange Newest() {
    MutexLock lock(mutex_);
    return requests_.back();
  }

  std::unique_ptr<HttpServer> server_;
  Mutex mutex_;
  std::vector<Exchange> checks_ KV_GUARDED_BY(mutex_);
  std::vector<Exchange> requests_ KV_GUARDED_BY(mutex_);
};

// The parts of a RouteDoor, laid open so that a test can see when a health check has ended.
struct OpenRouter {
  OpenRouter(const std::vector<EngineAddress>& engines, const Clock& clock)
      : fleet(Defaults(), clock) {
    HttpServer::Options options;
    options.threads = 1;
    options.keep_alive_comment_interval = {};
    const auto pass = [this](const std::shared_ptr<HttpExchange>& x) { relays.Pass(x, 0); };
    server = HttpServer::Create(options, {{"POST", "/v1/completions", pass}}).value();
    fleet.Attach(*server);
    fleet.SetEngines(engines);
    server->Start();
  }
  ~OpenRouter() {
    On([this] { fleet.upstream().Close(); });
  }

  static Fleet::Options Defaults() {
    Fleet::Options options;
    options.log = [](std::string_view) {};
    return options;
  }

  // Returns function(), which runs on the router's thread.
  template <typename Function>
  std::invoke_result_t<Function> On(Function function) {
    const auto task = std::make_shared<std::packaged_task<decltype(function())()>>(function);
    auto result = task->get_future();
    fleet.upstream().Post([task] { (*task)(); });
    return result.get();
  }

  Fleet fleet;
  ModelLists lists{fleet};
  PromptLists prompts{fleet, lists};
  Clears clears{fleet, lists, prompts};
  Relays relays{fleet, lists, prompts, clears, /*first_token_limit_us=*/0};
  HealthChecks health{fleet, lists, clears, relays};
  std::unique_ptr<HttpServer> server;
};

class RouteTiming : public ::testing::Test {
 protected:
  RouteTiming() { StartRouter(); }
  ~RouteTiming() override { router_.reset(); }  // That ends the client's request.

  void StartRouter() {
    router_ = std::make_unique<OpenRouter>(
        std::vector{engines_[0].address(), engines_[1].address()}, clock_);
    Tick();
  }

  // The clock stands still until each check that begins has ended, or is kept by its engine.
  void Tick() {
    Fleet& fleet = router_->fleet;
    const std::array<int, 2> kept = {engines_[0].kept_checks, engines_[1].kept_checks};
    std::array<bool, 2> is_due{};
    router_->On([&] {
      fleet.upstream().OnTime();
      for (uint32_t i = 0; i < 2; ++i) is_due[i] = fleet.state(i).check_at <= clock_.Now();
      router_->health.OnTime();
    });
    for (uint32_t i = 0; i < 2; ++i) {
      AwaitCondition([&] {
        return !is_due[i] || engines_[i].kept_checks > kept[i] ||
               router_->On([&] { return fleet.state(i).check_at != kNever; });
      });
    }
  }
  void Pass(double seconds) {
    for (int ticks = static_cast<int>(2 * seconds); ticks > 0; --ticks) {
      clock_.Advance(500'000);
      Tick();
    }
  }

  // Sends a prompt that shares nothing with those of other numbers. Returns the engine that gets it.
  uint32_t Ask(int number = 0, bool stream = false) {
    HttpClientRequest request;
    request.method = "POST";
    request.target = "/v1/completions";
    request.body = fmt::format(R"({{"prompt": "{:<5000}.", "stream": {}}})", number, stream);
    const std::array<int, 2> before = {engines_[0].request_count, engines_[1].request_count};
    client_ =
        std::make_shared<HttpClient>("127.0.0.1", router_->server->port(), HttpClient::Options());
    reply_ = std::async(std::launch::async, [this, request, client = client_] {
      std::string body;
      (void)client->Stream(request, [&](std::string_view piece) {
        body += piece;
        ++pieces_;
        return true;
      });
      return body;
    });
    const auto has_it = [&](uint32_t i) { return engines_[i].request_count > before[i]; };
    AwaitCondition([&] { return has_it(0) || has_it(1); });
    return has_it(0) ? 0 : 1;
  }
  void SendToken(uint32_t engine) {
    const int before = pieces_;
    engines_[engine].SendToken();
    AwaitCondition([&] { return pieces_ > before; });
  }
  void Answer(uint32_t engine, const std::string& body = "{}") {
    engines_[engine].Reply(body);
    EXPECT_EQ(reply_.get(), body);
  }

  bool Works(uint32_t engine) {
    return router_->On([&] { return router_->fleet.state(engine).working; });
  }
  bool HasRequest(uint32_t engine) {
    return router_->On([&] { return router_->fleet.in_flight(engine) > 0; });
  }

  ManualClock clock_;
  std::array<PuppetEngine, 2> engines_;
  std::unique_ptr<OpenRouter> router_;
  std::atomic<int> pieces_{0};  // That the client has got.
  std::shared_ptr<HttpClient> client_;
  std::future<std::string> reply_;
};

class RetryTiming : public RouteTiming {
 protected:
  // The client leaves an answer that has taken ten seconds.
  RetryTiming() {
    Pass(9.5);
    Generate(home_, 50);
    Leave();
  }

  void Generate(uint32_t engine, uint64_t tokens) {
    const auto counted = [&] { return router_->fleet.engine(engine).counts.answer_tokens; };
    const uint64_t before = router_->On(counted);
    engines_[engine].SendBookmark(tokens);
    AwaitCondition([&] { return router_->On(counted) > before; });
    Pass(0.5);
  }
  void Leave() {
    client_->Cancel();
    reply_.get();
    AwaitCondition([&] { return !HasRequest(0) && !HasRequest(1); });
  }
  void SetQueue(uint32_t engine, uint32_t waiting) {
    router_->On([&] { router_->fleet.engine(engine).load.waiting = waiting; });
  }

  const uint32_t home_ = Ask();
  const uint32_t other_ = 1 - home_;
};

TEST_F(RetryTiming, RetriesLeaveAQueueWhenTheirWaitsExceedTheAnswersCostButOnlyOnce) {
  SetQueue(home_, 1);
  for (int retry = 0; retry < 2; ++retry) {
    ASSERT_EQ(Ask(), home_);
    EXPECT_TRUE(engines_[home_].IsAskedToContinue());
    Pass(4.5);
    ASSERT_FALSE(HasRequest(other_));
    Leave();
  }
  ASSERT_EQ(Ask(), home_);
  Pass(3);
  ASSERT_FALSE(HasRequest(home_));
  AwaitCondition([&] { return engines_[other_].request_count == 1; });
  EXPECT_FALSE(engines_[other_].IsAskedToContinue());

  Generate(other_, 5);
  Leave();
  SetQueue(home_, 0);
  SetQueue(other_, 1);
  ASSERT_EQ(Ask(), other_);
  Pass(30);
  EXPECT_FALSE(HasRequest(home_));
}

TEST_F(RetryTiming, AnEarlierWaitInAQueueIsNoPartOfTheAnswersCost) {
  SetQueue(home_, 1);
  SetQueue(other_, 1);
  ASSERT_EQ(Ask(), home_);
  Pass(55);
  Generate(home_, 51);
  Leave();
  SetQueue(other_, 0);
  ASSERT_EQ(Ask(), home_);
  Pass(15);
  EXPECT_TRUE(HasRequest(other_));
}

TEST_F(RetryTiming, ARetryStaysWhileItAdvancesOrItsEngineHasNoQueueOrTheOtherHasOne) {
  ASSERT_EQ(Ask(), home_);
  SetQueue(home_, 1);
  for (uint64_t tokens = 51; tokens < 55; ++tokens) {
    Pass(4);
    Generate(home_, tokens);
  }
  SetQueue(home_, 0);
  Pass(40);
  SetQueue(home_, 1);
  SetQueue(other_, 1);
  Pass(80);
  EXPECT_FALSE(HasRequest(other_));
  SetQueue(other_, 0);
  Pass(0.5);
  EXPECT_TRUE(HasRequest(other_));
}

TEST_F(RouteTiming, AnEngineThatWasDownForLongGetsRequestsWithinSeconds) {
  engines_[0].checks = PuppetEngine::Checks::kIgnored;
  Pass(45);
  ASSERT_FALSE(Works(0));
  engines_[0].checks = PuppetEngine::Checks::kAnswered;
  Pass(4.5);  // A check that has just begun fails after 2 s, and the next one follows 2 s later.
  EXPECT_TRUE(Works(0));
}

TEST_F(RouteTiming, ASilentEngineLosesItsRequestAfterThreeChecksAndComesBack) {
  const uint32_t silent = Ask(), other = 1 - silent;
  engines_[silent].checks = PuppetEngine::Checks::kIgnored;
  Pass(3.5);  // The first check begins after 2 s, and has 2 s.
  EXPECT_TRUE(Works(silent));
  Pass(0.5);
  EXPECT_FALSE(Works(silent));
  Pass(5);  // Two more checks follow, after pauses of 0.5 s and 1 s.
  EXPECT_TRUE(HasRequest(silent));
  Pass(0.5);
  ASSERT_FALSE(HasRequest(silent));
  AwaitCondition([&] { return engines_[other].request_count == 1; });
  Answer(other);
  for (int number = 1; number < 10; ++number) {
    ASSERT_EQ(Ask(number), other);
    Answer(other);
  }
  engines_[silent].checks = PuppetEngine::Checks::kAnswered;
  Pass(1.5);
  EXPECT_FALSE(Works(silent));
  Pass(0.5);
  EXPECT_TRUE(Works(silent));
}

TEST_F(RouteTiming, AStreamThatHasBegunIsGivenUpAfterHalfAMinuteOfSilence) {
  const uint32_t silent = Ask(0, /*stream=*/true);
  SendToken(silent);
  engines_[silent].checks = PuppetEngine::Checks::kIgnored;
  Pass(31.5);  // The silence counts from the first check, after 2 s.
  EXPECT_TRUE(HasRequest(silent));
  Pass(0.5);
  ASSERT_FALSE(HasRequest(silent));
  EXPECT_THAT(reply_.get(), ::testing::HasSubstr("send the request again"));
  EXPECT_EQ(engines_[1 - silent].request_count, 0);
}

TEST_F(RouteTiming, AnEngineThatIsTooBusyForHealthChecksWorksWhileItSendsTokens) {
  const uint32_t busy = Ask(0, /*stream=*/true);
  engines_[busy].checks = PuppetEngine::Checks::kIgnored;
  for (int i = 0; i < 40; ++i) {
    SendToken(busy);
    Pass(1.5);
    ASSERT_TRUE(Works(busy) && HasRequest(busy)) << i;
  }
  EXPECT_GT(engines_[busy].kept_checks, 10);
}

TEST_F(RouteTiming, AnEngineWhoseHealthIsSlowKeepsItsWork) {
  const uint32_t busy = Ask();
  engines_[busy].checks = PuppetEngine::Checks::kOnlyHealth;
  Pass(26.5);  // The first check begins after 2 s, and has 25 s.
  EXPECT_TRUE(Works(busy));
  Pass(0.5);
  EXPECT_FALSE(Works(busy));
  Pass(100);
  ASSERT_TRUE(HasRequest(busy));
  Answer(busy);
}

TEST_F(RouteTiming, AnEngineThatIsTenTimesSlowerGetsNothingWhileTheOtherIsFree) {
  for (int number = 0; number < 60; ++number) {
    const uint32_t engine = Ask(number);
    // Until both are measured, the engines' ports decide.
    EXPECT_TRUE(engine == 1 || number < 40) << number;
    Pass(engine == 0 ? 5 : 0.5);
    Answer(engine, R"({"usage": {"prompt_tokens": 1250, "completion_tokens": 1}})");
  }
}

TEST_F(RouteTiming, ARestartedRouterSendsEachPromptWhereItWasBefore) {
  std::array<std::vector<uint32_t>, 2> places;
  for (std::vector<uint32_t>& chosen : places) {
    StartRouter();
    for (int number = 0; number < 40; ++number) {
      Answer(chosen.emplace_back(Ask(number)));
      Pass(1);
    }
  }
  EXPECT_EQ(places[0], places[1]);
  EXPECT_THAT(places[0], ::testing::IsSupersetOf({0u, 1u}));
}

}  // namespace
}  // namespace kvasir
