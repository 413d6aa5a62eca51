// The door before servers that fail in every way in which engines do. Its clock stands still, so
// nothing is late; timing_test.cc has the failures that take time.
#include "route/door.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <atomic>
#include <thread>

#include "base/check.h"
#include "base/eventually_for_test.h"
#include "base/manual_clock_for_test.h"
#include "http/client.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;

using Exchange = std::shared_ptr<HttpExchange>;
constexpr const char* kEvents = "text/event-stream";

// An HTTP server that answers POST /v1/completions as a test wants.
class EngineForTest {
 public:
  explicit EngineForTest(HttpHandler answer, const std::string& model = "m") {
    const std::string models = R"({"data": [{"id": ")" + model + R"("}]})";
    HttpServer::Options options;
    options.threads = 2;
    auto created = HttpServer::Create(
        options, {{"POST", "/v1/completions",
                   [this, answer](Exchange x) {
                     ++requests;
                     answer(std::move(x));
                   }},
                  {"GET", "/v1/models",
                   [models](const Exchange& x) { x->Reply(200, "application/json", models); }},
                  {"GET", "/ready", [](const Exchange& x) { x->Reply(200, "text/plain", ""); }}});
    KV_CHECK(created.ok());
    server = *std::move(created);
    server->Start();
  }
  ~EngineForTest() { server->Stop(); }
  std::string url() const { return "http://" + server->address(); }

  std::atomic<int> requests{0};
  std::unique_ptr<HttpServer> server;
};

class RouteDoorTest : public ::testing::Test {
 protected:
  void Open(const std::vector<const EngineForTest*>& engines, RouteDoor::Options options = {}) {
    // Requests go to the first engine first.
    options.chooser.policy = RoutePolicy::kRoundRobin;
    options.log = [](std::string_view) {};
    door_ = std::make_unique<RouteDoor>(options, clock_);
    HttpServer::Options http;
    http.threads = 1;
    http.keep_alive_comment_interval = {};
    auto created = HttpServer::Create(http, door_->Routes());
    ASSERT_TRUE(created.ok());
    server_ = *std::move(created);
    door_->Attach(*server_);
    std::vector<EngineAddress> urls;
    for (const EngineForTest* engine : engines) urls.push_back(*ParseEngineAddress(engine->url()));
    door_->SetEngines(std::move(urls));
    server_->Start();
    door_->OnTime();
  }

  void TearDown() override { Close(); }
  void Close() {
    if (server_ == nullptr) return;
    door_->Close();
    server_.reset();
  }

  HttpResponse Ask(const std::string& body = R"({"prompt": "a", "stream": true})",
                   HttpResponseParser::Sink on_body = nullptr) {
    HttpClient client("127.0.0.1", server_->port(), {});
    HttpClientRequest request;
    request.method = "POST";
    request.target = "/v1/completions";
    request.body = body;
    StatusOr<HttpResponse> response = client.Stream(request, std::move(on_body));
    if (!response.ok()) return {0, 11, {}, std::string(MessageOf(response.status()))};
    return *std::move(response);
  }

  ManualClock clock_;
  std::unique_ptr<RouteDoor> door_;
  std::unique_ptr<HttpServer> server_;
};

void AnswerWell(const Exchange& x) {
  x->StartStream(200, kEvents);
  x->Write("data: good\n\n");
  x->Finish();
}

TEST_F(RouteDoorTest, AnEngineThatBreaksBeforeItsFirstTokenCostsNoRequest) {
  const HttpHandler failures[] = {
      [](const Exchange& x) { x->StartStream(200, kEvents); },
      [](const Exchange& x) {
        x->StartStream(200, kEvents);
        x->Write(": keep-alive\n\n");
      },
      [](const Exchange& x) { x->Reply(503, "application/json", "{}"); },
      [](const Exchange& x) { x->Reply(429, "application/json", "{}"); },
  };
  for (const HttpHandler& failure : failures) {
    EngineForTest bad(failure), good(AnswerWell);
    Open({&bad, &good});
    const HttpResponse response = Ask();
    EXPECT_EQ(response.status, 200);
    EXPECT_THAT(response.body, HasSubstr("data: good\n\n"));
    EXPECT_EQ(bad.requests, 1);
    EXPECT_EQ(good.requests, 1);
    Close();
  }
}

