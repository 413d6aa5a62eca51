// EtcdForTest: a real etcd on free ports of this machine.
#ifndef KVASIR_CLUSTER_ETCD_FOR_TEST_H_
#define KVASIR_CLUSTER_ETCD_FOR_TEST_H_

#include <arpa/inet.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include <chrono>
#include <cstdio>
#include <filesystem>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "io/descriptor.h"

namespace kvasir {

constexpr const char* kEtcdServerPath = "/usr/bin/etcd";

// Waits until `done` is true; a bound against hanging, not a measurement.
template <typename Condition>
bool AwaitCluster(Condition done) {
  for (int i = 0; i < 3000 && !done(); ++i) {
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return done();
}

// What a command prints.
inline std::string ClusterShell(const std::string& command) {
  std::string output;
  FILE* pipe = popen(("{ " + command + "\n} 2>&1").c_str(), "r");
  char buffer[4096];
  while (const size_t size = fread(buffer, 1, sizeof(buffer), pipe)) output.append(buffer, size);
  pclose(pipe);
  return output;
}

// Starts a program that is killed when the test ends.
inline pid_t StartForTest(std::vector<std::string> words) {
  std::vector<char*> arguments;
  for (std::string& word : words) arguments.push_back(word.data());
  arguments.push_back(nullptr);
  const pid_t process = fork();
  if (process != 0) return process;
  prctl(PR_SET_PDEATHSIG, SIGKILL);
  execvp(arguments[0], arguments.data());
  _exit(1);
}

inline void KillForTest(pid_t* process) {
  if (*process <= 0) return;
  kill(*process, SIGKILL);
  waitpid(*process, nullptr, 0);
  *process = 0;
}

class EtcdForTest {
 public:
  // `tls` are options of etcd for its clients; they need https.
  explicit EtcdForTest(std::vector<std::string> tls = {}) : tls_(std::move(tls)) {
    char folder[] = "/tmp/kvasir_etcd_XXXXXX";
    folder_ = mkdtemp(folder);
    Start();
  }
  ~EtcdForTest() {
    Kill();
    std::filesystem::remove_all(folder_);
  }

  void Start() {
    const std::string client =
        fmt::format("{}://127.0.0.1:{}", tls_.empty() ? "http" : "https", port_);
    const std::string peer = fmt::format("http://127.0.0.1:{}", peer_port_);
    std::vector<std::string> words = {"etcd",
                                      "--data-dir=" + folder_ + "/data",
                                      "--listen-client-urls=" + client,
                                      "--advertise-client-urls=" + client,
                                      "--listen-peer-urls=" + peer,
                                      "--initial-advertise-peer-urls=" + peer,
                                      "--initial-cluster=default=" + peer,
                                      "--heartbeat-interval=20",
                                      "--election-timeout=200",
                                      "--logger=zap",
                                      "--log-outputs=" + folder_ + "/log"};
    words.insert(words.end(), tls_.begin(), tls_.end());
    process_ = StartForTest(std::move(words));
    const bool listens = AwaitCluster([&] {
      const Descriptor probe(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
      const sockaddr_in to = Loopback(port_);
      return connect(probe.get(), reinterpret_cast<const sockaddr*>(&to), sizeof(to)) == 0;
    });
    EXPECT_TRUE(listens) << ClusterShell("tail " + folder_ + "/log");
  }

  void Kill() { KillForTest(&process_); }
  // It forgets everything.
  void Clear() { std::filesystem::remove_all(folder_ + "/data"); }

  std::string Ctl(const std::string& command) const {
    return ClusterShell(
        fmt::format("ETCDCTL_API=3 etcdctl --endpoints=127.0.0.1:{} {}", port_, command));
  }

  std::string server() const { return fmt::format("127.0.0.1:{}", port_); }
  std::string url() const { return "etcd://" + server(); }
  const std::string& folder() const { return folder_; }

  static int FreePort() {
    const Descriptor probe(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    sockaddr_in address = Loopback(0);
    socklen_t size = sizeof(address);
    EXPECT_EQ(bind(probe.get(), reinterpret_cast<const sockaddr*>(&address), size), 0);
    getsockname(probe.get(), reinterpret_cast<sockaddr*>(&address), &size);
    return ntohs(address.sin_port);
  }

 private:
  static sockaddr_in Loopback(int port) {
    sockaddr_in address = {};
    address.sin_family = AF_INET;
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    address.sin_port = htons(static_cast<uint16_t>(port));
    return address;
  }

  const std::vector<std::string> tls_;
  const int port_ = FreePort();
  const int peer_port_ = FreePort();
  std::string folder_;
  pid_t process_ = 0;
};

// Tests that need etcd. Only the full test run insists on it.
class EtcdTest : public ::testing::Test {
 protected:
  void SetUp() override {
    if (std::filesystem::exists(kEtcdServerPath)) return;
    if (std::getenv("KVASIR_REQUIRE_MODELS") != nullptr) FAIL() << kEtcdServerPath << " is missing";
    GTEST_SKIP() << kEtcdServerPath << " is missing";
  }
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_ETCD_FOR_TEST_H_
