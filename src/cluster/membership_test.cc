#include "cluster/membership.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "cluster/cluster_seat.h"
#include "cluster/control.h"
#include "cluster/etcd_for_test.h"

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

const std::string kNodeA = "node://127.0.0.1:1";
const std::string kNodeB = "node://127.0.0.1:2";

class MembershipTest : public EtcdTest {
 protected:
  Membership::Options OptionsFor(const EtcdForTest& etcd) {
    Membership::Options options;
    options.etcd = *ParseEtcdUrl(etcd.url());
    options.log = [this](const std::string& line) {
      MutexLock lock(mutex_);
      log_.push_back(line);
    };
    return options;
  }

  std::unique_ptr<Membership> Engine(const EtcdForTest& etcd, const MapWishes& wishes = {}) {
    Membership::Options options = OptionsFor(etcd);
    options.wishes = wishes;
    return *Membership::Open(std::move(options));
  }

  std::unique_ptr<Membership> Node(const EtcdForTest& etcd, const std::string& address) {
    Membership::Options options = OptionsFor(etcd);
    options.node = ClusterNode{address, 1, "", false};
    return *Membership::Open(std::move(options));
  }

  std::unique_ptr<ClusterSeat> Seat(const EtcdForTest& etcd, uint16_t kv_port) {
    ClusterSeat::Options options;
    options.listen_host = options.host = "127.0.0.1";
    options.kv_port = kv_port;
    options.etcd = *ParseEtcdUrl(etcd.url());
    options.log = OptionsFor(etcd).log;
    return *ClusterSeat::Take(std::move(options));
  }

  // Waits until the process has a map with these nodes, and returns it.
  static StoreMap AwaitNodes(Membership* process, const std::vector<std::string>& expected) {
    StoreMap map;
    const auto has_nodes = [&] {
      map = process->WaitForMap(0, kNever).value_or(StoreMap());
      std::vector<std::string> addresses;
      for (const StoreMap::Node& node : map.nodes) addresses.push_back(node.address);
      return addresses == expected;
    };
    EXPECT_TRUE(AwaitCluster(has_nodes)) << MapToJson(map);
    return map;
  }

  std::vector<std::string> log() {
    MutexLock lock(mutex_);
    return log_;
  }

 private:
  Mutex mutex_;
  std::vector<std::string> log_;
};

TEST_F(MembershipTest, EveryProcessHasTheMapOfTheNodesThatLive) {
  const EtcdForTest etcd;
  const auto engine = Engine(etcd, {Partitioner::kHash, 2});
  EXPECT_FALSE(engine->WaitForMap(0, 0).has_value()) << "there is no node";
  const auto a = Node(etcd, kNodeA);
  // The node may write the first map. Then the engine adds its wishes in another one.
  ASSERT_TRUE(AwaitCluster([&] { return AwaitNodes(engine.get(), {kNodeA}).copies == 2; }));
  auto b = Node(etcd, kNodeB);
  const StoreMap both = AwaitNodes(engine.get(), {kNodeA, kNodeB});
  EXPECT_EQ(AwaitNodes(a.get(), {kNodeA, kNodeB}), both);
  EXPECT_EQ(AwaitNodes(b.get(), {kNodeA, kNodeB}), both);
  EXPECT_EQ(both.partitioner, Partitioner::kHash);
  EXPECT_EQ(both.copies, 2u);
  EXPECT_THAT(etcd.Ctl("get kvasir/map"), HasSubstr(MapToJson(both)));

  b = nullptr;
  const StoreMap one = AwaitNodes(engine.get(), {kNodeA});
  EXPECT_EQ(one.epoch, both.epoch + 1);
  EXPECT_EQ(one.previous, both.nodes);
  EXPECT_EQ(engine->WaitForMap(both.epoch, kNever), one);
  engine->StopWaiting();
  EXPECT_FALSE(engine->WaitForMap(one.epoch, kNever).has_value());
  EXPECT_TRUE(log().empty());
}

