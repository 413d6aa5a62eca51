#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <malloc.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <deque>
#include <filesystem>
#include <fstream>
#include <future>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/eventually_for_test.h"
#include "store/disk/disk_store.h"
#include "store/node/node_server.h"
#include "store/redis/rdma.h"
#include "store/redis/redis_store.h"
#include "store/remote_store_for_test.h"

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

// A client that sends any bytes.
class RawClient {
 public:
  explicit RawClient(uint16_t port) {
    sockaddr_in to = {};
    to.sin_family = AF_INET;
    to.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    to.sin_port = htons(port);
    EXPECT_EQ(connect(socket_.get(), reinterpret_cast<const sockaddr*>(&to), sizeof(to)), 0);
  }
  void Send(const std::string& bytes) const {
    send(socket_.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
  }
  // Reads until the text ends with `end`, or the node closes the connection.
  std::string Read(const std::string& end = "never") const {
    std::string text;
    char c = 0;
    while (!text.ends_with(end) && recv(socket_.get(), &c, 1, 0) == 1) text += c;
    return text;
  }
  std::string Ask(const std::vector<std::string>& words) const {
    Send(EncodeRespCommand(words));
    return Read("\r\n");
  }

 private:
  const Descriptor socket_{socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)};
};

TEST(RdmaSettingsTest, OnlyRdmaIsLeftOfTheVariables) {
  const auto chosen = [](const char* option, const char* transports, const char* devices) {
    const RdmaSettings settings = ChooseRdma(option, transports, devices);
    if (settings.transports.empty()) return "none; " + settings.ignored;
    return settings.transports + " on " + settings.devices + "; " + settings.ignored;
  };
  EXPECT_EQ(chosen("", "", ""), "none; ");
  EXPECT_EQ(chosen("", "rc,tcp", "mlx5_0:1,eth0"), "rc on mlx5_0:1; tcp,eth0");
  EXPECT_EQ(chosen("", "rc_x,ud_x", ""), "rc_x,ud_x on all; ");
  EXPECT_EQ(chosen("", "tcp", "mlx5_0:1"), "none; tcp");
  EXPECT_EQ(chosen("", "rc,tcp", "eth0"), "none; tcp,eth0");
  EXPECT_EQ(chosen("", "", "mlx5_0:1"), "rc on mlx5_0:1; ");
  EXPECT_EQ(chosen("", "all", "all"), "rc on all; ");
  EXPECT_EQ(chosen("", "^sm", ""), "rc on all; ");
  EXPECT_EQ(chosen("", "^ib", "mlx5_0:1"), "none; ");
  EXPECT_EQ(chosen("rxe0", "tcp", "mlx5_0:1"), "rc on rxe0:1; tcp");
}

TEST(TombstonesTest, TheWritesOfGatewaysDisplaceNoClear) {
  Tombstones tombstones("");
  const BlockHash root = NumberedName(1);
  tombstones.Add({{root, {}}, 1});
  for (uint32_t i = 1; i <= Tombstones::kMaxCount + 1; ++i)
    tombstones.Add({{root, NumberedName(i)}, i + 1});
  EXPECT_EQ(tombstones.TimeOf({root, {}}), 1);
  EXPECT_EQ(tombstones.TimeOf({root, NumberedName(1)}), -1);
  EXPECT_EQ(tombstones.TimeOf({root, NumberedName(2)}), 3);
}

