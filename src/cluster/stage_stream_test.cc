#include "cluster/stage_stream.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include <chrono>
#include <filesystem>
#include <string>
#include <vector>

namespace kvasir {
namespace {

using testing::AnyOf, testing::Each, testing::Ge, testing::SizeIs;

std::vector<int> OwnDescriptors() {
  std::vector<int> descriptors;
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd")) {
    descriptors.push_back(std::stoi(entry.path().filename()));
  }
  return descriptors;
}

// `name_of` is getsockname or getpeername. Returns 0 if that end has no port.
int PortOf(int descriptor, decltype(getsockname) name_of) {
  sockaddr_in6 address = {};  // IPv4 has its port in the same place.
  socklen_t size = sizeof(address);
  name_of(descriptor, reinterpret_cast<sockaddr*>(&address), &size);
  return address.sin6_family == AF_UNIX ? 0 : ntohs(address.sin6_port);
}

int OptionOf(int descriptor, int level, int option) {
  int value = -1;
  socklen_t size = sizeof(value);
  getsockopt(descriptor, level, option, &value, &size);
  return value;
}

// TCP repeats lost packets ever more rarely, so it may notice a network's return only after twice the outage.
TEST(StageStream, TcpOutlastsEveryOutageThatIsShorterThanTheSilence) {
  const auto wait_for_end = [](StageStream& stream, const std::string&) {
    StageFrame frame;
    stream.Read(&frame);
  };
  const auto listener = StageListener::Listen("127.0.0.1:0", {}, /*version=*/1, wait_for_end);
  ASSERT_TRUE(listener.ok());
  int port = 0;
  for (const int descriptor : OwnDescriptors()) {
    if (OptionOf(descriptor, SOL_SOCKET, SO_ACCEPTCONN) == 1) {
      port = PortOf(descriptor, getsockname);
    }
  }
  const auto stream = DialStage("127.0.0.1:" + std::to_string(port), {}, /*version=*/1);
  ASSERT_TRUE(stream.ok());

  std::vector<int> limits_ms;
  for (const int descriptor : OwnDescriptors()) {
    if (PortOf(descriptor, getsockname) == port || PortOf(descriptor, getpeername) == port) {
      limits_ms.push_back(OptionOf(descriptor, IPPROTO_TCP, TCP_USER_TIMEOUT));
    }
  }
  EXPECT_THAT(limits_ms, SizeIs(3));  // The listener, and both ends of the connection.
  // With 0, the system's limit of about a quarter of an hour holds.
  EXPECT_THAT(limits_ms, Each(AnyOf(0, Ge(std::chrono::milliseconds(2 * kStageSilence).count()))));
}

}  // namespace
}  // namespace kvasir
