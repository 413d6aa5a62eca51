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
#include <fstream>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "io/descriptor.h"

namespace kvasir {

// Waits until `done` is true; a bound against hanging, not a measurement.
template <typename Condition>
bool AwaitCluster(Condition done) {
  for (int i = 0; i < 3000; ++i) {
    if (done()) return true;
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  }
  return false;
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

// Keeps a free port from other programs. A server can listen on it with SO_REUSEADDR, as etcd does.
class ReservedPort {
 public:
  ReservedPort() {
    const int on = 1;
    setsockopt(socket_.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    address_.sin_family = AF_INET;
    address_.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    socklen_t size = sizeof(address_);
    EXPECT_EQ(bind(socket_.get(), reinterpret_cast<const sockaddr*>(&address_), size), 0);
    getsockname(socket_.get(), reinterpret_cast<sockaddr*>(&address_), &size);
  }
  std::string address() const { return fmt::format("127.0.0.1:{}", ntohs(address_.sin_port)); }

 private:
  const Descriptor socket_{socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
  sockaddr_in address_ = {};
};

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
    const std::string client = (tls_.empty() ? "http://" : "https://") + server();
    const std::string peer = "http://" + peer_port_.address();
    const std::string log = folder_ + "/log";
    std::vector<std::string> words = {"etcd",
                                      "--data-dir=" + folder_ + "/data",
                                      "--listen-client-urls=" + client,
                                      "--advertise-client-urls=" + client,
                                      "--listen-peer-urls=" + peer,
                                      "--initial-advertise-peer-urls=" + peer,
                                      "--initial-cluster=default=" + peer,
                                      "--heartbeat-interval=20",
                                      "--election-timeout=200",
                                      "--unsafe-no-fsync",  // A busy disk makes calls time out.
                                      "--bcrypt-cost=4",
                                      "--logger=zap",
                                      "--log-outputs=" + log};
    words.insert(words.end(), tls_.begin(), tls_.end());
    std::filesystem::remove(log);
    process_ = StartForTest(std::move(words));
    // etcd accepts connections before it has elected itself, and lets their calls wait.
    const bool serves = AwaitCluster([&] {
      std::string text;
      std::getline(std::ifstream(log), text, '\0');
      return text.find("serving client traffic") != std::string::npos;
    });
    EXPECT_TRUE(serves) << ClusterShell("tail " + log);
  }

  void Kill() { KillForTest(&process_); }
  // It forgets everything.
  void Clear() { std::filesystem::remove_all(folder_ + "/data"); }

  std::string Ctl(const std::string& command) const {
    return ClusterShell(fmt::format("ETCDCTL_API=3 etcdctl --endpoints={} {}", server(), command));
  }

  std::string server() const { return port_.address(); }
  std::string url() const { return "etcd://" + server(); }
  const std::string& folder() const { return folder_; }

 private:
  const std::vector<std::string> tls_;
  const ReservedPort port_;
  const ReservedPort peer_port_;
  std::string folder_;
  pid_t process_ = 0;
};

// Tests that need etcd. Only CI insists on it.
class EtcdTest : public ::testing::Test {
 protected:
  void SetUp() override {
    if (ClusterShell("command -v etcd").find("/etcd") != std::string::npos) return;
    if (std::getenv("KVASIR_TEST_REQUIRE_PROGRAMS") != nullptr) FAIL() << "etcd is not installed";
    GTEST_SKIP() << "etcd is not installed";
  }
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_ETCD_FOR_TEST_H_