// Against a map. The file has the form of 0.5.0, with a torn line.
TEST(TombstonesTest, ARestartFindsWhatWasSavedOnceTheDiskWorksAgain) {
  const std::string folder = testing::TempDir() + "tombstones-" + std::to_string(getpid());
  const std::string path = folder + "/tombstones";
  std::filesystem::create_directory(folder);
  const auto key = [](uint64_t number) {
    return NodeKey{NumberedName(1), NumberedName(static_cast<uint32_t>(number) + 1)};
  };
  std::ofstream(path) << '\n' << key(0).Text() << "@7\n" << key(1).Text().substr(0, 99);
  std::map<NodeKey, TimeUs> model = {{key(0), 7}};
  Rng rng(1);
  for (int restart = 0; restart < 3; ++restart) {
    Tombstones tombstones(folder);
    for (const auto& [each, at] : model) EXPECT_EQ(tombstones.TimeOf(each), at);
    std::filesystem::rename(folder, folder + "-away");
    for (int i = 0; i < 500; ++i) {
      const Tombstone tombstone = {key(rng.Below(900)), static_cast<TimeUs>(rng.Below(99))};
      tombstones.Add(tombstone);
      model[tombstone.key] = std::max(model[tombstone.key], tombstone.at);
    }
    EXPECT_THAT(std::string(MessageOf(tombstones.Save())), HasSubstr("cannot write " + path));
    std::filesystem::rename(folder + "-away", folder);
    EXPECT_TRUE(tombstones.Save().ok());
  }
  std::filesystem::remove_all(folder);
}

TEST(TombstonesTest, AFullWindowHasTheStatedSize) {
  const std::string folder = testing::TempDir() + "window-" + std::to_string(getpid());
  std::filesystem::create_directory(folder);
  constexpr uint32_t kCount = 2 * Tombstones::kMaxCount + 10;
  constexpr TimeUs kNow = 1'800'000'000'000'000;
  const auto key = [](uint32_t number) {
    return NodeKey{NumberedName(1), DigestOf(std::as_bytes(std::span(&number, 1)))};
  };
#if __GLIBC_PREREQ(2, 33)
  const auto heap_bytes = [] { return mallinfo2().uordblks; };
#else
  const auto heap_bytes = [] { return size_t{static_cast<uint32_t>(mallinfo().uordblks)}; };
#endif
  const size_t heap_before = heap_bytes();
  {
    Tombstones tombstones(folder);
    for (uint32_t i = 0; i < kCount; ++i) {
      tombstones.Add({key(i), kNow + i});
      if (i % 1024 == 0 || i >= kCount - 10) {
        ASSERT_TRUE(tombstones.Save().ok());
      }
    }
    EXPECT_LT(heap_bytes() - heap_before, size_t{30} << 20);
  }
  EXPECT_LT(std::filesystem::file_size(folder + "/tombstones"), size_t{38} << 20);
  const Tombstones restarted(folder);
  for (const uint32_t age : {1U, uint32_t{Tombstones::kMaxCount}})
    EXPECT_EQ(restarted.TimeOf(key(kCount - age)), kNow + kCount - age);
  std::filesystem::remove_all(folder);
}

// Against a list that is searched for the block that goes first.
TEST(NodeTableTest, EvictsInOrder) {
  constexpr size_t kBytes = 10'000, kRoom = 3 * BlockBuffers::kPageBytes;
  constexpr size_t kBlocks = 8;
  for (const bool by_uses : {false, true}) {
    NodeTable table(*BlockMemory::Create(kBlocks * kRoom), by_uses);
    struct Held {
      uint64_t uses;
      TimeUs stamp;
      uint64_t age;  // At its last use.
    };
    std::map<uint32_t, Held> model;
    uint64_t age = 0;
    const auto priority = [](const Held& held) {
      return held.age + std::min<uint64_t>(held.uses, 8);
    };
    Rng rng(2);
    for (TimeUs now = 1; now < 5'000; ++now) {
      const auto number = static_cast<uint32_t>(rng.Below(20));
      const BlockHash name = NumberedName(number);
      ASSERT_EQ(table.Contains(name), model.contains(number));
      if (table.Use(name, now)) {
        model[number] = {model[number].uses + 1, now, age};
        ASSERT_EQ(table.Get(name, kBytes)->bytes()[0], static_cast<std::byte>(number));
        continue;
      }
      if (model.size() == kBlocks) {
        const auto first = std::min_element(model.begin(), model.end(), [&](auto& a, auto& b) {
          const auto rank = [&](const Held& held) {
            return std::pair(by_uses ? priority(held) : 0, held.stamp);
          };
          return rank(a.second) < rank(b.second);
        });
        age = priority(first->second);
        model.erase(first);
      }
      std::optional<BlockBuffer> buffer = table.Allocate(kBytes);
      ASSERT_TRUE(buffer.has_value());
      buffer->bytes()[0] = static_cast<std::byte>(number);
      table.Insert({name, BlockHash(), kBytes, now, 1}, *std::move(buffer));
      model[number] = {1, now, age};
    }
  }
}

