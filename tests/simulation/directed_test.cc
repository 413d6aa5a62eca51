// Directed tests of the safeguards that others mask under random faults (docs/dev/SIMULATION.md).
#include <gtest/gtest.h>

#include <algorithm>

#include "tests/simulation/gateways.h"

namespace kvasir {
namespace {

// Three nodes. The first server writes one value.
class Directed : public testing::Test {
 protected:
  explicit Directed(uint32_t copies = 3)
      : world_(World::Layout{.node_count = 3, .copies = copies}) {
    world_.Pass(20 * kSecond);
    EXPECT_TRUE(Set("old").ok());
  }

  Status Set(std::string_view value) {
    const NodeValues::Sealed sealed = *gateway_.Allocate(value.size(), GiveUp);
    std::ranges::copy(std::as_bytes(std::span(value)), NodeValues::ValueIn(sealed).begin());
    return gateway_.Set(key_, sealed, kNever, GiveUp);
  }
  void Erase() { EXPECT_TRUE(gateway_.Delete(key_).ok()); }
  RespReply Ask(NodeProcess& node, std::vector<std::string> words) {
    return world_.Send(node, node.address, {nullptr, std::move(words)});
  }
  RespReply ClearAt(NodeProcess& node) { return Ask(node, {"KV.DROP", ToHex(key_.root), "0"}); }

  bool ServesValue(NodeProcess& node) {
    return !Ask(node, {"KV.HAS", key_.Text()}).text.starts_with("0 ");
  }

  // Neither node can call the other.
  void Separate(NodeProcess& node) {
    for (NodeProcess& other : world_.nodes) {
      if (&other == &node) continue;
      other.cut_from.insert(node.address);
      node.cut_from.insert(other.address);
    }
  }
  void StopFirst() {
    first_.runs = false;
    world_.Pass(20 * kSecond);
    EXPECT_FALSE(World::IsIn(server_.map, first_));
  }
  // The first node returns and fetches tombstones once. No pass sends it any.
  void ReturnAndFetch() {
    for (NodeProcess& other : world_.nodes) {
      if (&other != &first_) other.cut_from = {first_.address};
    }
    server_.cut_from = {first_.address};
    world_.Start(first_);
    const MachineClock::Use is_busy(first_.clock);
    world_.Pass(20 * kSecond);
    first_.mover->Adopt(world_.map());
  }
  bool IsCurrent(const NodeProcess& node) const {
    return node.mover->numbers().last_current_epoch == world_.map().epoch;
  }

  static bool GiveUp() { return false; }

  World world_;
  ServerProcess& server_ = world_.servers[0];
  NodeProcess& first_ = world_.nodes[0];
  NodeValues gateway_{OptionsOfGateway(world_, server_)};
  const NodeKey key_ = gateway_.KeyOf("key");
};

class DirectedOneCopy : public Directed {
 protected:
  DirectedOneCopy() : Directed(/*copies=*/1) {}

