#include "store/redis/redis_store.h"

#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <optional>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "store/remote_store_for_test.h"

namespace kvasir {
namespace {

using std::chrono::milliseconds;
using ::testing::HasSubstr;

// A load with this time left surely reaches the server, even if the machine is busy.
constexpr TimeUs kLongEnoughToAsk = 400'000;

// The program of Redis or Valkey: a path, or a name in PATH.
std::string RedisProgram() {
  const char* const chosen = std::getenv("KVASIR_TEST_REDIS");
  return chosen == nullptr ? "redis-server" : chosen;
}

sockaddr_in LoopbackAddress(uint16_t port) {
  sockaddr_in address = {};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  address.sin_port = htons(port);
  return address;
}

// A listening socket, or -1 if the port is taken.
int ListenOn(uint16_t port) {
  const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  const int on = 1;
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
  const sockaddr_in address = LoopbackAddress(port);
  if (bind(fd, reinterpret_cast<const sockaddr*>(&address), sizeof(address)) == 0 &&
      listen(fd, 16) == 0) {
    return fd;
  }
  close(fd);
  return -1;
}

// A free port whose port + 10000 is free too: servers of a cluster use both. Both are below the
// ports that the system gives to clients, so that no connection takes one before the server starts.
uint16_t FreeRedisPort() {
  std::random_device random;
  while (true) {
    const auto port = static_cast<uint16_t>(12000 + random() % 8000);
    const Descriptor first(ListenOn(port));
    const Descriptor second(ListenOn(static_cast<uint16_t>(port + 10000)));
    if (first.get() >= 0 && second.get() >= 0) return port;
  }
}

// What a command prints, without the last line break.
std::string RunShell(const std::string& command) {
  std::string output;
  FILE* pipe = popen((command + " 2>&1").c_str(), "r");
  char buffer[4096];
  while (const size_t size = fread(buffer, 1, sizeof(buffer), pipe)) output.append(buffer, size);
  pclose(pipe);
  if (output.ends_with('\n')) output.pop_back();
  return output;
}

// A real server without persistence, in a folder of its own.
class RedisForTest {
 public:
  explicit RedisForTest(std::vector<std::string> options = {}) : options_(std::move(options)) {
    char folder[] = "/tmp/kvasir_redis_XXXXXX";
    folder_ = mkdtemp(folder);
    Start();
  }
  ~RedisForTest() {
    Kill();
    std::filesystem::remove_all(folder_);
  }

  void Start() {
    std::vector<std::string> words = {
        RedisProgram(), "--port", std::to_string(port_), "--bind",        "127.0.0.1", "--save", "",
        "--dir",        folder_,  "--logfile",           folder_ + "/log"};
    words.insert(words.end(), options_.begin(), options_.end());
    if (words.back() == "--sentinel") {  // It needs a file, to which it writes.
      std::ofstream(folder_ + "/conf").put('\n');
      words.insert(words.begin() + 1, folder_ + "/conf");
    }
    std::vector<char*> arguments;
    for (std::string& word : words) arguments.push_back(word.data());
    arguments.push_back(nullptr);
    process_ = fork();
    if (process_ == 0) {
      prctl(PR_SET_PDEATHSIG, SIGKILL);
      execvp(arguments[0], arguments.data());
      _exit(1);
    }
    for (int i = 0; i < 6000; ++i) {
      const Descriptor probe(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
      const sockaddr_in to = LoopbackAddress(port_);
      char reply = 0;  // The server answers only when its other ports are open too.
      if (connect(probe.get(), reinterpret_cast<const sockaddr*>(&to), sizeof(to)) == 0 &&
          send(probe.get(), "PING\r\n", 6, MSG_NOSIGNAL) == 6 &&
          recv(probe.get(), &reply, 1, 0) == 1) {
        return;
      }
      std::this_thread::sleep_for(milliseconds(10));
    }
    ADD_FAILURE() << "redis-server does not start; see " << folder_ << "/log";
  }

  void Kill() {
    if (process_ <= 0) return;
    kill(process_, SIGKILL);
    waitpid(process_, nullptr, 0);
    process_ = 0;
  }

  std::string Cli(const std::string& command) const {
    return RunShell("redis-cli -p " + std::to_string(port_) + " " + command);
  }

  uint16_t port() const { return port_; }
  std::string url() const { return "redis://127.0.0.1:" + std::to_string(port_); }
  const std::string& folder() const { return folder_; }

 private:
  const std::vector<std::string> options_;
  const uint16_t port_ = FreeRedisPort();
  std::string folder_;
  pid_t process_ = 0;
};

// Greets every client as Redis does, and answers its first GET with any bytes: at once, or when told
// to. If `hang_up` is set, it then closes the connection.
class FakeRedis {
 public:
  FakeRedis(std::string answer, bool hang_up, bool at_once = true)
      : answer_(std::move(answer)), hang_up_(hang_up), may_answer_(at_once) {
    thread_ = std::thread([this] { Run(); });
  }
  ~FakeRedis() {
    stop_ = true;
    thread_.join();
  }
  void AnswerNow() { may_answer_ = true; }
  bool answered() const { return answered_; }
  std::string url() const { return "redis://127.0.0.1:" + std::to_string(port_); }