TEST(NodeTableTest, TheMemoryOfAClearedRootIsUsedBeforeAnyBlockIsEvicted) {
  constexpr uint32_t kCount = 3 * DiskIndex::kSliceBlocks;
  NodeTable table(*BlockMemory::Create(kCount * BlockBuffers::kPageBytes), /*by_uses=*/false);
  for (uint32_t i = 0; i < kCount; ++i)
    table.Insert({NumberedName(i), NumberedName(i == 0 ? 0 : 1), 1, i, 1}, *table.Allocate(1));
  table.EraseRoot(NumberedName(1));
  EXPECT_FALSE(table.Get(NumberedName(kCount - 1), 1).has_value());
  EXPECT_EQ(table.List({}, kCount).size(), 1U);
  EXPECT_TRUE(table.Allocate((kCount - 1) * BlockBuffers::kPageBytes).has_value());
  EXPECT_TRUE(table.Get(NumberedName(0), 1).has_value());
}

TEST(NodeTableTest, MemoryInUseIsNotGivenAway) {
  NodeTable table(*BlockMemory::Create(4 * BlockBuffers::kPageBytes), false);
  std::vector<BlockBuffer> held;
  for (uint32_t i = 0; i < 4; ++i) {
    std::optional<BlockBuffer> buffer = table.Allocate(1);
    ASSERT_TRUE(buffer.has_value());
    held.push_back(buffer->Share());
    table.Insert({NumberedName(i), BlockHash(), 1, i, 1}, *std::move(buffer));
  }
  EXPECT_FALSE(table.Allocate(1).has_value()) << "although all blocks were evicted";
  held.erase(held.begin() + 1);
  EXPECT_FALSE(table.Allocate(BlockBuffers::kPageBytes + 1).has_value());
  EXPECT_TRUE(table.Allocate(1).has_value());
}

class NodeStoreTest : public RemoteStoreTest {
 protected:
  static constexpr size_t kMemory = 16 << 20;

  ~NodeStoreTest() override {
    store_.reset();
    server_.reset();
    std::filesystem::remove_all(folder_);
  }

  // On the port of the node before, if there was one.
  void StartNode(bool with_disk = false, size_t memory = kMemory, size_t max_connections = 8) {
    std::unique_ptr<DiskStore> disk;
    if (with_disk) {
      DiskStore::Options options;
      options.directory = folder_;
      options.max_bytes = 64 << 20;
      disk = *DiskStore::Open(options, BlockCodec::ForNode());
    }
    NodeServer::Options options;
    options.listen = {"127.0.0.1", port_};
    options.memory_bytes = memory;
    options.door = door_;
    options.door.max_connections = max_connections;
    auto server = NodeServer::Open(options, std::move(disk));
    ASSERT_TRUE(server.ok()) << server.status();
    server_ = *std::move(server);
    port_ = server_->port();
  }

  std::string address() const { return "node://127.0.0.1:" + std::to_string(port_); }

  StatusOr<std::unique_ptr<RedisStore>> OpenStore() {
    return RedisStore::Open({.url = address(),
                             .log = [this](const std::string& line) { Log(line); },
                             .access = access_},
                            *codec_);
  }
  void Connect(const std::optional<BlockCodec::Key>& key = std::nullopt) {
    Prepare(key);
    auto store = OpenStore();
    ASSERT_TRUE(store.ok()) << store.status();
    store_ = *std::move(store);
  }

  const std::string folder_ = ::testing::TempDir() + "kvasir_node_" + std::to_string(getpid());
  NodeDoor door_;
  StoreAccess access_;
  uint16_t port_ = 0;
  std::unique_ptr<NodeServer> server_;
};