  // The node that has the value, among those that the server reaches.
  std::string Holder() {
    for (NodeProcess& node : world_.nodes) {
      if (World::Reaches(server_, node) && ServesValue(node)) return node.address;
    }
    return "";
  }
};

TEST_F(DirectedOneCopy, ANodeThatGetsNoCopyWitnessesAgainstTheEarlierValue) {
  server_.cut_from = {Holder()};
  ASSERT_TRUE(Set("new").ok());
  server_.cut_from = {Holder()};
  ASSERT_NE(Holder(), "");
  EXPECT_EQ(gateway_.Get(key_, GiveUp).value(), nullptr);
}

TEST_F(DirectedOneCopy, AFileThatCouldNotBeDeletedIsNoCopyOfTheLaterValue) {
  NodeProcess& owner = *std::ranges::find(world_.nodes, Holder(), &NodeProcess::address);
  owner.block_disk.fault = BlockDisk::Fault::kReadOnlyFolders;
  ASSERT_TRUE(Set("longer").ok());
  // The restart lists the file again.
  world_.Start(owner);
  ASSERT_TRUE(owner.Holds(key_.name));
  const auto stock = owner.blocks->StockOf(0, {key_.name}, SteadyClock().Now());
  EXPECT_EQ(stock.value_or(NodeBlocks::Stock()).held, "0");
  owner.block_disk.fault = BlockDisk::Fault::kNone;
  world_.Pass(kMinute);
  EXPECT_EQ(gateway_.SizeOf(key_).value(), 6U);
}

TEST_F(Directed, ALateCopyOfAnEarlierValueReplacesNothing) {
  const std::string before = Ask(first_, {"KV.HAS", key_.Text()}).text;
  const auto copy = std::make_shared<std::string>(std::stoul(before), '\0');
  const std::span<std::byte> bytes = std::as_writable_bytes(std::span(*copy));
  std::ranges::copy(
      first_.blocks->table().Get(key_.name, bytes.size())->bytes().first(bytes.size()),
      bytes.begin());
  BlockLabel label = BlockLabel::Read(bytes);
  label.written_at -= kSecond;
  label.Write(bytes);
  ASSERT_EQ(world_.Send(server_, first_.address, {nullptr, {"KV.PUT", key_.Text()}, copy}).text,
            "OK");
  EXPECT_EQ(Ask(first_, {"KV.HAS", key_.Text()}).text, before);
}

TEST_F(Directed, AGatewayWhoseClockIsBehindStillReplacesTheValue) {
  const MachineClock::Use use(server_.clock);
  server_.clock.skew = -World::kMaxSkew;
  ASSERT_TRUE(Set("longer").ok());
  EXPECT_EQ(gateway_.SizeOf(key_).value(), 6U);
}

TEST_F(Directed, ANodeWithholdsItsDataAfterARestartUntilItHasCaughtUp) {
  ASSERT_TRUE(ServesValue(first_));
  StopFirst();
  Erase();
  Separate(first_);
  world_.Start(first_);
  world_.Pass(20 * kSecond);
  EXPECT_FALSE(ServesValue(first_));
}

TEST_F(Directed, ARunningNodeWithholdsItsDataOnceItLearnsOfItsAbsence) {
  Separate(first_);
  server_.cut_from = {first_.address};
  first_.has_etcd = false;
  world_.Pass(20 * kSecond);
  Erase();
  ASSERT_TRUE(ServesValue(first_));
  first_.has_etcd = true;
  world_.Pass(20 * kSecond);
  EXPECT_FALSE(ServesValue(first_));
}

TEST_F(Directed, ANodeObeysTheTombstonesThatItFetchesBeforeItServesAgain) {
  StopFirst();
  Erase();
  ReturnAndFetch();
  ASSERT_TRUE(IsCurrent(first_));
  EXPECT_FALSE(ServesValue(first_));
}

TEST_F(Directed, ANodeIsNotCurrentUntilItsDiskHasTheFetchedTombstones) {
  const TimeUs stamp = World::now();
  StopFirst();
  Erase();
  first_.block_disk.fault = BlockDisk::Fault::kReserveSpent;
  ReturnAndFetch();
  EXPECT_FALSE(IsCurrent(first_));
  first_.block_disk.fault = BlockDisk::Fault::kNone;
  world_.Pass(20 * kSecond);
  EXPECT_TRUE(IsCurrent(first_));
  world_.Start(first_);
  EXPECT_GT(first_.blocks->ErasedAt(key_), stamp);
}

TEST_F(Directed, ANodeRepeatsAFetchedClearThatItsDiskHasRefused) {
  StopFirst();
  ASSERT_EQ(ClearAt(world_.nodes[1]).text, "OK");
  first_.block_disk.fault = BlockDisk::Fault::kReadOnlyFolders;
  ReturnAndFetch();
  EXPECT_FALSE(IsCurrent(first_));
  first_.block_disk.fault = BlockDisk::Fault::kNone;
  world_.Pass(20 * kSecond);
  EXPECT_TRUE(IsCurrent(first_));
  EXPECT_GT(first_.blocks->tombstones().TimeOf({key_.root, {}}), 0);
}

TEST_F(Directed, ADrainingNodeHandsOverTombstonesThatNoOtherHasFetched) {
  // The others do not get the erasure, and cannot fetch it.
  for (NodeProcess& other : world_.nodes) {
    if (&other == &first_) continue;
    other.cut_from = {first_.address};
    server_.cut_from.insert(other.address);
  }
  ASSERT_TRUE(gateway_.Delete(key_).ok());
  first_.drains = true;
  world_.Pass(kMinute);
  ASSERT_EQ(first_.mover->numbers().settled_epoch, world_.map().epoch);
  EXPECT_FALSE(ServesValue(world_.nodes[1]));
}

TEST_F(Directed, NoChangeIsConfirmedWhileTheEarlierFileOrNoTombstoneWouldStay) {
  using enum BlockDisk::Fault;
  for (const BlockDisk::Fault fault : {kReadOnlyFolders, kReadOnly, kReserveSpent}) {
    SCOPED_TRACE(static_cast<int>(fault));
    for (NodeProcess& node : world_.nodes) node.block_disk.fault = fault;
    EXPECT_FALSE(Set("new").ok());
    EXPECT_FALSE(gateway_.Delete(key_).ok());
    EXPECT_EQ(Ask(first_, {"DEL", key_.Text()}).type, RespReply::Type::kError);
  }
  EXPECT_EQ(ClearAt(first_).type, RespReply::Type::kError);
  for (NodeProcess& node : world_.nodes) node.block_disk.fault = kFull;
  EXPECT_TRUE(Set("new").ok());
  EXPECT_TRUE(gateway_.Delete(key_).ok());
  EXPECT_EQ(ClearAt(first_).text, "OK");
}

}  // namespace
}  // namespace kvasir
