#include "door/keys_in_force.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::StartsWith;

class KeysInForceTest : public testing::Test {
 protected:
  static constexpr const char* kFirstFile = "'ann' max-requests=2\n'ben'\n";

  // The keys that work after the file has given `bytes`.
  std::vector<std::string> After(const StatusOr<std::string>& bytes, TimeUs now = 0) {
    keys_.Update(bytes, now);
    std::vector<std::string> working;
    for (const KeyEntry& entry : keys_.keys()) {
      if (!entry.is_disabled) working.push_back(entry.key);
    }
    return working;
  }

  KeysInForce keys_{{}, "keys", *ParseKeyFile({}, "keys", kFirstFile).keys};
};

TEST_F(KeysInForceTest, AWithdrawnKeyEndsAlthoughAnotherLineIsInvalid) {
  EXPECT_THAT(After("'ann' max-requests=2\nshort\n"), ElementsAre("ann"));
  EXPECT_THAT(keys_.problem(), StartsWith("keys:2: "));
}

TEST_F(KeysInForceTest, NobodyGainsAKeyOrARightFromARefusedFile) {
  EXPECT_THAT(After("'ann'\n'ben' role=admin\n'new'\nshort\n"), IsEmpty());
  EXPECT_THAT(After(std::string(kFirstFile) + "short\n"), IsEmpty());
  EXPECT_THAT(After(kFirstFile), ElementsAre("ann", "ben"));
  EXPECT_EQ(keys_.problem(), "");
}

TEST_F(KeysInForceTest, ALineThatDisablesAKeyCountsEvenIfItIsInvalid) {
  EXPECT_THAT(After(std::string(kFirstFile) + "'ben' Disabled\n"), ElementsAre("ann"));
}

TEST_F(KeysInForceTest, ACarriageReturnCannotHideThatAKeyIsDisabled) {
  for (const char* end : {"\r disabled", "\r\r disabled", "\r name=ben Disabled", "\ndisabled",
                          " # Ben\r disabled", "\r disabled since May"}) {
    ASSERT_THAT(After(kFirstFile), ElementsAre("ann", "ben"));
    EXPECT_THAT(After(fmt::format("'ann' max-requests=2\r\n'ben'{}\n", end)), ElementsAre("ann"))
        << end;
    EXPECT_THAT(keys_.problem(), StartsWith("keys:2: a line end or a carriage return"));
  }
}

TEST_F(KeysInForceTest, DisablingAWithdrawnLineEndsNoOtherKey) {
  EXPECT_THAT(After(std::string(kFirstFile) + "# 'carol'\r disabled\n"), ElementsAre("ann", "ben"));
}

TEST_F(KeysInForceTest, ASecondLineGivesAKeyNoRole) {
  After(std::string(kFirstFile) + "'ben' role=admin\n");
  EXPECT_EQ(keys_.state(), KeysInForce::FileState::kRefused);
  EXPECT_EQ(keys_.keys().back().role, KeyRole::kClient);
}

TEST_F(KeysInForceTest, TheLastKeyEndsAndTheListStaysClosed) {
  EXPECT_THAT(After("# 'ann'\n"), IsEmpty());
  EXPECT_FALSE(ApiKeys(keys_.keys()).Admits(HttpRequest()));
}

TEST_F(KeysInForceTest, AMissingOrEmptyFileKeepsItsKeysForFiveSeconds) {
  EXPECT_THAT(After(NotFound("keys: missing"), 1'000'000), ElementsAre("ann", "ben"));
  EXPECT_THAT(After("", 5'999'999), ElementsAre("ann", "ben"));
  EXPECT_THAT(After("", 6'000'000), IsEmpty());
  EXPECT_THAT(After(kFirstFile, 7'000'000), ElementsAre("ann", "ben"));
  EXPECT_THAT(After("", 8'000'000), ElementsAre("ann", "ben"));
}

TEST_F(KeysInForceTest, AKeyOfTheCommandLineOutlastsTheFileUnlessThatHadLimitedIt) {
  const std::vector<std::string> given = {"ann", "own"};
  KeysInForce keys(given, "keys", *ParseKeyFile(given, "keys", kFirstFile).keys);
  keys.Update("short\n", 0);
  for (const KeyEntry& entry : keys.keys()) EXPECT_EQ(entry.is_disabled, entry.key != "own");
}

}  // namespace
}  // namespace kvasir