TEST_F(NodeStoreTest, FindsAndLoadsWhatWasOffered) {
  StartNode();
  for (const std::optional<BlockCodec::Key>& key :
       {std::optional<BlockCodec::Key>(), std::optional(BlockCodec::Key{1, 2, 3})}) {
    Connect(key);
    EXPECT_THAT(FindFront(20), ElementsAre());
    OfferAll(0, 10);
    EXPECT_EQ(FindFront(20), std::vector<uint8_t>(10, 3));
    EXPECT_EQ(LoadAll(2, 12).loaded, 16u) << "blocks 2 to 9 in two groups";
    EXPECT_EQ(store_->numbers().stored_blocks, 20u);
    EXPECT_EQ(store_->numbers().loaded_blocks, 16u);
    EXPECT_EQ(store_->numbers().missing_blocks, 4u);
    store_->DropRoot(kRoot);
    EXPECT_THAT(FindFront(20), ElementsAre());
    EXPECT_EQ(store_->problem(), "");
  }
}

// UCX's TCP transport stands in for a card, which the options of the program never allow.
TEST_F(NodeStoreTest, BlocksTravelBesideTheConnectionIfBothSidesHaveRdma) {
  access_.rdma = Rdma::Open({"tcp", "lo", ""}).value();
  StartNode();
  Connect();
  EXPECT_EQ(store_->numbers().transport, "tcp");
  EXPECT_TRUE(Await([&] { return !log().empty(); }));
  EXPECT_THAT(log().at(0), HasSubstr("the node was started without --rdma"));
  server_.reset();
  door_.rdma = access_.rdma;
  StartNode();
  Connect();
  EXPECT_EQ(store_->numbers().transport, "rdma");
  OfferAll(0, 10);
  EXPECT_EQ(LoadAll(2, 12).loaded, 16u);
  EXPECT_EQ(LoadAll(0, 10).loaded, 20u);
  EXPECT_TRUE(Await([&] { return server_->numbers().transports["rdma"] == 1; }));
  server_.reset();
  EXPECT_EQ(LoadAll(0, 10).loaded, 0u);
}

// No search of the node's disk ends until the promise is set or destroyed.
std::promise<void> HoldSearches(NodeServer& server) {
  std::promise<void> goes_on;
  const auto search = std::make_shared<OwnerlessSearch>("");
  const auto hang = [search, gate = goes_on.get_future().share()](const std::vector<BlockHash>&) {
    gate.wait();
    return false;
  };
  server.WithBlocks([&](NodeBlocks& blocks) { blocks.disk()->Search({search, hang}); });
  return goes_on;
}

TEST_F(NodeStoreTest, AbandonedSearchesEndAndLeaveRoomForOthers) {
  using Result = OwnerlessSearch::Result;
  StartNode(/*with_disk=*/true);
  Connect();
  std::promise<void> disk_goes_on = HoldSearches(*server_);
  for (int i = 0; i < 70; ++i) {  // More than a server runs at once, or a node keeps.
    const std::weak_ptr<const OwnerlessSearch> abandoned = store_->SearchOwnerless().front();
    ASSERT_TRUE(Await([&] { return abandoned.expired(); }));
  }
  const std::shared_ptr<const OwnerlessSearch> search = store_->SearchOwnerless().front();
  disk_goes_on.set_value();
  ASSERT_TRUE(Await([&] { return search->result.load() != Result::kRunning; }));
  EXPECT_EQ(search->result.load(), Result::kNone);
}

