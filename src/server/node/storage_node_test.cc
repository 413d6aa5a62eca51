#include "server/node/storage_node.h"

#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <functional>
#include <string>
#include <string_view>

#include "http/client.h"

namespace kvasir {
namespace {

class StorageNodeTest : public ::testing::Test {
 protected:
  static constexpr uint16_t kRedisPort = 19'002;
  static constexpr uint16_t kMetricsPort = 19'003;

  void SetUp() override {
    ASSERT_NE(::mkdtemp(folder.data()), nullptr);
    ::setenv("XDG_STATE_HOME", (folder + "/state").c_str(), /*replace=*/1);
    config.listen = host + ":19001";
    config.memory = "16M";
    config.disk = folder + ",64M";
    config.redis_port = kRedisPort;
    config.metrics_port.port = kMetricsPort;
  }
  void TearDown() override { std::filesystem::remove_all(folder); }

  // Runs the node until `client` has returned.
  Status RunNode(const std::function<void()>& client) const {
    FileWatch files;
    return RunStorageNode(config, files, [&] {
      client();
      return true;
    });
  }

  std::string StartError() const {
    return std::string(MessageOf(RunNode([] { ADD_FAILURE() << "it has started"; })));
  }

  std::string Page(const std::string& path) const {
    HttpClient client(host, kMetricsPort, {});
    return client.Send({"GET", path, {}, ""}).value_or(HttpResponse()).body;
  }

  // Sends a Redis command, and returns the first `reply_bytes` of the reply.
  std::string Redis(std::string_view command, size_t reply_bytes) const {
    sockaddr_in address = {};
    address.sin_family = AF_INET;
    address.sin_port = htons(kRedisPort);
    EXPECT_EQ(::inet_pton(AF_INET, host.c_str(), &address.sin_addr), 1);
    const int link = ::socket(AF_INET, SOCK_STREAM, 0);
    EXPECT_EQ(::connect(link, reinterpret_cast<const sockaddr*>(&address), sizeof(address)), 0);
    EXPECT_EQ(::send(link, command.data(), command.size(), MSG_NOSIGNAL), std::ssize(command));
    std::string reply(reply_bytes, '\0');
    EXPECT_GT(::recv(link, reply.data(), reply.size(), MSG_WAITALL), 0);
    ::close(link);
    return reply;
  }

  // Each process has a loopback address of its own, so the fixed ports are free.
  const std::string host =
      fmt::format("127.{}.{}.{}", 64 + (::getpid() >> 16), ::getpid() >> 8 & 255, ::getpid() & 255);
  std::string folder = ::testing::TempDir() + "kvasir-node-XXXXXX";
  NodeConfig config;
};

TEST_F(StorageNodeTest, AValueOutlastsARestart) {
  const auto set = [&] {
    EXPECT_EQ(Redis("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", 5), "+OK\r\n");
  };
  const auto get = [&] { EXPECT_EQ(Redis("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", 5), "$1\r\nv"); };
  ASSERT_EQ(RunNode(set), OkStatus());
  EXPECT_EQ(RunNode(get), OkStatus());
}

TEST_F(StorageNodeTest, ItsPortForMetricsTellsOfTheDisk) {
  const auto client = [&] {
    EXPECT_EQ(Page("/health"), R"({"status":"ok","disk":"ok"})");
    EXPECT_THAT(Page("/metrics"), ::testing::HasSubstr("\nkvasir_node_disk_up 1\n"));
  };
  EXPECT_EQ(RunNode(client), OkStatus());
}

TEST_F(StorageNodeTest, AnErrorNamesTheOptionThatIsWrong) {
  using ::testing::StartsWith;
  config.metrics_port.port = kRedisPort;
  EXPECT_THAT(StartError(), StartsWith("--metrics-port"));
  config.memory = "1M";
  EXPECT_THAT(StartError(), StartsWith("--memory 1M"));
  config.listen = "host:port";
  EXPECT_THAT(StartError(), StartsWith("--listen host:port"));
}

}  // namespace
}  // namespace kvasir
