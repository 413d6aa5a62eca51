// The budget and the turns of large bodies, as the clients of one server meet them.
#include "http/memory_budget.h"

#include <fmt/format.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <future>
#include <memory>
#include <string>
#include <vector>

#include "base/eventually_for_test.h"
#include "http/connection_for_test.h"
#include "http/raw_client_for_test.h"

namespace kvasir {
namespace {

using ::testing::AllOf;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::StartsWith;

constexpr size_t kMiB = 1 << 20;

class HttpBudgetTest : public ::testing::Test {
 protected:
  using Client = std::shared_ptr<ConnectionForTest>;

  void SetUp() override {
    HttpServer::Options options;
    options.max_body_bytes = 2 * kMiB;
    options.memory_bytes = 16 * kMiB;
    const HttpHandler take = [this](const std::shared_ptr<HttpExchange>& exchange) {
      handled.push_back(exchange->request().query);
      exchange->Reply(200, "text/plain", "");
    };
    const HttpHandler give = [](const std::shared_ptr<HttpExchange>& exchange) {
      exchange->Reply(200, "text/plain", std::string(std::stoul(exchange->request().query), 'x'));
    };
    const HttpHandler wait = [this](std::shared_ptr<HttpExchange> x) { pending = std::move(x); };
    service = ConnectionForTest::Service(
        options, {{"POST", "/take", take}, {"GET", "/give", give}, {"GET", "/wait", wait}});
  }

  void TearDown() override {
    pending.reset();
    for (const Client& client : clients) {
      client->Stop();
      client->Settle();
    }
    clients.clear();
    EXPECT_EQ(service->memory.used_bytes(), 0u);
  }

  Client Connect(bool reading = true) {
    clients.push_back(std::make_shared<ConnectionForTest>(service));
    clients.back()->Open();
    clients.back()->reading = reading;
    return clients.back();
  }

  // Sends a request with a body of `size` bytes except its last `missing`, and runs nothing that
  // was posted.
  static void Upload(const Client& client, size_t size, size_t missing = 0, int name = 0) {
    client->OnBytes(
        fmt::format("POST /take?{} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", name, size));
    const std::string piece(16 << 10, 'x');
    for (size_t left = size - missing; left > 0; left -= std::min(left, piece.size())) {
      client->OnBytes(std::string_view(piece).substr(0, left));
    }
  }

  // The reply to a whole upload by a client that connects `later` than the others did.
  std::string UploadLater(size_t size, TimeUs later) {
    for (const Client& client : clients) client->Pass(later);
    const Client client = Connect();
    client->Pass(later);
    Upload(client, size);
    for (const Client& each : clients) each->Settle();
    return client->TakeSent();
  }

  static std::string Download(const Client& client, size_t size) {
    client->Receive(fmt::format("GET /give?{} HTTP/1.1\r\nHost: h\r\n\r\n", size));
    return client->TakeSent();
  }

  size_t CountClosed() const {
    return static_cast<size_t>(std::count_if(clients.begin(), clients.end(), [](const Client& c) {
      return c->closed() || c->wants_shutdown();
    }));
  }