TEST_F(NodeStoreTest, ASearchOfTheDiskHoldsUpNoCommand) {
  const std::string root = folder_ + "/" + ToHex(NumberedName(1));
  std::filesystem::create_directories(root);  // A running node would remove it while it is empty.
  std::ofstream(root + "/" + ToHex(NumberedName(2))) << std::string(4096, '\0');
  StartNode(/*with_disk=*/true);
  std::promise<void> disk_goes_on = HoldSearches(*server_);
  const RawClient client(server_->port());
  std::string reply = client.Ask({"KV.OWNERLESS", "7"});
  EXPECT_EQ(reply, "$-1\r\n");
  EXPECT_EQ(client.Ask({"PING"}), "+PONG\r\n");
  disk_goes_on.set_value();
  const auto has_count = [&] {
    reply = client.Ask({"KV.OWNERLESS", "7"});
    return reply != "$-1\r\n";
  };
  ASSERT_TRUE(Eventually(has_count));
  EXPECT_EQ(reply, ":1\r\n");
}

TEST_F(NodeStoreTest, CountsRepairs) {
  StartNode();
  Connect();
  OfferAll(0, 2);
  OfferAll(2, 5, /*repair=*/true);
  EXPECT_TRUE(Await([&] { return server_->numbers().stored_blocks == 10; }));
  EXPECT_EQ(server_->numbers().repaired_blocks, 6u);
  store_->NoteMissedCopies(7);
  EXPECT_TRUE(Await([&] { return server_->numbers().missed_copies == 7; }));
}

TEST_F(NodeStoreTest, TheDiskHasWhatMemoryLostAlsoAfterARestart) {
  // Room for about half of the blocks.
  StartNode(/*with_disk=*/true, 6 << 20);
  Connect();
  // One at a time, because a block that waits for a slow disk may be evicted unwritten.
  for (uint32_t block = 0; block < 64; ++block) {
    OfferAll(block, block + 1);
    ASSERT_TRUE(
        Await([&] { return server_->numbers().disk.stored_blocks == 2 * uint64_t{block} + 2; }));
  }
  EXPECT_GT(server_->numbers().evicted_blocks, 40u);
  EXPECT_EQ(FindFront(80), std::vector<uint8_t>(64, 3));
  for (uint32_t first = 0; first < 64; first += 8) EXPECT_EQ(LoadAll(first, first + 8).loaded, 16u);
  server_.reset();
  EXPECT_EQ(LoadAll(0, 8).loaded, 0u);
  StartNode(/*with_disk=*/true, 6 << 20);
  ASSERT_TRUE(Await([&] { return store_->problem().empty(); }));
  ASSERT_TRUE(Await([&] { return server_->numbers().disk.blocks == 128; }));
  EXPECT_EQ(FindFront(80), std::vector<uint8_t>(64, 3));
  EXPECT_EQ(LoadAll(8, 16).loaded, 16u);
  EXPECT_THAT(log(), ElementsAre(HasSubstr("over TCP"), HasSubstr("cannot be used"),
                                 HasSubstr("works again")));
}

TEST_F(NodeStoreTest, DamagedBlocksThatANodeCannotCheckAreReplaced) {
  StartNode(/*with_disk=*/true);
  Connect(BlockCodec::Key{1, 2, 3});
  OfferAll(0, 4);
  const auto restart = [&](bool damage) {
    server_.reset();
    EXPECT_EQ(LoadAll(0, 4).loaded, 0u);
    for (const auto& entry : std::filesystem::recursive_directory_iterator(folder_)) {
      if (!damage || !entry.is_regular_file() || entry.file_size() < 8000) continue;
      std::fstream file(entry.path(), std::ios::in | std::ios::out | std::ios::binary);
      file.seekg(5000);
      const int byte = file.get();
      file.seekp(5000);
      file.put(static_cast<char>(byte ^ 1));
    }
    StartNode(/*with_disk=*/true);
    ASSERT_TRUE(Await([&] { return store_->problem().empty(); }));
    ASSERT_TRUE(Await([&] { return server_->numbers().disk.blocks == 8; }));
  };
  restart(/*damage=*/true);
  EXPECT_EQ(LoadAll(0, 4).loaded, 0u);
  EXPECT_EQ(store_->numbers().damaged_blocks, 8u);
  EXPECT_THAT(FindFront(4), ElementsAre());
  OfferAll(0, 4);
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
  restart(/*damage=*/false);
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
}