 private:
  void Run() {
    while (!stop_) {
      pollfd waiting = {listener_.get(), POLLIN, 0};
      if (poll(&waiting, 1, 10) != 1) continue;
      const Descriptor client(accept4(listener_.get(), nullptr, nullptr, SOCK_CLOEXEC));
      if (!Await(client.get(), "PING")) continue;
      send(client.get(), ":0\r\n:0\r\n+PONG\r\n", 15, MSG_NOSIGNAL);
      if (!Await(client.get(), "GET")) continue;
      while (!may_answer_ && !stop_) std::this_thread::sleep_for(milliseconds(1));
      send(client.get(), answer_.data(), answer_.size(), MSG_NOSIGNAL);
      answered_ = true;
      if (!hang_up_) Await(client.get(), "never sent");
    }
  }

  // False if the client hangs up before.
  bool Await(int client, const std::string& word) const {
    std::string received;
    char buffer[4096];
    while (!stop_ && received.find(word) == std::string::npos) {
      pollfd waiting = {client, POLLIN, 0};
      if (poll(&waiting, 1, 10) != 1) continue;
      const ssize_t size = recv(client, buffer, sizeof(buffer), 0);
      if (size <= 0) return false;
      received.append(buffer, static_cast<size_t>(size));
    }
    return !stop_;
  }

  const std::string answer_;
  const bool hang_up_;
  const uint16_t port_ = FreeRedisPort();
  const Descriptor listener_{ListenOn(port_)};
  std::atomic<bool> may_answer_, answered_{false}, stop_{false};
  std::thread thread_;
};

// A port that leads to one server after another, as a service's address does. Connections stay with
// the server that they began with.
class MovingAddress {
 public:
  explicit MovingAddress(uint16_t target) : target_(target), thread_([this] { Run(); }) {}
  ~MovingAddress() {
    stop_ = true;
    thread_.join();
  }
  void MoveTo(uint16_t target) { target_ = target; }
  std::string url() const { return "redis://127.0.0.1:" + std::to_string(port_); }

 private:
  void Run() {
    std::vector<pollfd> ends = {{listener_.get(), POLLIN, 0}, {-1, 0, 0}};  // Then pairs.
    std::vector<char> bytes(1 << 16);
    while (!stop_) {
      if (poll(ends.data(), ends.size(), 10) <= 0) continue;
      for (size_t i = 2; i < ends.size(); ++i) {
        if (ends[i].fd < 0 || ends[i].revents == 0) continue;
        const ssize_t size = recv(ends[i].fd, bytes.data(), bytes.size(), 0);
        if (size > 0) {
          send(ends[i ^ 1].fd, bytes.data(), static_cast<size_t>(size), MSG_NOSIGNAL);
        } else {
          for (const size_t end : {i, i ^ 1}) close(std::exchange(ends[end].fd, -1));
        }
      }
      if (ends[0].revents == 0) continue;
      ends.push_back({accept4(listener_.get(), nullptr, nullptr, SOCK_CLOEXEC), POLLIN, 0});
      ends.push_back({socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), POLLIN, 0});
      const sockaddr_in to = LoopbackAddress(target_);
      EXPECT_EQ(connect(ends.back().fd, reinterpret_cast<const sockaddr*>(&to), sizeof(to)), 0);
    }
    for (size_t i = 2; i < ends.size(); ++i) close(ends[i].fd);
  }

  const uint16_t port_ = FreeRedisPort();
  const Descriptor listener_{ListenOn(port_)};
  std::atomic<uint16_t> target_;
  std::atomic<bool> stop_{false};
  std::thread thread_;
};

class RedisStoreTest : public RemoteStoreTest {
 protected:
  void SetUp() override {
    if (RunShell("command -v " + RedisProgram()).ends_with(RedisProgram())) return;
    if (std::getenv("KVASIR_TEST_REQUIRE_PROGRAMS") != nullptr)
      FAIL() << RedisProgram() << " is missing";
    GTEST_SKIP() << RedisProgram() << " is missing";
  }

  void Open(const std::string& url, const std::optional<BlockCodec::Key>& key = std::nullopt) {
    Prepare(key);
    auto store = RedisStore::Open({url, [this](const std::string& line) { Log(line); }}, *codec_);
    ASSERT_TRUE(store.ok()) << store.status();
    store_ = *std::move(store);
  }

  static std::string WhyNot(const std::string& url) {
    auto store =
        RedisStore::Open({url, [](const std::string&) {}}, BlockCodec(Layout(), std::nullopt));
    return store.ok() ? "" : std::string(MessageOf(store.status()));
  }

