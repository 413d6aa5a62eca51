#include "cluster/etcd_client.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <fstream>
#include <iterator>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "cluster/etcd_for_test.h"
#include "cluster/etcd_mirror.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;
using ::testing::Not;

EtcdClient ClientOf(const std::string& url) { return EtcdClient(*ParseEtcdUrl(url)); }

std::string ContentOf(const std::string& path) {
  std::ifstream file(path);
  return {std::istreambuf_iterator<char>(file), std::istreambuf_iterator<char>()};
}

TEST(EtcdUrlTest, ReadsServersAndLogin) {
  const StatusOr<EtcdAccess> access = ParseEtcdUrl("etcds://me:a%40b:c@one,two:1,[::1]:2,[::2]");
  ASSERT_TRUE(access.ok()) << access.status();
  EXPECT_TRUE(access->url.tls);
  EXPECT_EQ(access->url.user, "me");
  EXPECT_EQ(access->url.password, "a@b:c");
  EXPECT_EQ(access->url.servers,
            (std::vector<ServerAddress>{{"one", 2379}, {"two", 1}, {"::1", 2}, {"::2", 2379}}));
  for (const char* wrong :
       {"", "a", "http://a", "etcd://", "etcd://a,", "etcd://a:0", "etcd://a:x", "etcd://a:99999",
        "etcd://::1", "etcd://a/b", "etcd://secret@a", "etcd://:secret@a", "etcd://u:secret@a b"}) {
    const Status status = ParseEtcdUrl(wrong).status();
    EXPECT_FALSE(status.ok()) << wrong;
    EXPECT_THAT(std::string(MessageOf(status)), Not(HasSubstr("secret"))) << wrong;
  }
}

class EtcdClientTest : public EtcdTest {};

TEST_F(EtcdClientTest, AnEntryIsSwappedOnlyIfItIsStillTheOneThatWasRead) {
  const EtcdForTest etcd;
  // The first server does not exist.
  EtcdClient client = ClientOf(fmt::format("etcd://127.0.0.1:1,{}", etcd.server()));
  EXPECT_TRUE(*client.Swap("a/map", 0, "first"));
  EXPECT_FALSE(*client.Swap("a/map", 0, "second"));
  const StatusOr<EtcdClient::Range> range = client.Read("a/");
  ASSERT_EQ(range->entries.size(), 1u);
  EXPECT_EQ(range->entries[0].value, "first");
  EXPECT_TRUE(*client.Swap("a/map", range->entries[0].revision, "second"));
  EXPECT_FALSE(*client.Swap("a/map", range->entries[0].revision, "third"));
  EXPECT_THAT(etcd.Ctl("get a/map"), HasSubstr("second"));
}

TEST_F(EtcdClientTest, AnEntryGoesWithItsLease) {
  const EtcdForTest etcd;
  EtcdClient client = ClientOf(etcd.url());
  const int64_t lease = *client.GrantLease(60);
  ASSERT_TRUE(client.Write("a", "1", lease).ok());
  EXPECT_TRUE(*client.RenewLease(lease));
  EXPECT_EQ(client.Read("a")->entries.at(0).lease, lease);
  EXPECT_TRUE(client.RevokeLease(lease).ok());
  EXPECT_TRUE(client.Read("a")->entries.empty());
  EXPECT_FALSE(*client.RenewLease(lease));
}

