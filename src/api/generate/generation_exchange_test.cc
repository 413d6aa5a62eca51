// HTTP threads and the engine thread together, through real sockets. The thread sanitizer judges the
// races, and FakeModelRunner the answers. The engine's clock moves only if a test moves it.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <atomic>
#include <chrono>
#include <future>
#include <memory>
#include <nlohmann/json.hpp>
#include <sstream>
#include <string>
#include <thread>
#include <vector>

#include "api/dispatch.h"
#include "api/service.h"
#include "base/json.h"
#include "base/rng.h"
#include "door/routes.h"
#include "engine/fake_engine_for_test.h"
#include "http/client.h"
#include "http/connection_for_test.h"
#include "store/memory_store.h"

namespace kvasir {
namespace {

class GenerationExchangeTest : public ::testing::Test {
 protected:
  GenerationExchangeTest() : service_(ServiceOptions()) {
    HttpServer::Options http;
    http.error_body = FormatRejection;
    http.common_headers = [this] { return service_.LoadHeaders(); };
    server_ = HttpServer::Create(std::move(http), HttpRoutesOf(service_)).value();
    service_.SetHttpServer(server_.get());
    server_->Start();
  }

  ~GenerationExchangeTest() override {
    if (engine_thread_.joinable()) {
      engine().Stop(/*drain=*/false);
      engine_thread_.join();
    }
    server_->Stop();
  }

  static ApiService::Options ServiceOptions() {
    ApiService::Options options;
    options.served_names = {"letters"};
    options.log = [](const std::string&) {};
    options.wall_clock = [] { return std::time_t{0}; };
    return options;
  }

  // The KV memory is so small that prompts are evicted, and come back from the store.
  void LoadModel(const SchedulerOptions& scheduler = {}) {
    fake_ = std::make_unique<FakeEngine>(
        FakeEngine::Options{.scheduler = scheduler, .stores = {store_.get()}, .block_count = 72},
        clock_);
    auto model = std::make_shared<ServedModel>();
    model->text = &fake_->text();
    model->chat_template.emplace(
        ChatTemplate::Parse(fake_->text().chat_template().value_or("")).value());
    model->engine = &engine();
    model->request_engine = &engine();
    model->clock = &clock_;
    model->root = [](const std::string& salt) { return DigestOf(BytesOf(salt)); };
    model->vocab_size = model->embedding_size = FakeEngine::kVocabSize;
    model->context_tokens = FakeEngine::kContextTokens;
    model->block_tokens = FakeEngine::Layout().block_tokens;
    service_.SetReady(std::move(model));
  }
  void RunEngine() {
    engine_thread_ = std::thread([this] { engine().Run(); });
  }
  Engine& engine() { return fake_->engine(); }
  SchedulerCounters counters() { return engine().snapshot().scheduler; }

  // A POST if there is a body. `on_body` is as for HttpClient::Stream.
  HttpResponse Send(const std::string& path, const Json& body = nullptr,
                    const HttpResponseParser::Sink& on_body = nullptr) const {
    HttpClientRequest request;
    request.target = path;
    if (!body.is_null()) {
      request.method = "POST";
      request.body = DumpJson(body);
    }
    StatusOr<HttpResponse> response =
        HttpClient("127.0.0.1", server_->port(), {}).Stream(request, on_body);
    EXPECT_TRUE(response.ok()) << path << ": " << MessageOf(response.status());
    return std::move(response).value_or(HttpResponse());
  }

