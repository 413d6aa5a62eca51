#include "store/node_store.h"

#include <arpa/inet.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "store/disk_store.h"
#include "store/node_server.h"
#include "store/remote_store_for_test.h"

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

NodeMessage RandomMessage(Rng* rng) {
  NodeMessage message;
  message.kind = NodeMessage::Kind{static_cast<uint32_t>(rng->Below(11)) + 1};
  message.number = static_cast<uint32_t>(rng->Next());
  message.id = rng->Next();
  message.root = NumberedName(static_cast<uint32_t>(rng->Next()));
  if (message.kind == NodeMessage::Kind::kFound) {
    for (uint64_t i = rng->Below(40); i > 0; --i) message.held += static_cast<char>(rng->Below(2));
    return message;
  }
  const uint64_t blocks = message.is_offer() ? 1 : rng->Below(40);
  for (uint64_t i = 0; i < blocks; ++i) {
    message.blocks.push_back({NumberedName(static_cast<uint32_t>(rng->Next())),
                              static_cast<uint32_t>(rng->Below(NodeMessage::kMaxBlockBytes + 1))});
  }
  return message;
}

TEST(NodeMessageTest, TextsAreMessagesOrRefused) {
  Rng rng(1);
  for (int i = 0; i < 20'000; ++i) {
    const NodeMessage message = RandomMessage(&rng);
    std::string text = message.Encode();
    ASSERT_EQ(NodeMessage::Parse(text), message);
    for (uint64_t changes = rng.Below(4); changes > 0; --changes) {
      text[rng.Below(text.size())] = static_cast<char>(rng.Next());
    }
    if (rng.Below(2) == 0) text.resize(rng.Below(text.size() + 50));
    const std::optional<NodeMessage> parsed = NodeMessage::Parse(text);
    if (parsed.has_value()) {
      ASSERT_EQ(parsed->Encode(), text);
    }
  }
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
    };
    std::map<uint32_t, Held> model;
    Rng rng(2);
    for (TimeUs now = 1; now < 5'000; ++now) {
      const auto number = static_cast<uint32_t>(rng.Below(20));
      const BlockHash name = NumberedName(number);
      ASSERT_EQ(table.Contains(name), model.contains(number));
      if (table.Use(name, now)) {
        model[number] = {model[number].uses + 1, now};
        ASSERT_EQ(table.Get(name, kBytes)->bytes()[0], static_cast<std::byte>(number));
        continue;
      }
      if (model.size() == kBlocks) {
        const auto first = std::min_element(model.begin(), model.end(), [&](auto& a, auto& b) {
          const auto rank = [&](const Held& held) {
            return std::pair(by_uses ? held.uses : 0, held.stamp);
          };
          return rank(a.second) < rank(b.second);
        });
        model.erase(first);
      }
      std::optional<BlockBuffer> buffer = table.Allocate(kBytes);
      ASSERT_TRUE(buffer.has_value());
      buffer->bytes()[0] = static_cast<std::byte>(number);
      table.Insert({name, BlockHash(), kBytes, now, 1}, *std::move(buffer));
      model[number] = {1, now};
    }
  }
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
    options.max_connections = max_connections;
    auto server = NodeServer::Open(options, std::move(disk));
    ASSERT_TRUE(server.ok()) << server.status();
    server_ = *std::move(server);
    port_ = server_->port();
  }

  std::string address() const { return "127.0.0.1:" + std::to_string(port_); }

  StatusOr<std::unique_ptr<NodeStore>> OpenStore() {
    return NodeStore::Open({address(), [this](const std::string& line) { Log(line); }}, *codec_);
  }
  void Connect(const std::optional<BlockCodec::Key>& key = std::nullopt) {
    Prepare(key);
    auto store = OpenStore();
    ASSERT_TRUE(store.ok()) << store.status();
    store_ = *std::move(store);
  }

  const std::string folder_ = ::testing::TempDir() + "kvasir_node_" + std::to_string(getpid());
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

// As over RDMA, where the receiver fetches large parts from the sender's memory.
TEST_F(NodeStoreTest, BlocksCanBeFetched) {
  setenv("UCX_RNDV_THRESH", "10000", 1);
  StartNode();
  Connect();
  unsetenv("UCX_RNDV_THRESH");
  OfferAll(0, 10);
  EXPECT_EQ(LoadAll(2, 12).loaded, 16u);
}

TEST_F(NodeStoreTest, CountsRepairs) {
  StartNode();
  Connect();
  OfferAll(0, 2);
  OfferAll(2, 5, /*repair=*/true);
  EXPECT_EQ(server_->numbers().stored_blocks, 10u);
  EXPECT_EQ(server_->numbers().repaired_blocks, 6u);
}