TEST_F(RouteDoorTest, AStreamThatBreaksEndsWithOneErrorAndIsNotRepeated) {
  EngineForTest busy([](const Exchange& x) { x->Reply(429, "application/json", "busy"); });
  EngineForTest bad([](const Exchange& x) {
    x->StartStream(200, kEvents);
    x->Write("data: begun\n\n");
    x->OnFlushed([x] {});  // Dropped then.
  });
  EngineForTest good(AnswerWell);
  Open({&busy, &good, &bad});  // The second turn goes to the second one of those that are left.
  const HttpResponse response = Ask();
  EXPECT_THAT(response.body,
              ::testing::MatchesRegex(
                  "data: begun\n\ndata: \\{\"error\":[^\n]*\\}\n\ndata: \\[DONE\\]\n\n"));
  EXPECT_EQ(good.requests, 0);
}

TEST_F(RouteDoorTest, TheUsageCountsAlsoIfTheClientDoesNotWaitForTheEnd) {
  Exchange held;
  EngineForTest engine([&held](Exchange x) {
    x->StartStream(200, kEvents);
    x->Write("data: {\"usage\":{\"prompt_tokens\":12}}\n\ndata: [DONE]\n\n");
    held = std::move(x);
  });
  Open({&engine});
  Ask(R"({"stream": true})", [](std::string_view) { return false; });
  HttpClient client("127.0.0.1", server_->port(), {});
  HttpClientRequest metrics;
  metrics.target = "/metrics";
  const std::string sample = "prompt_tokens_total{engine=\"" + engine.url() + "\"} 12";
  std::string text;
  const auto is_counted = [&] {
    const StatusOr<HttpResponse> response = client.Send(metrics);
    if (response.ok()) text = response->body;
    return text.find(sample) != std::string::npos;
  };
  EXPECT_TRUE(Eventually(is_counted)) << text;
}

TEST_F(RouteDoorTest, IfNoEngineTakesARequestItsClientHearsWhy) {
  const HttpHandler busy = [](const Exchange& x) {
    x->Reply(429, "application/json", "busy", {{"Retry-After", "7"}});
  };
  EngineForTest a(busy), b(busy);
  Open({&a, &b});
  const HttpResponse response = Ask();
  EXPECT_EQ(response.status, 429);
  EXPECT_EQ(response.body, "busy");
  EXPECT_EQ(*response.headers.Find("Retry-After"), "7");
  EXPECT_EQ(a.requests + b.requests, 2);
}

TEST_F(RouteDoorTest, ASlowReaderGetsEverything) {
  const std::string piece(1 << 20, 'x');
  EngineForTest engine([&piece](const Exchange& x) {
    x->StartStream(200, "application/octet-stream");
    std::string all;
    for (int i = 0; i < 24; ++i) all += piece;
    x->Write(std::move(all));
    x->Finish();
  });
  Open({&engine});
  size_t bytes = 0;
  const HttpResponse response = Ask("{}", [&](std::string_view part) {
    if (bytes == 0) std::this_thread::sleep_for(std::chrono::milliseconds(200));
    bytes += part.size();
    return true;
  });
  EXPECT_EQ(response.status, 200);
  EXPECT_EQ(bytes, 24 * piece.size());
}

