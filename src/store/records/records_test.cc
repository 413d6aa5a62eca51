#include <gtest/gtest.h>

#include <algorithm>
#include <random>
#include <set>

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
  RecordTable table({"", 6000});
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
    RecordTable table({"", 100'000});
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
