#include <gtest/gtest.h>
#include <sqlite3.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <numeric>
#include <random>
#include <set>

#include "store/records/record_chain.h"
#include "store/records/record_store.h"
#include "store/root_owners.h"

namespace kvasir {
namespace {

std::string Digits(int number) { return fmt::format("{:032x}", number); }

// With its row, it takes 1,000 bytes.
Record TextRecord(int name, int owner, int account, TimeUs stamp) {
  return {Digits(name),
          Digits(1000 + owner),
          Digits(2000 + owner),
          Digits(3000 + account),
          stamp,
          stamp + 1000,
          std::string(1000 - RecordTable::kRowBytes, 'x')};
}

std::set<int> HeldTexts(RecordTable& table) {
  std::set<int> held;
  for (int name = 0; name < 100; ++name) {
    if (!table.Find({{Digits(name)}, {}}).value().empty()) held.insert(name);
  }
  return held;
}

TEST(Records, NoKeyAndNoClientDisplacesOneThatIsBelowItsShare) {
  RecordTable table({{}, 6000});
  for (const int name : {0, 1}) ASSERT_TRUE(table.Merge(TextRecord(name, 0, 0, name)).ok());
  ASSERT_TRUE(table.Merge(TextRecord(2, 1, 1, 2)).ok());
  for (int name = 3; name < 50; ++name) ASSERT_TRUE(table.Merge(TextRecord(name, 2, 1, name)).ok());
  EXPECT_EQ(HeldTexts(table), (std::set{0, 1, 2, 47, 48, 49}));

  Record large = TextRecord(50, 2, 1, 50);
  large.sealed.resize(5000);
  EXPECT_EQ(table.Merge(large).status().code(), StatusCode::kResourceExhausted);
  EXPECT_EQ(HeldTexts(table), (std::set{0, 1, 2, 47, 48, 49}));

  // Invented clients divide only their own key's share.
  for (int name = 51; name < 100; ++name)
    table.Merge(TextRecord(name, name, 1, name)).IgnoreError();
  EXPECT_TRUE(std::ranges::includes(HeldTexts(table), std::set{0, 1}));
  ASSERT_TRUE(table.Expire(1000).ok());
  EXPECT_EQ(*HeldTexts(table).begin(), 1);
}

TEST(Records, MergingInAnyOrderGivesTheSameTexts) {
  std::vector<Record> records;
  records.reserve(16);
  for (int name = 0; name < 12; ++name) records.push_back(TextRecord(name, name % 3, 0, name));
  // A deletion with an earlier stamp, two clears of one scope, and a clear of an owner.
  for (const auto& [name, stamp] : {std::pair{5, 0}, {1000, 3}, {1000, 6}, {2001, 4}}) {
    records.emplace_back(TextRecord(name, name % 1000 % 3, 0, stamp)).sealed.clear();
  }
  for (uint32_t seed = 0; seed < 20; ++seed) {
    RecordTable table({{}, 100'000});
    std::mt19937 random(seed);
    for (int round = 0; round < 2; ++round) {
      std::shuffle(records.begin(), records.end(), random);
      for (const Record& record : records) ASSERT_TRUE(table.Merge(record).ok());
      EXPECT_EQ(HeldTexts(table), (std::set{2, 7, 8, 9, 10, 11})) << seed;
    }
  }
}

TEST(Records, DamageIsNoticedEverywhereButInTheExpiry) {
  for (const RecordCodec& codec : {RecordCodec(std::nullopt), RecordCodec(BlockCodec::Key{7})}) {
    Record record = TextRecord(1, 2, 3, 4);
    codec.Seal("two\nlines", &record);
    const std::string bytes = record.Encode();
    EXPECT_EQ(codec.Open(Record::Decode(bytes).value_or(Record())), "two\nlines");
    for (size_t at = 0; at < bytes.size(); ++at) {
      std::string changed = bytes;
      changed[at] ^= 1;
      for (const auto& read : {Record::Decode(changed), Record::Decode(bytes.substr(0, at))}) {
        if (!read.has_value() || read->expires_at != record.expires_at) continue;
        EXPECT_FALSE(read->is_tombstone() || codec.Open(*read).has_value()) << at;
      }
    }
  }
}

TEST(Records, TheQuotaDisplacesTheLeastRecentlyUsedConversationAsAWhole) {
  RecordTable table({{}, 6000});
  for (int name = 0; name < 6; ++name) ASSERT_TRUE(table.Merge(TextRecord(name, 0, 0, name)).ok());
  ASSERT_TRUE(table.Renew({Digits(3), Digits(4), Digits(5)}, 1006, 6).ok());
  ASSERT_TRUE(table.Renew({Digits(0), Digits(1), Digits(2)}, 1007, 7).ok());
  ASSERT_TRUE(table.Merge(TextRecord(6, 0, 0, 7)).ok());
  EXPECT_EQ(HeldTexts(table), (std::set{0, 1, 2, 6}));
  EXPECT_EQ(table.numbers().displaced_count, 3);
  // A conversation never displaces itself.
  for (const int name : {7, 8, 9}) EXPECT_EQ(table.Merge(TextRecord(name, 0, 0, 7)).ok(), name < 9);
  EXPECT_EQ(HeldTexts(table), (std::set{0, 1, 2, 6, 7, 8}));
}

TEST(Records, OnlyTheKeyWithTheMostTombstonesLosesAny) {
  RecordTable table({{}, 2000});
  std::vector<Record> tombstones;
  for (int i = 0; i < (1 << 17) + 3; ++i) {
    const int key = std::min(i, 1);
    tombstones.emplace_back(TextRecord(i < 10 ? i : 10'000 + i, key, key, i)).sealed.clear();
  }
  ASSERT_TRUE(table.MergeWithoutDisplacing(tombstones).ok());
  EXPECT_TRUE(table.Tend(60'000'000));
  EXPECT_EQ(table.numbers().dropped_tombstone_count, 3);
  for (int name = 0; name < 10; ++name)
    EXPECT_EQ(table.Find({{}, {Digits(name)}})->empty(), name >= 1 && name <= 3) << name;
}

TEST(Records, AClockThatIsFarAheadDeletesNothingForAnHour) {
  constexpr TimeUs kYear = 12 * kRecordLifeUs, kHour = 3'600'000'000;
  RecordTable table({{}, 6000});
  ASSERT_TRUE(table.Merge(TextRecord(0, 0, 0, 0)).ok());
  for (const TimeUs now : {kYear, kYear + kHour - 1, TimeUs{5}, kYear + kHour}) table.Tend(now);
  EXPECT_EQ(HeldTexts(table), std::set{0});
  table.Tend(kYear + 2 * kHour);
  EXPECT_TRUE(HeldTexts(table).empty());
  EXPECT_EQ(table.numbers().expired_count, 1);
}

TEST(Records, AFullDiskQuotaSpendsTheReserve) {
  std::string folder = testing::TempDir() + "records-XXXXXX";
  ASSERT_NE(::mkdtemp(folder.data()), nullptr);
  RecordTable table({FolderDisk::Of(folder)});
  table.Tend(60'000'000);
  static int writes_until_failure = 0;
  const auto write = +[](int file, const void* bytes, size_t count, off_t at) -> ssize_t {
    if (writes_until_failure-- != 0) return ::pwrite(file, bytes, count, at);
    errno = EDQUOT;
    return -1;
  };
  sqlite3_vfs* const system = sqlite3_vfs_find(nullptr);
  system->xSetSystemCall(system, "pwrite64", reinterpret_cast<sqlite3_syscall_ptr>(write));
  for (int name = 0; name < 60; name += 3) {  // It fails in a statement, or in the commit.
    Record record = TextRecord(name, 0, 0, name);
    EXPECT_TRUE(table.Merge(record).ok());
    record.sealed.clear();
    writes_until_failure = name;
    EXPECT_EQ(table.Merge(record).status(), OkStatus()) << name;
    EXPECT_LT(writes_until_failure, 0);
  }
  system->xSetSystemCall(system, "pwrite64", nullptr);
  EXPECT_TRUE(HeldTexts(table).empty());
  std::filesystem::remove_all(folder);
}

class RecordsOnDisk : public testing::Test {
 protected:
  void SetUp() override { ASSERT_NE(::mkdtemp(folder_.data()), nullptr); }
  void TearDown() override {
    sqlite3_vfs* const system = sqlite3_vfs_find(nullptr);
    system->xSetSystemCall(system, "pwrite64", nullptr);
    std::filesystem::remove_all(folder_);
  }

  // From now on, SQLite's writes are counted, and fail while `refuses_writes` is set.
  static void WatchWrites() {
    refuses_writes = false;
    const auto write = +[](int file, const void* bytes, size_t count, off_t at) -> ssize_t {
      written_bytes += count;
      if (!refuses_writes) return ::pwrite(file, bytes, count, at);
      errno = EROFS;
      return -1;
    };
    sqlite3_vfs* const system = sqlite3_vfs_find(nullptr);
    system->xSetSystemCall(system, "pwrite64", reinterpret_cast<sqlite3_syscall_ptr>(write));
  }

  // Runs a statement as another process would, and returns the first number of its result.
  int64_t Sql(const char* sql) const {
    sqlite3* database = nullptr;
    sqlite3_open((folder_ + "/responses.db").c_str(), &database);
    int64_t number = 0;
    const auto take = +[](void* to, int /*count*/, char** values, char** /*names*/) {
      *static_cast<int64_t*>(to) = std::stoll(values[0]);
      return 0;
    };
    EXPECT_EQ(sqlite3_exec(database, sql, take, &number, nullptr), SQLITE_OK) << sql;
    sqlite3_close(database);
    return number;
  }

  static inline size_t written_bytes = 0;
  static inline bool refuses_writes = false;
  // In memory if possible, because these tests would mostly wait for fsync.
  std::string folder_ =
      (::access("/dev/shm", W_OK) == 0 ? "/dev/shm/" : testing::TempDir()) + "records-XXXXXX";
};

TEST_F(RecordsOnDisk, ATurnWritesNoMoreInALongConversation) {
  RecordTable table({FolderDisk::Of(folder_)});
  WatchWrites();
  std::vector<std::string> history;
  std::vector<size_t> bytes;
  for (int turn = 0; turn < 300; ++turn) {
    written_bytes = 0;
    ASSERT_TRUE(table.Renew(history, turn + 1000, turn).ok());
    ASSERT_TRUE(table.Merge(TextRecord(turn, 0, 0, turn)).ok());
    history.push_back(Digits(turn));
    bytes.push_back(written_bytes);
  }
  // The indexes gain a level, and sometimes split a page.
  EXPECT_LT(std::reduce(bytes.end() - 20, bytes.end()),
            std::reduce(bytes.begin() + 10, bytes.begin() + 30) * 3 / 2);
  EXPECT_EQ(RecordTable({FolderDisk::Of(folder_)}).Find({{Digits(0)}, {}})->at(0).expires_at, 1299);
}

// The judge is the table in memory, which rewrites every text that it renews.
TEST_F(RecordsOnDisk, BranchingConversationsExpireAndAreDisplacedAsInMemory) {
  for (const uint64_t quota : {uint64_t{25'000}, uint64_t{1'000'000}}) {
    std::filesystem::remove_all(folder_);
    RecordTable disk({FolderDisk::Of(folder_), quota}), memory({{}, quota});
    std::mt19937 random(1);
    std::vector<std::vector<std::string>> chains = {{}};
    RecordQuery all;
    for (int turn = 0; turn < 150; ++turn) {
      const TimeUs now = TimeUs{40} * turn;
      const size_t back = random() % std::min<size_t>(chains.size(), random() % 4 == 0 ? 30 : 3);
      std::vector<std::string> chain = chains[random() % 8 == 0 ? 0 : chains.size() - 1 - back];
      Record deletion = TextRecord(static_cast<int>(random() % 400), 0, 0, now);
      deletion.sealed.clear();
      std::vector<std::vector<std::string>> held;
      all.texts.push_back(Digits(turn));
      for (RecordTable* table : {&disk, &memory}) {
        ASSERT_TRUE(table->Renew(chain, now + 1000, now).ok());
        table->Merge(TextRecord(turn, 0, 0, now)).IgnoreError();
        ASSERT_TRUE(table->Merge(deletion).ok());
        for (bool more = true; more;) more = table->Expire(now).value();
        held.emplace_back();
        const std::vector<Record> found = table->Find(all).value();
        for (const Record& text : found)
          held.back().push_back(fmt::format("{} {}", text.name, text.expires_at));
      }
      ASSERT_EQ(held[0], held[1]) << "turn " << turn;
      chain.push_back(Digits(turn));
      chains.push_back(chain);
    }
    EXPECT_GT(disk.numbers().displaced_count + disk.numbers().expired_count, 50);
    EXPECT_GT(Sql("SELECT count(*) FROM conversations"), 0);
    EXPECT_EQ(Sql("DELETE FROM records; SELECT count(*) FROM conversations"), 0);
  }
}

TEST_F(RecordsOnDisk, TheTombstonesOfAnEarlierReleaseLeaveTheQuotaToTexts) {
  Record deletion = TextRecord(0, 0, 0, 0);
  deletion.sealed.clear();
  ASSERT_TRUE(RecordTable({FolderDisk::Of(folder_)}).Merge(deletion).ok());
  Sql("UPDATE records SET bytes = 1000");
  RecordTable table({FolderDisk::Of(folder_), 1500});
  EXPECT_EQ(table.Merge(TextRecord(1, 0, 0, 1)).status(), OkStatus());
}

TEST_F(RecordsOnDisk, AnEarlierReleasesFileOpensWhileNothingCanBeWritten) {
  ASSERT_TRUE(RecordTable({FolderDisk::Of(folder_)}).Merge(TextRecord(0, 0, 0, 0)).ok());
  Sql("DROP TRIGGER forget_turn; DROP VIEW renewed; DROP TABLE turns; DROP TABLE conversations");
  WatchWrites();
  refuses_writes = true;
  RecordTable table({FolderDisk::Of(folder_)});
  EXPECT_EQ(HeldTexts(table), std::set{0});
  refuses_writes = false;
  ASSERT_TRUE(table.Renew({Digits(0)}, 2000, 1).ok());
  EXPECT_EQ(RecordTable({FolderDisk::Of(folder_)}).Find({{Digits(0)}, {}})->at(0).expires_at, 2000);
}

TEST_F(RecordsOnDisk, OnlyAStoredTextEndsTheProblemOfOneThatFailed) {
  RecordTable table({FolderDisk::Of(folder_)});
  Record first = TextRecord(0, 0, 0, 0);
  ASSERT_TRUE(table.Merge(first).ok());
  WatchWrites();
  refuses_writes = true;
  ASSERT_FALSE(table.Merge(TextRecord(1, 0, 0, 1)).ok());
  refuses_writes = false;
  ASSERT_TRUE(table.Renew({Digits(0)}, 2000, 1).ok() && table.Merge(first).ok());
  first.sealed.clear();
  ASSERT_TRUE(table.Merge(first).ok());
  EXPECT_NE(table.numbers().problem, "");
  ASSERT_TRUE(table.Merge(TextRecord(2, 0, 0, 2)).ok());
  EXPECT_EQ(table.numbers().problem, "");
}

TEST_F(RecordsOnDisk, AnImportLeavesOutWhatHasNoRoomAndDisplacesNothing) {
  RecordTable table({FolderDisk::Of(folder_), 2500});
  ASSERT_TRUE(table.Merge(TextRecord(0, 0, 0, 0)).ok());
  const std::vector<Record> texts = {TextRecord(1, 0, 0, 1), TextRecord(2, 0, 0, 2)};
  ASSERT_EQ(table.MergeWithoutDisplacing(texts), OkStatus());
  EXPECT_EQ(HeldTexts(table), (std::set{0, 1}));
}

TEST(RecordStore, WithoutAWritablePlaceItStoresNothingAndSaysWhy) {
  RecordStore store({.refusal = "no folder"});
  const RecordResult result =
      store.Run({RecordRequest::Kind::kPut, "key", "client", "salt", {"a"}, "text"}, 1);
  ASSERT_EQ(result.failures.size(), 1U);
  EXPECT_EQ(result.failures.front().reason, "no folder");
  EXPECT_EQ(store.numbers().problem, "no folder");
}

TEST(RecordChain, OnlyAnUnknownIdIsSoughtAmongTheUnimportedTexts) {
  using enum RecordRequest::Kind;
  RecordChain chain(
      {.database = std::make_unique<RecordStore>(RecordStore::Options()), .find_unimported = [] {
         return std::vector<UnconfirmedDrop>{{"node", "import it", false}};
       }});
  chain.Run({kPut, "key", "client", "salt", {"known"}, "text"}, 1);
  chain.Run({kDelete, "key", "client", "salt", {"deleted"}}, 2);
  EXPECT_TRUE(chain.Run({kGet, "key", "client", "salt", {"known", "deleted"}}, 3).failures.empty());
  EXPECT_EQ(chain.Run({kGet, "key", "client", "salt", {"known", "other"}}, 3).failures.size(), 1U);
}

class RecordStoreTest : public testing::Test {
 protected:
  using enum RecordRequest::Kind;

  bool Do(RecordRequest::Kind kind, std::vector<std::string> ids, TimeUs now,
          const char* text = "first") {
    return store_.Run({kind, "key", "client", "salt", std::move(ids), text}, now).failures.empty();
  }
  std::string Get(const std::string& id, TimeUs now) {
    return store_.Run({kGet, "key", "client", "salt", {id}}, now).texts[id];
  }

  RecordStore store_{RecordStore::Options()};
};

TEST_F(RecordStoreTest, ATextIsNeverOverwrittenAndLivesThirtyDays) {
  ASSERT_TRUE(Do(kPut, {"a"}, 5) && Do(kPut, {"a"}, 6, "second"));
  EXPECT_EQ(Get("a", 2'592'000'000'004), "first");
  EXPECT_EQ(Get("a", 2'592'000'000'005), "");
  ASSERT_TRUE(Do(kDelete, {"a"}, 7));
  EXPECT_FALSE(Do(kPut, {"a"}, 8));
  EXPECT_EQ(Get("a", 9), "");
}

TEST_F(RecordStoreTest, AClearErasesExactlyTheEarlierTextsEvenIfClocksDisagree) {
  ASSERT_TRUE(Do(kPut, {"before"}, 900) && Do(kClearOwner, {}, 500) && Do(kPut, {"after"}, 100));
  EXPECT_EQ(Get("before", 1000), "");
  EXPECT_EQ(Get("after", 1000), "first");
}

TEST_F(RecordStoreTest, AClearLeavesWhatWasStoredAfterItsCallerGaveUp) {
  for (int id = 0; id < 600; ++id) ASSERT_TRUE(Do(kPut, {std::to_string(id)}, 1));
  ASSERT_TRUE(Do(kPut, {"later"}, 20));  // By another server, while the clear's first step hangs.
  RecordRequest clear = {kClearScope, "key", "client", "salt"};
  clear.caller_gives_up_at = 10;
  RecordResult result = store_.Run(clear, 5);
  while (result.next_step != nullptr) result = result.next_step(30);
  EXPECT_EQ(Get("599", 31), "");
  EXPECT_EQ(Get("later", 31), "first");
}

TEST_F(RecordStoreTest, ARenewalRevivesNothing) {
  ASSERT_TRUE(Do(kPut, {"expired"}, 1) && Do(kPut, {"kept"}, 5) && Do(kPut, {"deleted"}, 5) &&
              Do(kDelete, {"deleted"}, 6));
  ASSERT_TRUE(Do(kRenew, {"expired", "kept", "deleted"}, kRecordLifeUs + 2));
  EXPECT_EQ(Get("kept", 2 * kRecordLifeUs + 1), "first");
  EXPECT_EQ(Get("kept", 2 * kRecordLifeUs + 2), "");
  EXPECT_EQ(Get("expired", 2 * kRecordLifeUs) + Get("deleted", 2 * kRecordLifeUs), "");
}

TEST_F(RecordStoreTest, ALargeClearHoldsAtOnceAndIsFinishedEvenWithoutItsCaller) {
  for (int id = 0; id < 600; ++id) ASSERT_TRUE(Do(kPut, {std::to_string(id)}, 1));
  EXPECT_NE(store_.Run({kClearScope, "key", "client", "salt"}, 2).next_step, nullptr);
  EXPECT_EQ(Get("599", 3), "");
  ASSERT_TRUE(Do(kPut, {"later"}, 4));
  for (bool more = true; more;) more = store_.Tend(5);
  EXPECT_EQ(Get("later", 6), "first");
  EXPECT_LT(store_.numbers().bytes, 2 * RecordTable::kRowBytes);
}

TEST(RootOwners, TheKeyWithTheMostSaltsLosesItsOldest) {
  const auto root = [](size_t number) {
    BlockHash hash;
    std::memcpy(hash.bytes.data(), &number, sizeof(number));
    return hash;
  };
  RootOwners owners;
  for (size_t i = 0; i < RootOwners::kMaxCount; ++i)
    ASSERT_FALSE(owners.Add(root(i), root(i), i < 2 ? 0 : 1));
  EXPECT_EQ(owners.Add(root(RootOwners::kMaxCount), root(0), 0), root(2));
}

}  // namespace
}  // namespace kvasir