TEST_F(NodeStoreTest, TheDiskHasWhatMemoryLostAlsoAfterARestart) {
  // Room for about half of the blocks.
  StartNode(/*with_disk=*/true, 6 << 20);
  Connect();
  for (uint32_t first = 0; first < 64; first += 8) {
    OfferAll(first, first + 8);
    ASSERT_TRUE(
        Await([&] { return server_->numbers().disk.stored_blocks == 2 * uint64_t{first} + 16; }));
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
  EXPECT_EQ(log().size(), 2u) << "lost, and works again";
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
  EXPECT_EQ(store_->numbers().damaged_blocks, 1u);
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

TEST_F(NodeStoreTest, AnEngineThatBreaksARuleLosesItsConnection) {
  StartNode();
  Connect();
  OfferAll(0, 4);
  NodeMessage hello;
  hello.number = NodeMessage::kVersion;
  NodeMessage big_load;
  big_load.kind = NodeMessage::Kind::kLoad;
  big_load.blocks.resize(1000);
  NodeMessage offer;
  offer.kind = NodeMessage::Kind::kOffer;
  offer.blocks = {{NumberedName(77), 5000}};
  NodeMessage empty_offer = offer;
  empty_offer.blocks[0].bytes = BlockCodec::kHeaderBytes;
  NodeMessage answer;
  answer.kind = NodeMessage::Kind::kEnd;
  NodeMessage find;
  find.kind = NodeMessage::Kind::kFind;
  struct Case {
    const char* what;
    std::vector<std::string> messages;
  };
  const std::vector<Case> cases = {
      {"rubbish", {"rubbish"}},
      {"no hello", {find.Encode()}},
      {"too large a load", {hello.Encode(), big_load.Encode()}},
      {"an answer", {hello.Encode(), answer.Encode()}},
      {"an offer of nothing", {hello.Encode(), empty_offer.Encode()}},
      {"an offer twice", {hello.Encode(), offer.Encode(), offer.Encode()}},
  };
  for (const Case& one : cases) {
    SCOPED_TRACE(one.what);
    const std::unique_ptr<NodeWire> wire = *NodeWire::Connect({"127.0.0.1", port_});
    const uint64_t node = wire->server();
    for (const std::string& message : one.messages) wire->Send(node, message);
    bool lost = false;
    EXPECT_TRUE(Await([&] {
      std::vector<NodeWire::Event> events;
      wire->Poll(&events);
      for (const auto& event : events) lost |= event.type == NodeWire::Event::Type::kLost;
      return lost;
    }));
  }
  EXPECT_EQ(server_->numbers().closed_connections, cases.size());
  EXPECT_EQ(LoadAll(0, 4).loaded, 8u);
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

TEST_F(NodeStoreTest, TheWireCountsWhatAPeerHasNotTaken) {
  const std::unique_ptr<NodeWire> server = *NodeWire::Listen({"127.0.0.1", 0}, 1);
  const std::unique_ptr<NodeWire> client = *NodeWire::Connect({"127.0.0.1", server->port()});
  client->Send(client->server(), "hello");
  uint64_t peer = 0;
  std::vector<NodeWire::Event> events;
  ASSERT_TRUE(Await([&] {
    client->Poll(&events);
    server->Poll(&events);
    for (const NodeWire::Event& event : events) {
      if (event.text == "hello") peer = event.peer;
    }
    return peer != 0;
  }));
  const std::string message(10'000, 'x');
  // More than the kernel's buffers hold.
  for (int i = 0; i < 2000; ++i) server->Send(peer, message);
  EXPECT_GT(server->unsent_bytes(peer), message.size());
  EXPECT_TRUE(Await([&] {
    server->Poll(&events);
    client->Poll(&events);
    return server->unsent_bytes(peer) == 0;
  }));
}

// A node that answers as a test wants it.
class FakeNode {
 public:
  using Answer = std::function<void(NodeWire& wire, uint64_t peer, const NodeMessage& request)>;

  explicit FakeNode(Answer answer) : answer_(std::move(answer)) {
    wire_ = *NodeWire::Listen({"127.0.0.1", 0}, 8);
    port_ = wire_->port();
    thread_ = std::thread([this] { Run(); });
  }
  ~FakeNode() {
    stop_ = true;
    thread_.join();
  }
  uint16_t port() const { return port_; }
  int returned() const { return returned_; }  // Blocks that were sent or refused.

 private:
  void Run() {
    while (!stop_) {
      std::vector<NodeWire::Event> events;
      wire_->Poll(&events);
      for (const NodeWire::Event& event : events) {
        if (event.type == NodeWire::Event::Type::kSent) ++returned_;
        if (event.type != NodeWire::Event::Type::kMessage) continue;
        const NodeMessage message = *NodeMessage::Parse(event.text);
        if (message.kind == NodeMessage::Kind::kHello) {
          wire_->Send(event.peer, event.text);
        } else {
          answer_(*wire_, event.peer, message);
        }
      }
      if (events.empty()) std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
    wire_.reset();
  }

  const Answer answer_;
  std::unique_ptr<NodeWire> wire_;
  uint16_t port_ = 0;
  std::atomic<bool> stop_{false};
  std::atomic<int> returned_{0};
  std::thread thread_;
};

// Whatever a node sends, a load returns what is right, and nothing is written into its buffers
// afterwards.
TEST_F(NodeStoreTest, WrongAndLateBlocksAreMissing) {
  Prepare(std::nullopt);
  auto memory = BlockMemory::Create(8 << 20);
  const auto block = [&](uint32_t number) {
    BlockBuffer buffer = *memory->Take(codec_->sealed_bytes(0));
    Fill(number, 0, BlockIn(buffer, 0));
    codec_->Seal(codec_->StoredName(NumberedName(number), 0), 0,
                 buffer.bytes().first(codec_->sealed_bytes(0)));
    return buffer;
  };
  std::atomic<int> late{0};
  std::atomic<int> loads_ended{0};
  int turn = 0;
  const FakeNode node([&](NodeWire& wire, uint64_t peer, const NodeMessage& request) {
    if (request.kind != NodeMessage::Kind::kLoad) return;
    const size_t bytes = codec_->sealed_bytes(0);
    const auto send = [&](uint32_t index, BlockBuffer buffer, size_t size) {
      wire.SendBlock(peer, request.id + index, std::move(buffer), size);
    };
    send(0, block(0), bytes);
    if (turn == 0) send(1, block(5), bytes);         // Another block.
    if (turn == 1) send(1, block(1), bytes - 4096);  // Too short.
    if (turn == 2) send(1 << 30, block(1), bytes);   // No such index.
    if (turn == 3) {                                 // After the deadline.
      Await([&] { return loads_ended > 3; });
      send(1, block(1), bytes);
      ++late;
    }
    if (turn == 4) send(0, block(0), bytes);  // Twice, and then the end.
    NodeMessage end;
    end.kind = NodeMessage::Kind::kEnd;
    end.id = request.id;
    end.number = turn == 4 ? 1 : 4;
    wire.Send(peer, end.Encode());
    ++turn;
  });
  port_ = node.port();
  Connect();
  for (int i = 0; i < 5; ++i) {
    SCOPED_TRACE(i);
    StoreLoad load;
    load.root = kRoot;
    for (uint32_t number = 0; number < 4; ++number) {
      load.blocks.push_back({NumberedName(number), 0, *buffers_->Take()});
      std::fill(BlockIn(load.blocks.back().buffer, 0).begin(),
                BlockIn(load.blocks.back().buffer, 0).end(), std::byte{9});
    }
    load.deadline = SteadyClock().Now() + 200'000;
    store_->Load(std::move(load));
    StoreReplies replies;
    ASSERT_TRUE(Await([&] {
      store_->Poll(&replies);
      return !replies.loaded.empty();
    }));
    ++loads_ended;
    const StoreLoad& loaded = replies.loaded[0];
    EXPECT_LE(loaded.loaded, 1u);
    if (i != 3) continue;
    ASSERT_TRUE(Await([&] { return late == 1 && node.returned() >= 8; }));
    EXPECT_EQ(BlockIn(loaded.blocks[1].buffer, 0)[0], std::byte{9}) << "it was given back before";
  }
}

TEST_F(NodeStoreTest, ASilentNodeIsGivenUp) {
  Prepare(std::nullopt);
  const FakeNode node([](NodeWire&, uint64_t, const NodeMessage&) {});
  port_ = node.port();
  Connect();
  // Without a question there is nothing to wait for.
  EXPECT_EQ(store_->problem(), "");
  EXPECT_THAT(FindFront(3), ElementsAre());
  EXPECT_TRUE(Await([&] { return log().size() == 2; })) << "given up, and connected again";
  EXPECT_THAT(log()[0], HasSubstr("does not answer"));
}

TEST_F(NodeStoreTest, WhatDoesNotAnswerIsNamed) {
  Prepare(std::nullopt);
  port_ = 1;
  EXPECT_THAT(std::string(OpenStore().status().message()), HasSubstr("127.0.0.1:1"));
  auto store = NodeStore::Open({address(), [](const std::string&) {}, true}, *codec_);
  ASSERT_TRUE(store.ok());
  store_ = *std::move(store);
  EXPECT_NE(store_->problem(), "");
  EXPECT_EQ(LoadAll(0, 2).loaded, 0u);
}

}  // namespace
}  // namespace kvasir
