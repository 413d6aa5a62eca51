#include "door/key_file.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <fstream>
#include <string>
#include <utility>
#include <vector>

namespace kvasir {
namespace {

using ::testing::ElementsAre;
using ::testing::Field;
using ::testing::HasSubstr;
using ::testing::Not;

StatusOr<std::vector<KeyEntry>> KeysOfFile(const std::string& text,
                                           const std::vector<std::string>& given = {}) {
  const std::string path = fmt::format("{}kvasir-keys-{}", ::testing::TempDir(), ::getpid());
  std::ofstream(path) << text;
  StatusOr<std::vector<KeyEntry>> keys = ReadKeys(given, path);
  std::remove(path.c_str());
  return keys;
}

auto IsKey(const std::string& key) { return Field(&KeyEntry::key, key); }

TEST(KeyFile, ItsKeysFollowThoseOfTheOption) {
  const auto keys = KeysOfFile("# team\r\nsk-1\r\n\r\n  sk-2  # Bob\n\"two words\"\n", {"sk-0"});
  ASSERT_EQ(keys.status(), OkStatus());
  EXPECT_THAT(*keys, ElementsAre(IsKey("sk-0"), IsKey("sk-1"), IsKey("sk-2"), IsKey("two words")));
}

TEST(KeyFile, SettingsBelongToTheKeyOfTheirLine) {
  const auto keys = KeysOfFile(
      "sk-1 name=bob cache=r.and-d role=router max-requests=2 tokens-per-minute=30 "
      "computed-tokens-per-minute=400\nsk-2\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1"), IsKey("sk-2")));
  EXPECT_EQ(keys->front().name, "bob");
  EXPECT_EQ(keys->front().key_group, "r.and-d");
  EXPECT_EQ(keys->back().key_group, "");
  EXPECT_EQ(keys->front().role, KeyRole::kRouter);
  EXPECT_EQ(keys->front().limits.max_requests, 2U);
  EXPECT_EQ(keys->front().limits.tokens_per_minute, 30U);
  EXPECT_EQ(keys->front().limits.computed_tokens_per_minute, 400U);
  EXPECT_EQ(keys->back().role, KeyRole::kClient);
  EXPECT_EQ(keys->back().limits.max_requests, 0U);
}

TEST(KeyFile, AnIdMayBeAnyEarlierKey) {
  const auto keys = KeysOfFile(
      "sk-1 id=sk-0 role=admin\n\"new key\" id=\"old key\" disabled\n\"sk-new\" disabled "
      "id='sk-master'\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1"), IsKey("new key"), IsKey("sk-new")));
  EXPECT_THAT(*keys, ElementsAre(Field(&KeyEntry::id, "sk-0"), Field(&KeyEntry::id, "old key"),
                                 Field(&KeyEntry::id, "sk-master")));
  EXPECT_EQ(keys->front().role, KeyRole::kAdmin);
  EXPECT_EQ(std::ranges::count(*keys, true, &KeyEntry::is_disabled), 2);
}

TEST(KeyFile, TheLinesOfOneAccountMustAgree) {
  EXPECT_EQ(KeysOfFile("sk-1 name=a disabled\nsk-2 id=sk-1 name=a\n").status(), OkStatus());
  for (const char* text : {"sk-1 name=a\nsk-2 id=sk-1 name=b", "sk-2 id=sk-1 role=admin\nsk-1",
                           "sk-2 id=sk-1 cache=a\nsk-3 id=sk-1", "sk-1\nsk-1 disabled",
                           "sk-2 id=sk-1\nsk-3 id=sk-2", "sk-3 id=sk-2\nsk-2 id=sk-1"}) {
    EXPECT_THAT(std::string(MessageOf(KeysOfFile(text).status())), HasSubstr(":2: ")) << text;
  }
  EXPECT_FALSE(KeysOfFile("sk-2 id=sk-1 role=admin", {"sk-1"}).ok());
}