  // The limit only ends a test that would hang.
  template <typename Condition>
  static void WaitUntil(const Condition& condition) {
    for (int i = 0; !condition(); ++i) {
      ASSERT_LT(i, 120'000) << "it does not happen";
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
  }

  // The text of each choice of a reply, whether it is whole or streamed.
  static std::vector<std::string> Texts(const std::string& body, size_t choice_count) {
    std::vector<std::string> texts(choice_count);
    std::istringstream lines(body);
    for (std::string line; std::getline(lines, line);) {
      if (line.find('{') == std::string::npos) continue;
      const Json event = Json::parse(line.substr(line.find('{')));
      for (const Json& choice : event.at("choices")) {
        const Json part = choice.value("delta", choice.value("message", choice));
        const Json text = part.value("text", part.value("content", Json()));
        if (!text.is_string()) continue;
        texts.at(choice.at("index").get<size_t>()) += text.get<std::string>();
      }
    }
    return texts;
  }

  // One request of a random kind. Some clients leave at the first event.
  void AskAtRandom(Rng& rng) const {
    const auto letter = [&](uint64_t count) { return static_cast<char>('a' + rng.Below(count)); };
    std::string prompt(200, letter(8));
    while (rng.Below(20) != 0 && prompt.size() < 300) prompt += letter(26);
    const bool is_chat = rng.Below(2) == 0, leaves = rng.Below(4) == 0;
    const bool streams = leaves || rng.Below(2) == 0;
    const auto count = static_cast<uint32_t>(leaves ? 300 : rng.Between(1, 20));
    const size_t choices = 1 + rng.Below(2);
    Json body = {{"max_tokens", count}, {"n", choices}, {"stream", streams}, {"temperature", 0}};
    if (is_chat) body["messages"] = Json::array({{{"role", "user"}, {"content", prompt}}});
    if (!is_chat) body["prompt"] = prompt;
    HttpResponseParser::Sink on_body;
    if (leaves) on_body = [](std::string_view) { return false; };
    const HttpResponse response =
        Send(is_chat ? "/v1/chat/completions" : "/v1/completions", body, on_body);
    ASSERT_EQ(response.status, 200) << response.body;
    if (leaves) return;
    EXPECT_EQ(response.body.ends_with("data: [DONE]\n\n"), streams);
    EXPECT_THAT(Texts(response.body, choices), ::testing::Each(fake_->Continuation(prompt, count)));
  }

  ManualClock clock_;
  std::unique_ptr<MemoryStore> store_ =
      *MemoryStore::Create(FakeEngine::Layout(), {4 << 20}, clock_);
  std::unique_ptr<FakeEngine> fake_;
  ApiService service_;
  std::unique_ptr<HttpServer> server_;
  std::thread engine_thread_;
};

TEST_F(GenerationExchangeTest, EveryAnswerIsRightWhileOthersLeaveClearAndWatch) {
  constexpr uint64_t kClients = 6, kRequests = 30;
  LoadModel();
  RunEngine();
  std::atomic<uint64_t> ended{0};
  std::vector<std::thread> threads;
  for (uint64_t seed = 1; seed <= kClients; ++seed) {
    threads.emplace_back([&, seed] {
      Rng rng(seed);
      for (uint64_t i = 0; i < kRequests; ++i, ++ended) {
        AskAtRandom(rng);
        if (rng.Below(20) != 0) continue;
        EXPECT_EQ(Send("/v1/kv/clear", Json::object()).status, 200);
      }
    });
  }
  while (ended < kClients * kRequests) {
    for (const char* path : {"/metrics", "/health", "/v1/kv", "/v1/kv/losses"}) {
      EXPECT_EQ(Send(path).status, 200) << path;
    }
    EXPECT_EQ(Send("/v1/kv/find", {{"prompt", std::string(200, 'a')}}).status, 200);
  }
  for (std::thread& thread : threads) thread.join();
  WaitUntil([&] { return counters().finished + counters().cancelled == kClients * kRequests; });
  EXPECT_EQ(counters().running + counters().waiting, 0u);
  EXPECT_GT(counters().cached_tokens, 0u);
  WaitUntil([&] { return server_->counters().memory_bytes == 0; });
}

TEST_F(GenerationExchangeTest, ARequestIsCancelledWhenItsClientLeaves) {
  LoadModel({.batch_wait_us = 1'000'000});  // The clock stands still, so no request starts.
  RunEngine();
  for (const uint64_t streams : {0, 1}) {
    HttpClient client("127.0.0.1", server_->port(), {});
    HttpClientRequest request;
    request.method = "POST";
    request.target = "/v1/completions";
    request.body = DumpJson({{"prompt", "abc"}, {"stream", streams == 1}});
    std::thread asking([&] { EXPECT_FALSE(client.Send(request).ok()); });
    WaitUntil([&] { return counters().submitted == streams + 1; });
    client.Cancel();
    asking.join();
    WaitUntil([&] { return counters().cancelled == streams + 1; });
  }
  EXPECT_EQ(counters().steps, 0u);
}

TEST_F(GenerationExchangeTest, ATimeoutIs504OrTheLastEventOfAStream) {
  LoadModel();  // This thread runs the engine, one token at a time.
  for (const bool streams : {false, true}) {
    const uint64_t before = counters().generated_tokens;
    std::string events;
    std::atomic<bool> has_begun{!streams};
    std::future<HttpResponse> reply = std::async(std::launch::async, [&] {
      const Json body = {
          {"prompt", "a"}, {"max_tokens", 9}, {"timeout_s", 600}, {"stream", streams}};
      return Send("/v1/completions", body, [&](std::string_view piece) {
        events += piece;
        has_begun = true;
        return true;
      });
    });
    WaitUntil([&] { return engine().RunOnce(); });
    WaitUntil([&] { return has_begun.load(); });
    clock_.Advance(400'000'000);
    EXPECT_TRUE(engine().RunOnce());
    clock_.Advance(200'000'001);
    engine().RunOnce();
    const HttpResponse response = reply.get();
    EXPECT_EQ(response.status, streams ? 200 : 504);
    EXPECT_THAT(events + response.body, ::testing::HasSubstr(R"("code":"timeout")"));
    EXPECT_EQ(events.ends_with("data: [DONE]\n\n"), streams);
    EXPECT_EQ(counters().generated_tokens, before + 2);
  }
}

TEST_F(GenerationExchangeTest, AStreamBeginsDuringALongStepAndThenGetsItsAnswerOrItsRefusal) {
  SchedulerOptions scheduler;
  scheduler.max_batch = 1;
  scheduler.max_queue = 1;
  LoadModel(scheduler);
  std::atomic<int> begun{0};
  const auto ask = [&] {
    const Json body = {{"messages", Json::array({{{"role", "user"}, {"content", "abc"}}})},
                       {"max_tokens", 5},
                       {"temperature", 0},
                       {"stream", true}};
    std::string events;
    Send("/v1/chat/completions", body, [&](std::string_view piece) {
      if (events.empty() && !piece.empty()) ++begun;
      events += piece;
      return true;
    });
    return events;
  };
  std::future<std::string> replies[3];
  for (auto& reply : replies) reply = std::async(std::launch::async, ask);
  WaitUntil([&] { return begun == 3; });
  RunEngine();
  std::vector<std::string> texts;
  for (auto& reply : replies) {
    const std::string events = reply.get();
    EXPECT_THAT(events, ::testing::EndsWith("data: [DONE]\n\n"));
    texts.push_back(events.find(R"({"error":)") != std::string::npos ? "refused"
                                                                     : Texts(events, 1)[0]);
  }
  const std::string answer = fake_->Continuation("abc", 5);
  EXPECT_THAT(texts, ::testing::UnorderedElementsAre(answer, answer, "refused"));
}

TEST_F(GenerationExchangeTest, TheCommentsOfASilentStreamDoNotDelayItsEmptyEvents) {
  using ::testing::HasSubstr;
  constexpr TimeUs kPauseUs = 5'000'000;
  LoadModel();
  const auto connection =
      std::make_shared<ConnectionForTest>(ConnectionForTest::Service({}, HttpRoutesOf(service_)));
  const std::string body = R"({"prompt":"abc","max_tokens":5,"stream":true})";
  connection->Open();
  connection->Receive("POST /v1/completions HTTP/1.1\r\nHost: h\r\nContent-Length: " +
                      std::to_string(body.size()) + "\r\n\r\n" + body);
  connection->Pass(2 * kPauseUs);
  EXPECT_THAT(connection->TakeSent(), HasSubstr("200 OK"));
  for (int round = 0; round < 3; ++round) {
    connection->Pass(2 * kPauseUs);
    EXPECT_THAT(connection->TakeSent(), ::testing::EndsWith("\r\n: keep-alive\n\r\n")) << round;
    connection->Pass(kPauseUs);
    EXPECT_THAT(connection->TakeSent(), HasSubstr(R"("text":"")")) << round;
  }
  while (engine().RunOnce()) connection->Settle();
  connection->Settle();
  EXPECT_THAT(connection->TakeSent(), HasSubstr("data: [DONE]"));
}

TEST_F(GenerationExchangeTest, RequestsGet503UntilTheModelIsLoaded) {
  const Json prompt = {{"prompt", "a"}, {"max_tokens", 1}};
  for (const HttpResponse& early :
       {Send("/health"), Send("/ready"), Send("/v1/completions", prompt)}) {
    EXPECT_EQ(early.status, 503);
    EXPECT_THAT(early.body, ::testing::HasSubstr(R"("type":"unavailable_error")"));
  }
  EXPECT_THAT(Send("/tokenize", {{"prompt", "a"}}).body, ::testing::HasSubstr("is being loaded"));
  LoadModel();
  RunEngine();
  for (const HttpResponse& late :
       {Send("/health"), Send("/ready"), Send("/v1/completions", prompt)}) {
    EXPECT_EQ(late.status, 200);
  }
}

}  // namespace
}  // namespace kvasir