TEST_F(MembershipTest, ANodeThatIsSilentLeavesTheMap) {
  const EtcdForTest etcd;
  const auto engine = Engine(etcd);
  const auto a = Node(etcd, kNodeA);
  EtcdClient client(*ParseEtcdUrl(etcd.url()));
  const auto announce = [&](int64_t seconds) {
    return client.Write("kvasir/nodes/" + kNodeB, R"({"weight":1})", *client.GrantLease(seconds));
  };
  ASSERT_TRUE(announce(600).ok());  // A short lease could end before the node is in a map.
  AwaitNodes(engine.get(), {kNodeA, kNodeB});
  ASSERT_TRUE(announce(2).ok());
  AwaitNodes(engine.get(), {kNodeA});
}

TEST_F(MembershipTest, WithoutEtcdTheLastMapStaysAndALostMapIsWrittenAgain) {
  EtcdForTest etcd;
  const auto engine = Engine(etcd);
  const auto a = Node(etcd, kNodeA);
  const auto b = Node(etcd, kNodeB);
  const StoreMap before = AwaitNodes(engine.get(), {kNodeA, kNodeB});
  AwaitNodes(a.get(), {kNodeA, kNodeB});
  AwaitNodes(b.get(), {kNodeA, kNodeB});
  etcd.Kill();
  EXPECT_TRUE(AwaitCluster([&] { return log().size() == 3; }));
  for (const std::string& line : log()) EXPECT_THAT(line, HasSubstr("known so far stay in use"));
  EXPECT_THAT(engine->problem(), HasSubstr("Connection refused"));
  EXPECT_EQ(engine->WaitForMap(0, kNever), before);

  etcd.Clear();
  etcd.Start();
  EXPECT_TRUE(AwaitCluster([&] { return log().size() == 6; }));
  for (size_t i = 3; i < log().size(); ++i) EXPECT_EQ(log()[i], "etcd works again");
  const auto is_back = [&] {
    const std::string all = etcd.Ctl("get --prefix kvasir");
    return all.find("nodes/" + kNodeA) != std::string::npos &&
           all.find("nodes/" + kNodeB) != std::string::npos &&
           all.find("\"epoch\"") != std::string::npos;
  };
  EXPECT_TRUE(AwaitCluster(is_back)) << etcd.Ctl("get --prefix kvasir");
  EXPECT_GE(AwaitNodes(engine.get(), {kNodeA, kNodeB}).epoch, before.epoch);
}

TEST_F(MembershipTest, OpenSaysWhyEtcdCannotBeUsed) {
  const EtcdForTest etcd;
  Membership::Options options = OptionsFor(etcd);
  options.etcd = *ParseEtcdUrl("etcd://127.0.0.1:1");
  EXPECT_THAT(std::string(MessageOf(Membership::Open(options).status())),
              HasSubstr("127.0.0.1:1 cannot be used: Connection refused"));
  options.may_be_down = true;
  EXPECT_TRUE(Membership::Open(options).ok());
}

TEST_F(MembershipTest, ADrainedNodeLeavesTheMapAndGoesOnAnswering) {
  const EtcdForTest etcd;
  const auto engine = Engine(etcd);
  const auto a = Seat(etcd, 1);
  const auto b = Seat(etcd, 2);
  AwaitNodes(engine.get(), {kNodeA, kNodeB});
  NodeReport report;
  report.memory_blocks = 5;
  report.stored_bytes = uint64_t{1} << 40;
  a->Update(report);

  const std::string entry = etcd.Ctl("get --print-value-only kvasir/nodes/" + kNodeA);
  const std::string control = NodeFromJson(kNodeA, entry).value().control;
  const NodeReport fetched = FetchNodeReport(control).value();
  report.uptime_seconds = fetched.uptime_seconds;  // The seat sets it.
  EXPECT_EQ(fetched, report);
  ASSERT_TRUE(RequestDrain(control).ok());
  a->Update(report);
  AwaitNodes(engine.get(), {kNodeB});
  report.draining = true;
  EXPECT_EQ(FetchNodeReport(control)->memory_blocks, 5u);
  EXPECT_TRUE(FetchNodeReport(control)->draining);
  EXPECT_THAT(log(), ElementsAre(HasSubstr("draining")));
  EXPECT_FALSE(ControlServer::Listen(control).ok()) << "the port is taken";
}

}  // namespace
}  // namespace kvasir