TEST_F(EtcdClientTest, AMirrorFollowsEtcdThroughRestartsAndCompaction) {
  EtcdForTest etcd;
  EtcdClient client = ClientOf(etcd.url());
  EtcdMirror mirror(&client, "a/");
  const SteadyClock clock;
  const auto follows = [&](const std::string& expected) {
    return AwaitCluster([&] {
      (void)mirror.Update(clock.Now() + 100'000);
      std::string text;
      for (const auto& [key, entry] : mirror.entries()) text += key + "=" + entry.value + " ";
      return text == expected;
    });
  };
  etcd.Ctl("put a/1 x");
  etcd.Ctl("put b/1 x");
  EXPECT_TRUE(follows("a/1=x "));
  etcd.Ctl("put a/2 y");
  EXPECT_TRUE(follows("a/1=x a/2=y "));
  etcd.Ctl("del a/1");
  EXPECT_TRUE(follows("a/2=y "));

  etcd.Kill();
  EXPECT_TRUE(AwaitCluster([&] { return !mirror.Update(clock.Now()).ok(); }));
  EXPECT_EQ(mirror.entries().size(), 1u) << "what was known stays";
  etcd.Start();
  for (int i = 0; i < 5; ++i) etcd.Ctl("put a/3 " + std::to_string(i));
  etcd.Ctl("del a/2");
  EXPECT_THAT(etcd.Ctl("compact 9"), HasSubstr("compacted"));
  EXPECT_TRUE(follows("a/3=4 "));

  etcd.Kill();
  etcd.Clear();
  etcd.Start();
  EXPECT_TRUE(follows(""));
  etcd.Ctl("put a/4 z");
  EXPECT_TRUE(follows("a/4=z "));
}

TEST_F(EtcdClientTest, AForgottenLoginIsRenewed) {
  EtcdForTest etcd;
  etcd.Ctl("user add root:secret");
  etcd.Ctl("auth enable");
  const auto refusal = [](const StatusOr<EtcdClient::Range>& range) {
    EXPECT_EQ(range.status().code(), StatusCode::kInvalidArgument);
    return std::string(MessageOf(range.status()));
  };
  EXPECT_THAT(refusal(ClientOf(etcd.url()).Read("a")), HasSubstr("user name is empty"));
  EXPECT_THAT(refusal(ClientOf("etcd://root:wrong@" + etcd.server()).Read("a")),
              HasSubstr("invalid user ID or password"));
  EtcdClient client = ClientOf("etcd://root:secret@" + etcd.server());
  ASSERT_TRUE(client.Write("a", "1", 0).ok());
  etcd.Kill();
  etcd.Start();
  EXPECT_TRUE(AwaitCluster([&] { return client.Read("a").ok(); }));
  etcd.Ctl("--user root:secret user add other:x");  // This makes all logins invalid, too.
  EXPECT_EQ(client.Read("a")->entries.size(), 1u);
  EXPECT_TRUE(client.Watch("a", 1).ok());
}

TEST_F(EtcdClientTest, ClientsShareOneLoginAndReplaceItWhenEtcdHasLostItsData) {
  EtcdForTest etcd;
  const auto protect = [&] {
    etcd.Ctl("user add root:secret");
    etcd.Ctl("auth enable");
  };
  EtcdClient writer = ClientOf(etcd.url());
  for (int i = 0; i < 100; ++i) ASSERT_TRUE(writer.Write("a", "1", 0).ok());  // A long log.
  protect();
  const EtcdAccess access = *ParseEtcdUrl("etcd://root:secret@" + etcd.server());
  const auto reads = [&] { return EtcdClient(access).Read("a").ok(); };
  std::vector<std::thread> threads(4);
  for (std::thread& thread : threads)
    thread = std::thread([&] { EXPECT_TRUE(AwaitCluster(reads)); });
  for (std::thread& thread : threads) thread.join();
  EXPECT_TRUE(AwaitCluster(reads));
  EXPECT_THAT(ClusterShell("curl -s --noproxy '*' " + etcd.server() +
                           "/metrics | grep 'started_total.*\"Authenticate'"),
              ::testing::EndsWith("} 1\n"));
  etcd.Kill();
  etcd.Clear();
  etcd.Start();
  protect();
  EXPECT_TRUE(AwaitCluster(reads));
}

TEST(EtcdLoginTest, PausesAfterFailuresGrowAndDiffer) {
  EtcdLogin login;
  std::vector<TimeUs> pauses;
  for (TimeUs now = 0, failed_at = 0; pauses.size() < 16; now += 100'000) {
    if (!login.Ask(now).ok()) continue;
    EXPECT_FALSE(login.Ask(now)->is_own) << "one login is in flight";
    login.End(Internal("no answer"), now);
    pauses.push_back(now - std::exchange(failed_at, now));
  }
  for (size_t i = 1; i < pauses.size(); ++i) {
    const TimeUs most = std::min<TimeUs>(TimeUs{500'000} << i, 30'000'000);
    EXPECT_TRUE(pauses[i] >= most / 2 && pauses[i] <= most) << pauses[i];
  }
  EXPECT_LT(std::ranges::count(pauses, pauses.back()), 10);
}

TEST_F(EtcdClientTest, TlsNeedsTheRightCertificatesOnBothSides) {
  char folder[] = "/tmp/kvasir_pem_XXXXXX";
  const std::string pem = std::string(mkdtemp(folder)) + "/";
  ClusterShell("cd " + pem + R"( && new="openssl req -x509 -newkey rsa:2048 -nodes -days 2"
    $new -subj /CN=ca -keyout ca.key -out ca.pem; $new -subj /CN=other -keyout x.key -out other.pem
    for name in server client; do
      openssl req -newkey rsa:2048 -nodes -subj /CN=$name -keyout $name.key -out $name.csr
      echo "subjectAltName=IP:127.0.0.1" > ext
      openssl x509 -req -days 2 -in $name.csr -CA ca.pem -CAkey ca.key -CAcreateserial \
        -extfile ext -out $name.pem
    done)");
  const EtcdForTest etcd({"--cert-file=" + pem + "server.pem", "--key-file=" + pem + "server.key",
                          "--trusted-ca-file=" + pem + "ca.pem", "--client-cert-auth"});
  EtcdAccess access = *ParseEtcdUrl("etcds://" + etcd.server());
  EtcdPem files = {ContentOf(pem + "ca.pem")};
  access.pem.Set(files);
  EXPECT_FALSE(EtcdClient(access).Read("a").ok()) << "without a client certificate";
  files.certificate = ContentOf(pem + "client.pem");
  files.key = ContentOf(pem + "client.key");
  access.pem.Set(files);
  EtcdClient client(access);
  EXPECT_TRUE(AwaitCluster([&] { return client.Write("a", "1", 0).ok(); }));
  EXPECT_EQ(client.Read("a")->entries.size(), 1u);
  files.ca = ContentOf(pem + "other.pem");
  access.pem.Set(files);
  EXPECT_FALSE(EtcdClient(access).Read("a").ok()) << "etcd's certificate is not of this authority";
  std::filesystem::remove_all(pem);
}

TEST_F(EtcdClientTest, InterruptEndsWhatWaits) {
  EtcdForTest etcd;
  EtcdClient client = ClientOf(etcd.url());
  const std::unique_ptr<EtcdWatch> watch = *client.Watch("a", 1);
  std::thread other([&] { client.Interrupt(); });
  EXPECT_FALSE(watch->Next(kNever).ok()) << "it would wait for ever";
  other.join();
  EXPECT_FALSE(client.Read("a").ok());
  client.Resume();
  EXPECT_TRUE(client.Read("a").ok());
}

}  // namespace
}  // namespace kvasir