  std::string KeyInRedis(const RedisForTest& redis, uint32_t block, uint32_t group) const {
    const std::string name = ToHex(codec_->StoredName(NumberedName(block), group));
    return redis.Cli("--scan --pattern '*" + name + "'");
  }
};

TEST_F(RedisStoreTest, FindsAndLoadsWhatWasOffered) {
  const RedisForTest redis;
  for (const std::optional<BlockCodec::Key>& key :
       {std::optional<BlockCodec::Key>(), std::optional(BlockCodec::Key{1, 2, 3})}) {
    Open(redis.url(), key);
    EXPECT_TRUE(FindFront(20).empty()) << "other keys, other names";
    OfferAll(0, 18);
    EXPECT_EQ(FindFront(40), std::vector<uint8_t>(18, 3));
    EXPECT_EQ(LoadAll(0, 16).loaded, 32u);
    EXPECT_EQ(LoadAll(16, 20).loaded, 4u);
    const StoreNumbers numbers = store_->numbers();
    EXPECT_EQ(numbers.stored_blocks, 36u);
    EXPECT_EQ(numbers.loaded_blocks, 36u);
    EXPECT_EQ(numbers.loaded_bytes, numbers.written_bytes);
    EXPECT_EQ(numbers.missing_blocks, 4u);
    EXPECT_EQ(numbers.damaged_blocks, 0u);
  }
  EXPECT_THAT(redis.Cli("--scan"), ::testing::Not(HasSubstr(ToHex(NumberedName(0)).substr(0, 16))));
  store_->DropRoot(kRoot);
  EXPECT_TRUE(FindFront(20).empty());
  EXPECT_TRUE(Await([&] { return store_->UnconfirmedDrops(kRoot).empty(); }));
  EXPECT_EQ(redis.Cli("DBSIZE"), "0") << "the blocks from before the key go too";
  EXPECT_TRUE(log().empty());
}

TEST_F(RedisStoreTest, AClearFindsTheRootsThatAnotherServersClearHasNotFinished) {
  const RedisForTest redis;
  const BlockHash owner = NumberedName(2'000'000), other_owner = NumberedName(3'000'000);
  const auto owners = std::make_shared<RootOwners>();
  ASSERT_FALSE(owners->Add(kRoot, owner, /*tenant=*/0).has_value());
  ASSERT_FALSE(owners->Add(kRoot, other_owner, /*tenant=*/0).has_value());
  Prepare(std::nullopt);
  store_ = RedisStore::Open(
               {.url = redis.url(), .log = [](const std::string&) {}, .owners = owners}, *codec_)
               .value();
  OfferAll(0, 2);
  ASSERT_EQ(redis.Cli("ACL SETUSER default resetkeys '~*:owns-*'"), "OK");  // Only notes can go.
  store_->DropRoot(owner);
  ASSERT_TRUE(Await([&] { return !store_->problem().empty(); }));
  store_.reset();
  ASSERT_EQ(redis.Cli("ACL SETUSER default allkeys"), "OK");
  Open(redis.url());
  store_->DropRoot(other_owner);
  ASSERT_TRUE(Await([&] { return store_->UnconfirmedDrops(other_owner).empty(); }));
  EXPECT_EQ(redis.Cli("DBSIZE"), "0");
}

TEST_F(RedisStoreTest, TheRootsOfAnOwnerShareTheirScansAndOthersKeepTheirKeys) {
  constexpr uint32_t kRoots = 100;  // All their keys fit one page of SCAN.
  const RedisForTest redis;
  const BlockHash clients[] = {NumberedName(2'000'000), NumberedName(3'000'000)};
  const auto owners = std::make_shared<RootOwners>();
  Prepare(std::nullopt);
  store_ = RedisStore::Open(
               {.url = redis.url(), .log = [](const std::string&) {}, .owners = owners}, *codec_)
               .value();
  const auto root = [](uint32_t i) { return DigestOf(std::as_bytes(std::span(&i, 1))); };
  for (uint32_t i = 0; i < kRoots; ++i) {
    ASSERT_FALSE(owners->Add(root(i), clients[i % 2], /*tenant=*/0).has_value());
    store_->Offer({root(i), RunOf(i), NumberedName(i), i, 0, 0, *buffers_->Take()});
    ASSERT_TRUE(Await([&] { return store_->numbers().stored_blocks == i + 1; }));
  }
  store_->DropRoot(clients[0]);
  ASSERT_TRUE(Await([&] { return store_->UnconfirmedDrops(clients[0]).empty(); }));
  EXPECT_THAT(redis.Cli("INFO commandstats"), HasSubstr("cmdstat_scan:calls=2,"));
  EXPECT_EQ(redis.Cli("DBSIZE"), std::to_string(kRoots))
      << "a block and a note for every other root";
  const std::string keys = redis.Cli("--scan");
  for (uint32_t i = 0; i < kRoots; ++i) {
    const std::string name = ToHex(codec_->StoredRoot(root(i))).substr(0, 16);
    EXPECT_EQ(keys.find(name) != std::string::npos, i % 2 == 1) << i;
  }
}

TEST_F(RedisStoreTest, SendsWhatWasOfferedBeforeItEnds) {
  const RedisForTest redis;
  Open(redis.url());
  for (uint32_t block = 0; block < 32; ++block) {
    store_->Offer({kRoot, RunOf(block), NumberedName(block), block, 0, 0, *buffers_->Take()});
  }
  store_.reset();
  EXPECT_THAT(redis.Cli("DBSIZE"), HasSubstr("32"));
  EXPECT_EQ(buffers_->free_count(), buffers_->count());
}

TEST_F(RedisStoreTest, AValueThatOthersChangedIsAMissAndRemoved) {
  const RedisForTest redis;
  Open(redis.url());
  OfferAll(0, 4);
  uint64_t damaged = 0;
  for (const std::string_view change :
       {"SETRANGE KEY 100000 x", "SET KEY short", "APPEND KEY x", "GETDEL KEY", "SET KEY ''"}) {
    const std::string key = KeyInRedis(redis, 2, 0);
    std::string command(change);
    redis.Cli(command.replace(change.find("KEY"), 3, "'" + key + "'"));
    EXPECT_EQ(LoadAll(0, 4).loaded, 4u) << change;
    if (change != "GETDEL KEY") ++damaged;
    EXPECT_EQ(store_->numbers().damaged_blocks, damaged) << change;
    EXPECT_TRUE(Await([&] { return redis.Cli("EXISTS '" + key + "'") == "0"; })) << change;
    EXPECT_EQ(FindFront(4), (std::vector<uint8_t>{3, 3, 2, 3})) << change;
    OfferAll(2, 3);
  }
  const std::string key = KeyInRedis(redis, 0, 0);
  redis.Cli("DEL '" + key + "'");
  redis.Cli("LPUSH '" + key + "' a");
  EXPECT_EQ(LoadAll(0, 4).loaded, 0u);
  EXPECT_EQ(store_->numbers().damaged_blocks, damaged + 1);
}

TEST_F(RedisStoreTest, AFullServerIsReportedOnceWithTheRemedy) {
  const RedisForTest redis({"--maxmemory", "5mb", "--maxmemory-policy", "noeviction"});
  Open(redis.url());
  OfferAll(0, 48);
  EXPECT_GT(store_->numbers().stored_blocks, 0u);
  EXPECT_GT(store_->numbers().dropped_blocks, 0u);
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u) << "a full server still answers";
  EXPECT_THAT(store_->problem(), HasSubstr("maxmemory-policy to allkeys-lru"));
  redis.Cli("CONFIG SET maxmemory-policy allkeys-lru");
  OfferAll(48, 64);
  EXPECT_TRUE(Await([&] { return log().size() >= 2; }));
  ASSERT_EQ(log().size(), 2u) << ::testing::PrintToString(log());
  EXPECT_THAT(log()[0], HasSubstr("maxmemory-policy to allkeys-lru"));
  EXPECT_THAT(log()[1], HasSubstr("works again"));
  EXPECT_EQ(store_->problem(), "");
}

TEST_F(RedisStoreTest, AServerThatEvictsOnlyExpiringKeysGoesOnStoring) {
  const RedisForTest redis({"--maxmemory", "5mb", "--maxmemory-policy", "volatile-lru"});
  redis.Cli("ACL SETUSER kv on '>word' '~kvasir:*' +get +set +touch +expire");
  Open("redis://kv:word@127.0.0.1:" + std::to_string(redis.port()));
  OfferAll(0, 48);
  EXPECT_EQ(store_->numbers().dropped_blocks, 0u);
  EXPECT_LT(std::stoi(redis.Cli("DBSIZE")), 96);
  EXPECT_THAT(log(), ::testing::IsEmpty());
}

TEST_F(RedisStoreTest, UseRenewsTheExpiryAndAServerWithoutWritesStillFinds) {
  const RedisForTest redis;
  Open(redis.url());
  OfferAll(0, 1);
  const std::string old = KeyInRedis(redis, 0, 0), ending = KeyInRedis(redis, 0, 1);
  redis.Cli("PERSIST " + old);  // As release 5c41170 stores it.
  redis.Cli("EXPIRE " + ending + " 86400");
  EXPECT_EQ(FindFront(2), std::vector<uint8_t>{3});
  for (const std::string& key : {old, ending}) EXPECT_GT(std::stoi(redis.Cli("TTL " + key)), 86400);
  redis.Cli("CONFIG SET min-replicas-to-write 1");
  EXPECT_EQ(FindFront(2), std::vector<uint8_t>{3});
}

TEST_F(RedisStoreTest, OpensOnlyWhatItCanUseAndSaysWhy) {
  const RedisForTest redis({"--requirepass", "p@ss:word"});
  const std::string server = "127.0.0.1:" + std::to_string(redis.port());
  Open("redis://:p%40ss%3Aword@" + server + "/3");
  Open("redis://default:p@ss:word@" + server);
  OfferAll(0, 1);
  for (const std::string& url : {redis.url(), "redis://:wrong@" + server}) {
    EXPECT_THAT(WhyNot(url), HasSubstr("--kv-remote"));
    EXPECT_THAT(WhyNot(url), HasSubstr("redis://:PASSWORD@HOST"));
    EXPECT_THAT(WhyNot(url), ::testing::Not(HasSubstr("wrong@")));
  }
  EXPECT_THAT(WhyNot("redis-cluster://:p@ss:word@" + server), HasSubstr("not in a cluster"));
  const std::string closed = "127.0.0.1:" + std::to_string(FreeRedisPort());
  EXPECT_THAT(WhyNot("redis://" + closed),
              HasSubstr(closed + " cannot be used: Connection refused"));
  // A name with an empty label is unknown without a question to a name server, which may be slow.
  EXPECT_THAT(WhyNot("redis://no-such-host..invalid"), HasSubstr("name is unknown"));
  EXPECT_THAT(WhyNot("http://" + server), HasSubstr("must begin with redis://"));
  EXPECT_THAT(WhyNot("redis://" + server + "/x"), HasSubstr("number of a database"));
}

TEST_F(RedisStoreTest, AUserNeedsNoScriptsAndLearnsWhatItLacks) {
  const RedisForTest redis;
  redis.Cli("ACL SETUSER kv on '>word' '~kvasir:*' +get +set +touch");
  Open("redis://kv:word@127.0.0.1:" + std::to_string(redis.port()));
  OfferAll(0, 4);
  EXPECT_EQ(FindFront(8), std::vector<uint8_t>(4, 3));
  EXPECT_EQ(store_->problem(), "");
  EXPECT_EQ(redis.Cli("TTL " + KeyInRedis(redis, 0, 0)), "-1");
  EXPECT_THAT(log(), ::testing::ElementsAre(HasSubstr("may not run EXPIRE")));
  for (const std::string command : {"touch", "get"}) {
    for (const char* sign : {"-", "+"}) {
      redis.Cli("ACL SETUSER kv " + (sign + command));
      const bool works = FindFront(4).size() == 4 && LoadAll(0, 4).loaded == 8;
      EXPECT_EQ(works, *sign == '+');
      EXPECT_EQ(store_->problem().find("'" + command + "'") == std::string::npos, works);
    }
  }
}

TEST_F(RedisStoreTest, NoBlockIsLostWhenTheAddressMovesToANewMaster) {
  const RedisForTest first, second;
  MovingAddress address(first.port());
  Open(address.url());
  OfferAll(0, 1);
  address.MoveTo(second.port());
  first.Cli("REPLICAOF 127.0.0.1 " + std::to_string(second.port()));
  OfferAll(1, 4);
  EXPECT_EQ(store_->numbers().dropped_blocks, 0u);
  EXPECT_EQ(second.Cli("DBSIZE"), "6");
  EXPECT_EQ(store_->problem(), "");
}

TEST_F(RedisStoreTest, AnIdleConnectionThatIsClosedCostsNoMiss) {
  const RedisForTest redis({"--timeout", "1"});
  Open(redis.url());
  OfferAll(0, 4);
  const std::string find_ours = "CLIENT LIST | grep -c cmd=set";
  ASSERT_TRUE(Await([&] { return redis.Cli(find_ours) == "0"; }));
  EXPECT_EQ(FindFront(4), std::vector<uint8_t>(4, 3));
  EXPECT_TRUE(log().empty());
}

TEST_F(RedisStoreTest, ASentinelIsRefusedEvenIfStoresMayBeDown) {
  const RedisForTest sentinel({"--sentinel"});
  Prepare(std::nullopt);
  for (const std::string& url :
       {sentinel.url(), sentinel.url() + "/2", "redis-cluster" + sentinel.url().substr(5)}) {
    const auto store = RedisStore::Open({url, [](const std::string&) {}, true}, *codec_);
    EXPECT_THAT(std::string(store.status().message()),
                HasSubstr("Sentinel, which is not supported"));
  }
  EXPECT_THAT(WhyNot("node" + sentinel.url().substr(5)), HasSubstr("no storage node"));
}

TEST_F(RedisStoreTest, AMovingSlotAndAFailoverCostNoBlock) {
  const std::vector<std::string> options = {
      "--cluster-enabled",          "yes", "--cluster-preferred-endpoint-type", "unknown-endpoint",
      "--repl-diskless-sync-delay", "0"};
  const RedisForTest from(options), to(options), replica(options);
  const auto says = [](const RedisForTest& redis, const char* command, const std::string& text) {
    return Await([&] { return redis.Cli(command).find(text) != std::string::npos; });
  };
  const std::string from_id = from.Cli("CLUSTER MYID"), to_id = to.Cli("CLUSTER MYID");
  from.Cli("CLUSTER ADDSLOTSRANGE 0 16383");
  // A master raises its epoch when it meets an equal one, and could so win a moved slot back.
  ASSERT_EQ(from.Cli("CLUSTER SET-CONFIG-EPOCH 1"), "OK");
  ASSERT_EQ(replica.Cli("CLUSTER SET-CONFIG-EPOCH 2"), "OK");
  ASSERT_EQ(to.Cli("CLUSTER SET-CONFIG-EPOCH 3"), "OK");
  for (const RedisForTest* other : {&to, &replica}) {
    from.Cli("CLUSTER MEET 127.0.0.1 " + std::to_string(other->port()));
  }
  for (const RedisForTest* each : {&from, &to, &replica}) {
    ASSERT_TRUE(says(*each, "CLUSTER INFO", "cluster_state:ok"));
  }
  ASSERT_TRUE(says(from, "CLUSTER NODES", to_id));
  ASSERT_EQ(replica.Cli("CLUSTER REPLICATE " + from_id), "OK");
  Open("redis-cluster" + from.url().substr(5));
  OfferAll(0, 4);
  OfferAll(16, 20);

  // Every second block of the first run moves to a master that has no slot yet.
  const std::string slot =
      "CLUSTER SETSLOT " + from.Cli("CLUSTER KEYSLOT '" + KeyInRedis(from, 0, 0) + "'");
  ASSERT_EQ(to.Cli(slot + " IMPORTING " + from_id), "OK");
  ASSERT_EQ(from.Cli(slot + " MIGRATING " + to_id), "OK");
  const auto migrate = [&](uint32_t group) {
    for (uint32_t block = 0; block < 4; ++block) {
      EXPECT_EQ(from.Cli(fmt::format("MIGRATE 127.0.0.1 {} '{}' 0 5000", to.port(),
                                     KeyInRedis(from, block, group))),
                "OK");
    }
  };
  const auto expect_all = [&](const char* when) {
    const std::vector<uint8_t> found = FindFront(20);
    EXPECT_EQ(std::count(found.begin(), found.end(), 3), 8) << when;
    EXPECT_EQ(LoadAll(0, 4).loaded + LoadAll(16, 20).loaded, 16u) << when;
  };
  migrate(0);
  expect_all("half moved");
  migrate(1);
  to.Cli(slot + " NODE " + to_id);
  from.Cli(slot + " NODE " + to_id);
  expect_all("moved");

  ASSERT_TRUE(says(replica, "INFO replication", "master_link_status:up"));
  // A count of keys is not enough: the replica's first snapshot may hold only the run that has moved.
  const std::string keys = "KEYS '*' | sort";
  ASSERT_TRUE(Await([&] { return replica.Cli(keys) == from.Cli(keys); }));
  ASSERT_EQ(replica.Cli("DBSIZE"), "8");
  ASSERT_TRUE(says(replica, "CLUSTER INFO", "cluster_size:2"));
  // A master that has not met the new one would find slots without a server, and refuse all keys.
  ASSERT_TRUE(says(to, "CLUSTER NODES", "slave " + from_id));
  ASSERT_EQ(replica.Cli("CLUSTER FAILOVER TAKEOVER"), "OK");
  ASSERT_TRUE(says(from, "INFO replication", "role:slave"));
  ASSERT_TRUE(says(to, "CLUSTER NODES", "slave " + replica.Cli("CLUSTER MYID")));
  ASSERT_TRUE(says(to, "CLUSTER INFO", "cluster_state:ok"));
  expect_all("after the failover");
  OfferAll(20, 22);
  EXPECT_EQ(store_->numbers().dropped_blocks, 0u);
}

TEST_F(RedisStoreTest, ReadsUrls) {
  const auto url = ParseStoreUrl("rediss-cluster://me:a%20b@one:7000,[::1]:7001,two");
  ASSERT_TRUE(url.ok()) << url.status();
  EXPECT_TRUE(url->tls && IsRedisCluster(*url));
  EXPECT_EQ(url->user, "me");
  EXPECT_EQ(url->password, "a b");
  EXPECT_EQ(url->servers,
            (std::vector<ServerAddress>{{"one", 7000}, {"::1", 7001}, {"two", 6379}}));
  for (const char* bad : {"", "redis:", "redis://", "redis://:1", "redis://a:0", "redis://a:70000",
                          "redis://a,b", "redis://secret@a", "redis-cluster://a,", "redis://[a",
                          "redis-cluster://a/1", "node://a/1", "node://a,b", "node://ann:word@a"}) {
    EXPECT_FALSE(ParseStoreUrl(bad).ok()) << bad;
  }
}

TEST_F(RedisStoreTest, AKilledServerMeansMissesUntilItIsBack) {
  RedisForTest redis;
  Open(redis.url());
  OfferAll(0, 2);
  redis.Kill();
  EXPECT_EQ(LoadAll(0, 2).loaded, 0u);
  EXPECT_TRUE(FindFront(2).empty());
  EXPECT_TRUE(Await([&] { return !store_->problem().empty(); }));
  OfferAll(0, 2);
  EXPECT_EQ(store_->numbers().dropped_blocks, 4u);
  redis.Start();
  EXPECT_TRUE(Await([&] { return store_->problem().empty(); }));
  OfferAll(0, 2);
  EXPECT_EQ(LoadAll(0, 2).loaded, 4u);
  EXPECT_TRUE(Await([&] { return log().size() >= 2; }));
  EXPECT_EQ(log().size(), 2u);
}

TEST_F(RedisStoreTest, WhatArrivesAfterTheDeadlineDoesNotTouchTheBuffer) {
  const std::string value(BlockCodec(Layout(), std::nullopt).sealed_bytes(0), 'v');
  FakeRedis fake("$" + std::to_string(value.size()) + "\r\n" + value, /*hang_up=*/false,
                 /*at_once=*/false);
  Open(fake.url());
  const StoreLoad load = LoadAll(0, 1, SteadyClock().Now() + kLongEnoughToAsk);
  EXPECT_EQ(load.loaded, 0u);
  EXPECT_EQ(store_->numbers().missing_blocks, 2u);
  const std::span<std::byte> bytes = load.blocks[0].buffer.bytes();
  std::fill(bytes.begin(), bytes.end(), std::byte{1});
  fake.AnswerNow();
  EXPECT_TRUE(Await([&] { return fake.answered(); }));
  EXPECT_EQ(LoadAll(1, 2, SteadyClock().Now() + 50'000).loaded, 0u);
  EXPECT_EQ(std::count(bytes.begin(), bytes.end(), std::byte{1}), std::ssize(bytes));
}

TEST_F(RedisStoreTest, AStalledServerDoesNotKeepWhatWasOffered) {
  // It stops reading when it gets the first GET.
  const FakeRedis fake("", /*hang_up=*/false, /*at_once=*/false);
  Open(fake.url());
  EXPECT_EQ(LoadAll(0, 1, SteadyClock().Now() + kLongEnoughToAsk).loaded, 0u);
  uint32_t offered = 0;
  while (std::optional<BlockBuffer> buffer = buffers_->Take()) {
    store_->Offer({kRoot, RunOf(0), NumberedName(offered), 0, 0, 0, *std::move(buffer)});
    ++offered;
  }
  // The rest is on its way through the system's own buffers.
  EXPECT_TRUE(Await([&] { return buffers_->free_count() > buffers_->count() / 4; }));
  EXPECT_TRUE(Await([&] { return store_->numbers().dropped_blocks > offered / 4; }));
  EXPECT_EQ(store_->numbers().stored_blocks, 0u);
}

TEST_F(RedisStoreTest, SurvivesHostileReplies) {
  const std::string size = std::to_string(BlockCodec(Layout(), std::nullopt).sealed_bytes(0));
  const std::vector<std::string> answers = {
      "",
      "HTTP/1.1 400 Bad Request\r\n\r\n",
      "$" + size + "\r\nhalf of it",
      "$" + size + "\r\n" + std::string(std::stoul(size), 'x') + "no line end",
      "$99999999999999999999\r\n",
      "$9999999999\r\n",
      "$-2\r\n",
      "$500000000\r\n" + std::string(1 << 20, 'x'),
      "*1000000000\r\n",
      std::string(1 << 20, '*'),
      "*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n*1\r\n",
      "+" + std::string(3 << 20, 'x'),
      ":1\r\n:2\r\n:3\r\n:4\r\n:5\r\n",
      "-MOVED 1 \r\n-ASK\r\n",
      "-ASK 1 127.0.0.1:1\r\n-MOVED 99999 [::1]:99999\r\n"};
  for (const std::string& answer : answers) {
    const FakeRedis fake(answer, /*hang_up=*/true);
    Open(fake.url());
    EXPECT_EQ(LoadAll(0, 1).loaded, 0u) << answer.substr(0, 100);
    store_.reset();
  }
}

TEST_F(RedisStoreTest, ADropIsRepeatedUntilEveryMasterOfAClusterHasObeyed) {
  const std::vector<std::string> options = {"--cluster-enabled", "yes"};
  const RedisForTest a(options), b(options), c(options);
  ASSERT_THAT(RunShell(fmt::format("redis-cli --cluster create 127.0.0.1:{} 127.0.0.1:{} "
                                   "127.0.0.1:{} --cluster-yes",
                                   a.port(), b.port(), c.port())),
              HasSubstr("All 16384 slots covered"));
  for (const RedisForTest* master : {&a, &b, &c}) {
    ASSERT_TRUE(Await(
        [&] { return master->Cli("CLUSTER INFO").find("cluster_state:ok") != std::string::npos; }));
  }
  Open("redis-cluster" + a.url().substr(5));
  constexpr uint32_t kRuns = 24;
  for (uint32_t run = 0; run < kRuns; ++run) OfferAll(run * kRunBlocks, run * kRunBlocks + 1);
  b.Cli("ACL SETUSER default -unlink");
  store_->DropRoot(kRoot);
  ASSERT_TRUE(Await([&] { return !store_->problem().empty(); }));
  EXPECT_THAT(store_->UnconfirmedDrops(kRoot).at(0).reason, HasSubstr("NOPERM"));
  EXPECT_NE(b.Cli("DBSIZE"), "0");
  for (uint32_t run = 0; run < kRuns; ++run) {
    EXPECT_EQ(LoadAll(run * kRunBlocks, run * kRunBlocks + 1).loaded, 0u);
  }
  b.Cli("ACL SETUSER default +unlink");
  ASSERT_TRUE(Await([&] { return store_->UnconfirmedDrops(kRoot).empty(); }));
  for (const RedisForTest* master : {&a, &b, &c}) EXPECT_EQ(master->Cli("DBSIZE"), "0");
}

TEST_F(RedisStoreTest, AKilledMasterOfAClusterMeansMissesOnly) {
  const std::vector<std::string> options = {"--cluster-enabled", "yes",
                                            "--cluster-require-full-coverage", "no"};
  std::vector<std::unique_ptr<RedisForTest>> masters;
  std::string addresses;
  for (int i = 0; i < 3; ++i) {
    masters.push_back(std::make_unique<RedisForTest>(options));
    addresses += " 127.0.0.1:" + std::to_string(masters.back()->port());
  }
  ASSERT_THAT(RunShell("redis-cli --cluster create" + addresses + " --cluster-yes"),
              HasSubstr("All 16384 slots covered"));
  for (const auto& master : masters) {
    ASSERT_TRUE(Await(
        [&] { return master->Cli("CLUSTER INFO").find("cluster_state:ok") != std::string::npos; }));
  }
  Open("redis-cluster" + masters[0]->url().substr(5));
  // One block of each of many runs, so that every master has some.
  constexpr uint32_t kRuns = 24;
  for (uint32_t run = 0; run < kRuns; ++run) OfferAll(run * kRunBlocks, run * kRunBlocks + 1);
  const auto count_loaded = [&] {
    uint32_t loaded = 0;
    for (uint32_t run = 0; run < kRuns; ++run) {
      loaded += LoadAll(run * kRunBlocks, run * kRunBlocks + 1).loaded;
    }
    return loaded;
  };
  EXPECT_EQ(count_loaded(), 2 * kRuns);
  for (const auto& master : masters) EXPECT_NE(master->Cli("DBSIZE"), "0");

  // The blocks of the first run move to another server, but their slot has not moved yet.
  size_t owner = 0;
  while (owner < 2 && KeyInRedis(*masters[owner], 0, 0).empty()) ++owner;
  RedisForTest &from = *masters[owner], &to = *masters[(owner + 1) % 3];
  const std::string key = KeyInRedis(from, 0, 0);
  const std::string slot = "CLUSTER SETSLOT " + from.Cli("CLUSTER KEYSLOT '" + key + "'");
  to.Cli(slot + " IMPORTING " + from.Cli("CLUSTER MYID"));
  from.Cli(slot + " MIGRATING " + to.Cli("CLUSTER MYID"));
  EXPECT_EQ(from.Cli("MIGRATE 127.0.0.1 " + std::to_string(to.port()) + " '' 0 5000 KEYS '" + key +
                     "' '" + KeyInRedis(from, 0, 1) + "'"),
            "OK");
  EXPECT_EQ(count_loaded(), 2 * kRuns);

  const auto lost = static_cast<uint32_t>(std::stoul(to.Cli("DBSIZE")));
  to.Kill();
  EXPECT_EQ(count_loaded(), 2 * kRuns - lost);
  EXPECT_TRUE(Await([&] { return !store_->problem().empty(); }));
  EXPECT_EQ(count_loaded(), 2 * kRuns - lost);
  // A plain address of one server of a cluster works as well, after the first redirection.
  Open(from.url());
  EXPECT_TRUE(Await([&] { return count_loaded() == 2 * kRuns - lost; }));
}

TEST_F(RedisStoreTest, SpeaksTlsWithServersWhoseCertificateIsTrusted) {
  const std::string tls_port = std::to_string(FreeRedisPort());
  char folder[] = "/tmp/kvasir_tls_XXXXXX";
  const std::string file = std::string(mkdtemp(folder)) + "/pem";
  RunShell(
      "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=k "
      "-addext subjectAltName=IP:127.0.0.1 -keyout " +
      file + " -out " + file + ".crt");
  {
    const RedisForTest redis({"--tls-port", tls_port, "--tls-cert-file", file + ".crt",
                              "--tls-key-file", file, "--tls-auth-clients", "no"});
    const std::string url = "rediss://127.0.0.1:" + tls_port;
    EXPECT_THAT(WhyNot(url), HasSubstr("certificate is not accepted"));
    setenv("SSL_CERT_FILE", (file + ".crt").c_str(), 1);
    EXPECT_THAT(WhyNot("rediss://localhost:" + tls_port), HasSubstr("certificate is not accepted"));
    Open(url);
    OfferAll(0, 16);
    EXPECT_EQ(LoadAll(0, 16).loaded, 32u);
    redis.Cli("CONFIG SET tls-ca-cert-file " + file + ".crt tls-auth-clients yes");
    EXPECT_THAT(WhyNot(url), HasSubstr("give --store-client-cert"));
    RemoteStoreOptions options = {url, [](const std::string&) {}};
    options.access.certificates.Set(TlsContext::ForClient("", file + ".crt", file).value());
    store_ = RedisStore::Open(options, *codec_).value();
    EXPECT_EQ(LoadAll(0, 16).loaded, 32u);
    unsetenv("SSL_CERT_FILE");
  }
  std::filesystem::remove_all(folder);
}

}  // namespace
}  // namespace kvasir