TEST_F(NodeStoreTest, SeveralEnginesUseOneNode) {
  StartNode();
  Connect();
  std::vector<std::unique_ptr<BlockStore>> others;
  for (int i = 0; i < 3; ++i) others.push_back(*OpenStore());
  OfferAll(0, 16);
  for (std::unique_ptr<BlockStore>& other : others) {
    store_.swap(other);
    EXPECT_EQ(LoadAll(0, 16).loaded, 32u);
  }
}

TEST_F(NodeStoreTest, TooManyConnectionsAreRefusedWithAReason) {
  StartNode(false, kMemory, /*max_connections=*/1);
  Connect();
  EXPECT_THAT(std::string(OpenStore().status().message()), HasSubstr("too many connections"));
  EXPECT_EQ(FindFront(1).size(), 0u);
  EXPECT_EQ(store_->problem(), "");
}

TEST_F(NodeStoreTest, AClientThatBreaksARuleLosesItsConnection) {
  StartNode();
  Connect();
  OfferAll(0, 4);
  const std::vector<std::string> cases = {"*0\r\n",
                                          "*1025\r\n",
                                          "*1\r\n:5\r\n",
                                          "*1\r\n$-1\r\n",
                                          "*1\r\n$4\r\nPINGxx",
                                          "*2\r\n$3\r\nSET\r\n$537919489\r\n",
                                          "*3\r\n$3\r\nSET\r\n$4097\r\n",
                                          "*2\r\n$4\r\nPING\r\n@5000\r\n",
                                          "POST / HTTP/1.1\r\n\r\nPING\r\n",
                                          std::string(4096, 'x')};
  for (const std::string& bytes : cases) {
    const RawClient client(port_);
    ASSERT_EQ(client.Ask({"PING"}), "+PONG\r\n");
    client.Send(bytes);
    EXPECT_THAT(client.Read(), ::testing::MatchesRegex("-ERR [^\n]*\n")) << bytes;
  }
  EXPECT_TRUE(Await([&] { return server_->numbers().closed_connections == cases.size(); }));
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
}

TEST_F(NodeStoreTest, NothingIsDoneBeforeTheLogin) {
  door_.passwords.Set({"secret"});
  access_.passwords.Set({"secret"});
  StartNode();
  Connect();
  OfferAll(0, 4);
  const std::string key = NodeKey{kRoot, codec_->StoredName(NumberedName(0), 0)}.Text();
  for (const std::vector<std::string>& words :
       std::vector<std::vector<std::string>>{{"PING"},
                                             {"INFO"},
                                             {"GET", key},
                                             {"UNLINK", key},
                                             {"KV.DROP", ToHex(kRoot), "0"},
                                             {"KV.RDMA", "x"}}) {
    const RawClient client(port_);
    EXPECT_THAT(client.Ask(words), HasSubstr("-NOAUTH"));
    EXPECT_THAT(client.Ask({"AUTH", "secre"}), HasSubstr("-WRONGPASS"));
    EXPECT_THAT(client.Ask(words), HasSubstr("-NOAUTH"));
  }
  const RawClient eager(port_);
  eager.Send(EncodeRespCommand({"SET", key}, /*following=*/1) + "$5000\r\n");
  EXPECT_THAT(eager.Read(), HasSubstr("too long"));
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);

  std::deque<RawClient> silent;
  for (int i = 0; i < 300; ++i) silent.emplace_back(port_);
  EXPECT_TRUE(OpenStore().ok()) << "connections without a login lock nobody out";
  access_.passwords.Set({"other"});
  EXPECT_THAT(std::string(OpenStore().status().message()), HasSubstr("--store-password-file"));
}

TEST_F(NodeStoreTest, APasswordChangesUnderItsClients) {
  door_.passwords.Set({"old", "new"});
  access_.passwords.Set({"old", "new"});
  StartNode();
  Connect();
  OfferAll(0, 4);
  const RawClient leaked(port_);
  EXPECT_EQ(leaked.Ask({"AUTH", "old"}), "+OK\r\n");
  door_.passwords.Set({"new"});
  EXPECT_TRUE(Await([&] { return server_->numbers().refused_logins > 0; }));
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
  EXPECT_EQ(server_->numbers().connections, 1u) << "the old password keeps no connection";
}