TEST_F(RouteDoorTest, RequestsThatWouldWaitTooLongAreRefused) {
  EngineForTest engine([](const Exchange& x) {
    x->StartStream(200, kEvents, {{"X-Kvasir-Pending-Ms", "60000"}});
    x->Write("data: good\n\n");
    x->Finish();
  });
  RouteDoor::Options options;
  options.first_token_limit_us = 20'000'000;
  Open({&engine}, std::move(options));
  EXPECT_EQ(Ask().status, 200);  // Nothing was known.
  const HttpResponse refused = Ask();
  ASSERT_EQ(refused.status, 429);
  EXPECT_THAT(*refused.headers.Find("Retry-After"), ::testing::AnyOf("40", "41"));
  EXPECT_EQ(engine.requests, 1);
}

TEST_F(RouteDoorTest, ModelsOfAllEnginesAreListedAndFound) {
  EngineForTest small(AnswerWell, "small"), large(AnswerWell, "large");
  Open({&small, &large});
  HttpClient client("127.0.0.1", server_->port(), {});
  HttpClientRequest models;
  models.target = "/v1/models";
  std::string body;
  const auto lists_both = [&] {
    const StatusOr<HttpResponse> response = client.Send(models);
    EXPECT_TRUE(response.ok());
    if (response.ok()) body = response->body;
    return body.find("small") != std::string::npos && body.find("large") != std::string::npos;
  };
  ASSERT_TRUE(Eventually(lists_both)) << body;
  EXPECT_EQ(body, R"({"object":"list","data":[{"id":"small"},{"id":"large"}]})");
  for (int i = 0; i < 4; ++i) EXPECT_EQ(Ask(R"({"model": "large", "prompt": "a"})").status, 200);
  EXPECT_EQ(small.requests, 0);
  EXPECT_EQ(large.requests, 4);
}

TEST_F(RouteDoorTest, ARouterThatIsItsOwnEngineNoticesIt) {
  Open({});
  door_->SetEngines({*ParseEngineAddress("http://" + server_->address())});
  HttpResponse response;
  const auto has_list = [&] {
    response = Ask();
    return response.status != 503;
  };
  ASSERT_TRUE(Eventually(has_list));
  EXPECT_EQ(response.status, 508);
  EXPECT_THAT(response.body, HasSubstr("has itself in its list"));
  EXPECT_LT(server_->counters().connections_accepted, 50u);
}

TEST(RouteEngine, IsAnAddressAndPerhapsAKey) {
  const struct {
    const char* text;
    const char* url;
    const char* key;
  } good[] = {
      {"http://a:1", "http://a:1", ""},
      {"http://a:1/v1/", "http://a:1", ""},
      {"a:1", "http://a:1", ""},
      {"https://a/b/v1 KEY#1 ", "https://a/b", "KEY#1"},
      {"http://a:1\t KEY \t", "http://a:1", "KEY"},
  };
  for (const auto& each : good) {
    const StatusOr<EngineAddress> engine = ParseEngineAddress(each.text);
    ASSERT_TRUE(engine.ok()) << engine.status();
    EXPECT_EQ(engine->url.text, each.url);
    EXPECT_EQ(engine->key, each.key);
  }
}

TEST(RouteEngine, ErrorsDoNotShowTheKey) {
  for (const auto& [text, says] :
       {std::pair("SECRET http://a:1", "address must come first"),
        std::pair("http://a:1 SECRET TWO", "no spaces"),
        std::pair("http://a:1,SECRET", "a blank before the key"),
        std::pair("\"http://a:1\" SECRET", "without quotes"),
        std::pair("http://a:1 SECRET\xc3\xb6", "visible ASCII"),
        std::pair("http://a:x\tSECRET", "http://a:x"), std::pair("SECRET\x01", "visible ASCII"),
        std::pair("http://a:1/v1?b=c SECRET", "must not contain ?")}) {
    const Status status = ParseEngineAddress(text).status();
    EXPECT_THAT(std::string(MessageOf(status)), HasSubstr(says));
    EXPECT_THAT(std::string(MessageOf(status)), ::testing::Not(HasSubstr("SECRET")));
  }
}

}  // namespace
}  // namespace kvasir
