#include "http/origin.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <string>
#include <utility>

#include "http/connection_for_test.h"
#include "http/raw_client_for_test.h"

namespace kvasir {
namespace {

using ::testing::EndsWith;
using ::testing::HasSubstr;
using ::testing::StartsWith;

OriginPolicy PolicyOf(std::string_view origins, bool guarded) {
  OriginPolicy policy = origins.empty() ? OriginPolicy() : OriginPolicy::Create(origins).value();
  if (guarded) policy.GuardHost({"box.example"}, /*is_on_loopback=*/true);
  return policy;
}

bool Serves(const OriginPolicy& policy, const char* origin, const char* host,
            HttpHeaders more = {}) {
  more.Add("Origin", origin);
  more.Add("Host", host);
  return !policy.Check(more).has_value();
}

TEST(OriginPolicy, PagesThatAreNotListedAreRefusedWithAdvice) {
  for (const bool guarded : {false, true}) {
    const OriginPolicy policy = PolicyOf(kLocalhostOrigins, guarded);
    for (const char* origin :
         {"https://other.example", "http://other.example:8080", "null", "", "file://",
          "http://localhost.other.example", "http://127.0.0.1.other.example:8080",
          "http://localhost:8080@other.example", "http://localhost:8080/x",
          "https://localhost:1"}) {
      EXPECT_FALSE(Serves(policy, origin, "localhost:8080")) << origin;
    }
    EXPECT_TRUE(Serves(policy, "http://localhost:3000", "127.0.0.1:8080"));
    EXPECT_TRUE(Serves(policy, "http://[::1]:3000", "127.0.0.1:8080"));
    EXPECT_FALSE(Serves(policy, "null", "localhost", {{"Origin", "http://localhost"}}));
    EXPECT_FALSE(policy.Check({{"Host", "localhost"}}).has_value()) << "a program";
  }
  const HttpError error = OriginPolicy().Check({{"origin", "https://a.example"}}).value();
  EXPECT_EQ(error.status, 403);
  EXPECT_THAT(error.message, HasSubstr("--cors-origin https://a.example"));
}

TEST(OriginPolicy, TheServersOwnPageNeedsNoEntry) {
  const OriginPolicy policy = PolicyOf("", /*guarded=*/true);
  for (const char* host :
       {"localhost:8080", "127.0.0.1:8080", "127.0.0.2", "[::1]:8080", "box:80", "chat.localhost",
        "Box.Example", "host.docker.internal:8080", "localhost.", "mac.local", "llm.home.arpa",
        "kvasir.default.svc", "10.0.0.7:8080", "[fd00::2]:8080"}) {
    EXPECT_TRUE(Serves(policy, ("http://" + std::string(host)).c_str(), host)) << host;
    EXPECT_FALSE(policy.Check({{"Host", host}}).has_value()) << host;
  }
  EXPECT_FALSE(Serves(policy, "http://localhost:3000", "localhost:8080"));
  EXPECT_FALSE(Serves(policy, "http://localhost:3000", "localhost"));
}

TEST(OriginPolicy, ANameThatPointsToLoopbackIsNotTheServersOwn) {
  const OriginPolicy guarded = PolicyOf(kLocalhostOrigins, true);
  for (const char* host :
       {"other.example:8080", "127.0.0.1.other.example", "localhost.other.example",
        "a.notlocalhost", "internal.example", "other.example."}) {
    const std::string origin = "http://" + std::string(host);
    EXPECT_TRUE(guarded.Check({{"Host", host}, {"X-Forwarded-Host", "localhost"}}).has_value())
        << host;
    EXPECT_FALSE(Serves(guarded, origin.c_str(), host,
                        {{"X-Forwarded-Host", host}, {"Sec-Fetch-Site", "same-origin"}}))
        << host;
    EXPECT_TRUE(Serves(PolicyOf("", /*guarded=*/false), origin.c_str(), host)) << host;
    const OriginPolicy listed = PolicyOf("https://a.example, " + origin + "/", true);
    EXPECT_TRUE(Serves(listed, origin.c_str(), host)) << host;
    EXPECT_FALSE(listed.Check({{"Host", host}}).has_value()) << host;
  }
  EXPECT_FALSE(PolicyOf("https://*.a.example", true).Check({{"Host", "b.a.example"}}).has_value());
}

TEST(OriginPolicy, BeyondLoopbackAForeignNameServesProgramsButIsNoOwnPage) {
  OriginPolicy policy;
  policy.GuardHost({"box.example"}, /*is_on_loopback=*/false);
  EXPECT_FALSE(policy.Check({{"Host", "other.example"}}).has_value());
  EXPECT_FALSE(
      Serves(policy, "http://other.example", "other.example", {{"Sec-Fetch-Site", "same-origin"}}));
  EXPECT_TRUE(Serves(policy, "http://box.example", "box.example"));
  EXPECT_TRUE(Serves(policy, "http://10.0.0.7:8080", "10.0.0.7:8080"));
}

TEST(OriginPolicy, PagesBehindAProxyWithTlsAreOwnPages) {
  const OriginPolicy policy = PolicyOf("", /*guarded=*/false);
  const char* page = "https://chat.example";
  EXPECT_TRUE(Serves(policy, page, "chat.example"));
  EXPECT_TRUE(Serves(policy, page, "Chat.Example:443"));
  EXPECT_TRUE(Serves(policy, "https://chat.example:8443", "chat.example"));
  EXPECT_TRUE(Serves(policy, page, "127.0.0.1:8080", {{"X-Forwarded-Host", "chat.example, b"}}));
  EXPECT_TRUE(Serves(policy, page, "127.0.0.1:8080", {{"Sec-Fetch-Site", "same-origin"}}));
  EXPECT_FALSE(Serves(policy, page, "127.0.0.1:8080", {{"Sec-Fetch-Site", "cross-site"}}));
  EXPECT_FALSE(Serves(policy, page, "127.0.0.1:8080", {{"X-Forwarded-Host", "b.example"}}));
  EXPECT_FALSE(Serves(policy, page, "chat.example:8080"));
}

TEST(OriginPolicy, OfSeveralOriginsTheReplyNamesTheOneThatAsked) {
  const OriginPolicy policy = PolicyOf("https://a.example,app://b", false);
  EXPECT_EQ(*policy.ReplyFields({{"Origin", "app://b"}}).Find("Access-Control-Allow-Origin"),
            "app://b");
  EXPECT_EQ(policy.ReplyFields({{"Origin", "app://c"}}).Count("Access-Control-Allow-Origin"), 0u);
  EXPECT_FALSE(OriginPolicy::Create("https://a.example,").ok());
}

TEST(OriginPolicy, ARefusedRequestReachesNoHandlerAndAPreflightNeither) {
  int handled = 0;
  const HttpHandler count = [&handled](const std::shared_ptr<HttpExchange>& exchange) {
    ++handled;
    exchange->Reply(200, "text/plain", "");
  };
  HttpServer::Options options;
  options.cors_origin = "https://a.example";
  const auto connection = std::make_shared<ConnectionForTest>(
      ConnectionForTest::Service(options, {{"POST", "/{id}", count}, {"OPTIONS", "/{id}", count}}));
  connection->Open();
  const auto answer = [&connection](const std::string& method, const std::string& origin) {
    connection->Receive(method + " /x HTTP/1.1\r\nHost: h\r\nOrigin: " + origin +
                        "\r\nAccess-Control-Request-Method: POST\r\n\r\n");
    return connection->TakeSent();
  };
  EXPECT_THAT(answer("POST", "https://b.example"), StartsWith("HTTP/1.1 403"));
  EXPECT_THAT(answer("OPTIONS", "https://b.example"), StartsWith("HTTP/1.1 403"));
  EXPECT_THAT(answer("OPTIONS", "https://a.example"), HasSubstr("Allow-Methods: POST\r\n"));
  EXPECT_EQ(handled, 0);
  EXPECT_THAT(answer("POST", "https://a.example"), StartsWith("HTTP/1.1 200"));
}

TEST(OriginPolicy, OnlyAServerOnLoopbackWithoutKeysDistrustsAHost) {
  const auto verdict = [](const char* host, bool has_keys) {
    HttpServer::Options options;
    options.host = host;
    options.has_keys = has_keys;
    options.threads = 1;
    const HttpHandler tell = [](const std::shared_ptr<HttpExchange>& exchange) {
      exchange->Reply(200, "text/plain", "own");
    };
    const std::unique_ptr<HttpServer> server =
        HttpServer::Create(std::move(options), {{"GET", "/hello", tell}}).value();
    server->Start();
    RawClientForTest client(server->port());
    client.Send("GET /hello HTTP/1.1\r\nHost: other.example\r\n\r\n");
    return client.ReadReply();
  };
  EXPECT_THAT(verdict("127.0.0.1", false), StartsWith("HTTP/1.1 403"));
  EXPECT_THAT(verdict("127.0.0.1", true), EndsWith("own"));
  EXPECT_THAT(verdict("0.0.0.0", false), EndsWith("own"));
}

}  // namespace
}  // namespace kvasir