TEST(KeyFile, AnErrorNamesTheLineButNeverShowsIt) {
  for (const auto& [line, problem] : {std::pair{"sk-hidden for bob", "several words"},
                                      {"sk-hidden name=a cahce=b", "setting that is unknown"},
                                      {"sk-hidden cache = b", "has a blank"},
                                      {"sk-hidden cache=\"my team\"", "has a blank"},
                                      {"API_KEY=sk-hidden", "names a variable"},
                                      {"${hidden}", "placeholder"},
                                      {";sk-hidden", "comment"},
                                      {"sk-hidden max-requests=0", "above 0"},
                                      {"sk-hidden max-requests=99999999999999999999", "above 0"},
                                      {"sk-hidden name=a name=b", "twice"},
                                      {"sk-1 id=hidden", "put it in quotes"},
                                      {"sk-1 id=${hidden}", "placeholder"},
                                      {"sk-hidden id=", "is empty"},
                                      {"sk-hidden cache=a cache=b", "twice"},
                                      {"sk-hidden cache=", "name of a group"},
                                      {"sk-hidden cache=a/b", "name of a group"},
                                      {"sk-hidden cache=a,b", "name of a group"},
                                      {"sk-hidden cache=Off", "leave it out"},
                                      {"sk-1 cache=a", "not the same cache="},
                                      {"sk-hidden max-requests＝4", "＝"},
                                      {"sk-hidden role=boss", "must be router or admin"},
                                      {"name=hidden role=router", "no key before"},
                                      {"\"\"", "is empty"}}) {
    const std::string message(MessageOf(KeysOfFile(fmt::format("sk-1\n{}\n", line)).status()));
    EXPECT_THAT(message, HasSubstr(":2: ")) << line;
    EXPECT_THAT(message, HasSubstr(problem)) << line;
    EXPECT_THAT(message, Not(HasSubstr("hidden"))) << line;
  }
}

TEST(KeyFile, FullWidthSpacesAndCommentSignsAreSyntaxOutsideQuotes) {
  const auto keys = KeysOfFile(
      "＃team\nsk-1\u3000#研发\nsk-2\u3000name=bob\u3000＃ x\n\"密\u3000＃钥\"\u3000＃x\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1"), IsKey("sk-2"), IsKey("密\u3000＃钥")));
  EXPECT_EQ((*keys)[1].name, "bob");
}

TEST(KeyFile, ALineInAnotherScriptIsAHeadingAndNeverOpensTheServer) {
  for (const std::string heading :
       {"API密钥：", "Ключи API", "キー", "API\xC3\xDC\xD4\xBF\xA3\xBA"}) {
    const auto keys = KeysOfFile(heading + "\nsk-1\nsk-2é\nsk-3\xE9\n");
    ASSERT_EQ(keys.status(), OkStatus());
    EXPECT_THAT(*keys, ElementsAre(IsKey("sk-1"), IsKey("sk-2é"), IsKey("sk-3\xE9")));
    EXPECT_FALSE(KeysOfFile(heading).ok());
    EXPECT_FALSE(KeysOfFile(heading + " role=router\nsk-1\n").ok());
  }
}

TEST(KeyFile, ATitleOrASettingIsNoKeyOnAnyLine) {
  for (const char* line :
       {"Sales", "PRODUCTION", "alice name=alice", "sk-master", "API-Schlüssel",
        "nineteen-characters", "ääääääääää-ä", "Column1", "cache=team1", "max-requests=4",
        "Tokens_Per_Minute=4", "«sk-2»", "<API_KEY_1>", "your-api-key-goes-here"}) {
    for (const std::string& text :
         {fmt::format("{}\nsk-1\n", line), fmt::format("sk-1\n{}\n", line), std::string(line)}) {
      EXPECT_THAT(std::string(MessageOf(KeysOfFile(text).status())), HasSubstr("put it in quotes"))
          << text;
    }
  }
}

TEST(KeyFile, AKeyHasADigitOrTwentyCharactersOrQuotes) {
  const auto keys =
      KeysOfFile("Secret123\na1\n$2b9xQ\ntwenty-of-characters\n\"Sales\"\n'cache=a'\n");
  ASSERT_EQ(keys.status(), OkStatus());
  EXPECT_THAT(*keys, ElementsAre(IsKey("Secret123"), IsKey("a1"), IsKey("$2b9xQ"),
                                 IsKey("twenty-of-characters"), IsKey("Sales"), IsKey("cache=a")));
  EXPECT_EQ(KeysOfFile("\"secret\"\n").status(), OkStatus());
}

TEST(KeyFile, NoSourceWithoutKeysOpensTheServer) {
  EXPECT_FALSE(KeysOfFile("# none yet\n").ok());
  EXPECT_FALSE(ReadKeys({""}, "").ok());
  EXPECT_FALSE(ReadKeys({}, ::testing::TempDir() + "kvasir-no-such-file").ok());
}

// The address sanitizer judges the reads at the ends of these texts.
TEST(KeyFile, AFileThatIsCutAnywhereGivesKeysOrAnError) {
  const std::string text = "# Key\n'sk 1' name=bob max-requests=2 # x\n\"sk-2\" role=router\n";
  for (size_t begin = 0; begin < text.size(); ++begin) {
    for (const std::string& part : {text.substr(0, begin), text.substr(begin)}) {
      const auto keys = KeysOfFile(part);
      if (!keys.ok()) continue;
      EXPECT_FALSE(keys->empty()) << part;
      EXPECT_THAT(*keys, Not(::testing::Contains(IsKey("")))) << part;
    }
  }
}

}  // namespace
}  // namespace kvasir