  std::shared_ptr<HttpService> service;
  std::vector<Client> clients;
  std::vector<std::string> handled;
  std::shared_ptr<HttpExchange> pending;
};

TEST_F(HttpBudgetTest, AnAnnouncedLengthCostsNothing) {
  for (int i = 0; i < 100; ++i) Upload(Connect(), 2 * kMiB, 2 * kMiB - 100);
  EXPECT_EQ(service->memory.used_bytes(), 0u);
  EXPECT_THAT(UploadLater(2 * kMiB, 0), StartsWith("HTTP/1.1 200"));
}

TEST_F(HttpBudgetTest, BodiesShareOneBudgetAndLeaveRoomForSmallerOnes) {
  for (int i = 0; i < 20; ++i) Upload(Connect(), 2 * kMiB, 1);
  EXPECT_THAT(UploadLater(2 * kMiB, 0), AllOf(StartsWith("HTTP/1.1 429"), HasSubstr("16 MiB"),
                                              HasSubstr("\r\nRetry-After: 1\r\n")));
  EXPECT_EQ(CountClosed(), 14u);
  EXPECT_EQ(service->memory_refusals, 14u);
  EXPECT_EQ(service->memory.used_bytes(), 14 * kMiB);
  EXPECT_THAT(UploadLater(kMiB, 0), StartsWith("HTTP/1.1 200"));
}

TEST_F(HttpBudgetTest, ACompressedBodyWaitsForItsTurnWithoutItsDecodedSize) {
  // A frame of zstd with a window of 128 KiB, whose 16 blocks each repeat 'x' that often.
  std::string frame("\x28\xb5\x2f\xfd\x00\x38", 6);
  for (int left = 15; left >= 0; --left) frame += {left == 0 ? '\x03' : '\x02', '\0', '\x10', 'x'};
  for (int i = 0; i < 20; ++i) {
    Connect()->OnBytes(fmt::format(
        "POST /take HTTP/1.1\r\nHost: h\r\nContent-Encoding: zstd\r\nContent-Length: {}\r\n\r\n{}",
        frame.size(), frame));
  }
  EXPECT_TRUE(handled.empty());
  EXPECT_EQ(service->memory.used_bytes(), 0u);
  for (const Client& client : clients) {
    client->Settle();
    EXPECT_THAT(client->TakeSent(), StartsWith("HTTP/1.1 200"));
  }
}

TEST_F(HttpBudgetTest, ASenderThatLagsGivesWayOnlyWhenItsMemoryIsNeeded) {
  for (int i = 0; i < 7; ++i) Upload(Connect(), 2 * kMiB, 1);
  EXPECT_THAT(UploadLater(2 * kMiB, 2 * HttpConnection::kLagUs), StartsWith("HTTP/1.1 200"));
  EXPECT_EQ(CountClosed(), 1u);
  EXPECT_THAT(clients[0]->TakeSent(), StartsWith("HTTP/1.1 429"));
  clients[1]->Receive("x");
  EXPECT_THAT(clients[1]->TakeSent(), StartsWith("HTTP/1.1 200"));
}

TEST_F(HttpBudgetTest, RepliesThatAreNotReadShareTheBudgetAndGiveWay) {
  for (int i = 0; i < 7; ++i) Download(Connect(/*reading=*/false), 2 * kMiB);
  const Client late = Connect();
  EXPECT_THAT(Download(late, 2 * kMiB), StartsWith("HTTP/1.1 429"));
  EXPECT_THAT(Download(late, 100), StartsWith("HTTP/1.1 200"));
  for (const Client& client : clients) client->Pass(2 * HttpConnection::kLagUs);
  EXPECT_GT(Download(late, 2 * kMiB).size(), 2 * kMiB);
  clients[0]->Settle();
  EXPECT_TRUE(clients[0]->closed());
  EXPECT_EQ(service->too_slow, 1u);
}

TEST_F(HttpBudgetTest, NoRequestGetsMoreThanHalf) {
  const Client client = Connect();
  EXPECT_THAT(Download(client, 9 * kMiB), AllOf(StartsWith("HTTP/1.1 400"), HasSubstr("is 8 MiB")));
  EXPECT_THAT(Download(client, 8 * kMiB), StartsWith("HTTP/1.1 200"));
  client->Receive("GET /wait HTTP/1.1\r\nHost: h\r\n\r\n");
  EXPECT_FALSE(pending->Hold(6 * kMiB).has_value());
  EXPECT_EQ(pending->Hold(9 * kMiB).value().status, 400);
  EXPECT_EQ(service->memory.used_bytes(), 6 * kMiB);
  pending->Reply(200, "text/plain", std::string(9 * kMiB, 'x'));
  EXPECT_EQ(pending->status(), 400);
  EXPECT_EQ(service->memory.used_bytes(), 0u);
}

TEST_F(HttpBudgetTest, TinyHeaderFieldsAreChargedWithTheirMemory) {
  std::string head = "GET /wait HTTP/1.1\r\nHost: h\r\n";
  for (int i = 0; i < 7000; ++i) head += "a:\r\n";
  Connect()->Receive(head + "\r\n");
  EXPECT_GE(service->memory.used_bytes(), sizeof(std::string) * 2 * 7000);
}

TEST_F(HttpBudgetTest, LargeBodiesTakeTurnsAndThoseOfClientsThatLeftAreDropped) {
  for (int i = 0; i < 3; ++i) Upload(Connect(), 2 * kMiB, 0, i);
  Upload(Connect(), kMiB, 0, 3);
  for (const int i : {3, 2, 1}) clients[i]->Settle();
  EXPECT_THAT(handled, ElementsAre("3")) << "the first of the largest has the turn";
  clients[1]->OnReadEnd();
  for (const Client& client : clients) client->Settle();
  EXPECT_THAT(handled, ElementsAre("3", "0", "2"));
  EXPECT_EQ(service->hang_ups, 1u);
}

TEST_F(HttpBudgetTest, ARefusedClientMayFinishSending) {
  const Client client = Connect();
  client->Receive("POST /take HTTP/1.1\r\nHost: h\r\nContent-Length: 99999999\r\n\r\n");
  EXPECT_THAT(client->TakeSent(), StartsWith("HTTP/1.1 413"));
  int seconds = 0;
  for (; !client->closed(); ++seconds) {
    client->Receive(std::string(HttpConnection::kLagBytes, 'x'));
    client->Pass(1'000'000);
  }
  EXPECT_EQ(seconds, 60);
}

TEST_F(HttpBudgetTest, AHandlerThatComputesLearnsThatItsClientHasLeft) {
  std::promise<void> begun, noticed;
  const HttpHandler compute = [&](const std::shared_ptr<HttpExchange>& exchange) {
    EXPECT_FALSE(exchange->Abandoned());
    begun.set_value();
    EXPECT_TRUE(Eventually([&] { return exchange->Abandoned(); }));
    EXPECT_EQ(exchange->disconnect(), HttpDisconnect::kHungUp);
    noticed.set_value();
  };
  const std::unique_ptr<HttpServer> server =
      HttpServer::Create({}, {{"GET", "/hello", compute}}).value();
  server->Start();
  RawClientForTest client(server->port());
  client.Send(kGet);
  begun.get_future().wait();
  client.Close();
  noticed.get_future().wait();
  EXPECT_EQ(server->counters().hang_ups, 1u);
}

}  // namespace
}  // namespace kvasir