TEST_F(NodeStoreTest, AClientThatDoesNotReadHoldsLittleMemory) {
  StartNode();
  Connect();
  OfferAll(0, 1);
  const RawClient client(port_);
  const std::string key = NodeKey{kRoot, codec_->StoredName(NumberedName(0), 0)}.Text();
  std::string commands;
  for (int i = 0; i < 400; ++i) commands += EncodeRespCommand({"GET", key});
  client.Send(commands);
  EXPECT_TRUE(Await([&] { return server_->numbers().sent_blocks > 0; }));
  OfferAll(1, 16);
  EXPECT_EQ(LoadAll(0, 16).loaded, 32u);
  EXPECT_LT(server_->numbers().sent_blocks, 300u);
}

TEST_F(NodeStoreTest, APrefixOfMoreNamesThanOneCommandTakesIsFound) {
  StartNode();
  Connect();
  OfferAll(9000, 9001);
  std::vector<uint8_t> wanted(9001);
  wanted.back() = 3;
  EXPECT_EQ(FindFront(10'000), wanted);
}

TEST_F(NodeStoreTest, RubbishOnThePortHarmsNobody) {
  StartNode();
  Connect();
  OfferAll(0, 4);
  Rng rng(3);
  std::vector<std::unique_ptr<Descriptor>> open;
  for (int i = 0; i < 40; ++i) {
    open.push_back(std::make_unique<Descriptor>(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)));
    sockaddr_in to = {};
    to.sin_family = AF_INET;
    to.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    to.sin_port = htons(port_);
    ASSERT_EQ(connect(open.back()->get(), reinterpret_cast<const sockaddr*>(&to), sizeof(to)), 0);
    std::string rubbish(rng.Below(3) * rng.Below(5000), '\0');
    for (char& c : rubbish) c = static_cast<char>(rng.Next());
    send(open.back()->get(), rubbish.data(), rubbish.size(), MSG_NOSIGNAL);
    if (rng.Below(2) == 0) open.pop_back();
  }
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
  EXPECT_TRUE(OpenStore().ok());
}

TEST_F(NodeStoreTest, ASilentNodeIsNotUp) {
  Prepare(std::nullopt);
  // The system accepts the connection, and nothing reads it.
  const Descriptor listener(socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in own = {};
  own.sin_family = AF_INET;
  own.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t bytes = sizeof(own);
  ASSERT_EQ(bind(listener.get(), reinterpret_cast<sockaddr*>(&own), bytes), 0);
  ASSERT_EQ(listen(listener.get(), 4), 0);
  getsockname(listener.get(), reinterpret_cast<sockaddr*>(&own), &bytes);
  port_ = ntohs(own.sin_port);
  store_ = RedisStore::Open({.url = address(),
                             .log = [this](const std::string& line) { Log(line); },
                             .discovered = true},
                            *codec_)
               .value();
  EXPECT_NE(store_->problem(), "");
  EXPECT_THAT(FindFront(3), ElementsAre());
  EXPECT_TRUE(Await([&] { return !log().empty(); }));
  EXPECT_THAT(log().at(0), HasSubstr("does not answer"));
}

TEST_F(NodeStoreTest, WhatDoesNotAnswerIsNamed) {
  Prepare(std::nullopt);
  port_ = 1;
  EXPECT_THAT(std::string(OpenStore().status().message()), HasSubstr("127.0.0.1:1"));
  auto store = RedisStore::Open({address(), [](const std::string&) {}, true}, *codec_);
  ASSERT_TRUE(store.ok());
  store_ = *std::move(store);
  EXPECT_NE(store_->problem(), "");
  EXPECT_EQ(LoadAll(0, 2).loaded, 0u);
}

}  // namespace
}  // namespace kvasir
