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

std::string ProblemOf(const std::string& text) {
  return std::string(MessageOf(KeysOfFile(text).status()));
}

auto IsKey(const std::string& key) { return Field(&KeyEntry::key, key); }

TEST(KeyFile, ItsKeysFollowThoseOfTheOption) {
  const auto keys =
      KeysOfFile("# team\r\nsk-1-of-16-chars\r\n\r\n  sk-2-of-16-chars  # Bob\n\"two words\"\n",
                 {"sk-0-of-16-chars"});
  ASSERT_EQ(keys.status(), OkStatus());
  EXPECT_THAT(*keys, ElementsAre(IsKey("sk-0-of-16-chars"), IsKey("sk-1-of-16-chars"),
                                 IsKey("sk-2-of-16-chars"), IsKey("two words")));
}

TEST(KeyFile, SettingsBelongToTheKeyOfTheirLine) {
  const auto keys = KeysOfFile(
      "sk-1-of-16-chars name=bob cache=r.and-d role=router max-requests=2 tokens-per-minute=30 "
      "computed-tokens-per-minute=400\nsk-2-of-16-chars\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1-of-16-chars"), IsKey("sk-2-of-16-chars")));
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
      "sk-1-of-16-chars id=sk-0-of-16-chars role=admin\n\"new key\" id=\"old key\" "
      "disabled\n\"sk-new\" disabled "
      "id='sk-master'\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1-of-16-chars"), IsKey("new key"), IsKey("sk-new")));
  EXPECT_THAT(*keys,
              ElementsAre(Field(&KeyEntry::id, "sk-0-of-16-chars"), Field(&KeyEntry::id, "old key"),
                          Field(&KeyEntry::id, "sk-master")));
  EXPECT_EQ(keys->front().role, KeyRole::kAdmin);
  EXPECT_EQ(std::ranges::count(*keys, true, &KeyEntry::is_disabled), 2);
}

TEST(KeyFile, TheLinesOfOneAccountMustAgree) {
  EXPECT_EQ(
      KeysOfFile("sk-1-of-16-chars name=a disabled\nsk-2-of-16-chars id=sk-1-of-16-chars name=a\n")
          .status(),
      OkStatus());
  for (const char* text :
       {"sk-1-of-16-chars name=a\nsk-2-of-16-chars id=sk-1-of-16-chars name=b",
        "sk-2-of-16-chars id=sk-1-of-16-chars role=admin\nsk-1-of-16-chars",
        "sk-2-of-16-chars id=sk-1-of-16-chars cache=a\nsk-3-of-16-chars id=sk-1-of-16-chars",
        "sk-1-of-16-chars\nsk-1-of-16-chars disabled",
        "sk-2-of-16-chars id=sk-1-of-16-chars\nsk-3-of-16-chars id=sk-2-of-16-chars",
        "sk-3-of-16-chars id=sk-2-of-16-chars\nsk-2-of-16-chars id=sk-1-of-16-chars"}) {
    EXPECT_THAT(ProblemOf(text), HasSubstr(":2: ")) << text;
  }
  EXPECT_FALSE(
      KeysOfFile("sk-2-of-16-chars id=sk-1-of-16-chars role=admin", {"sk-1-of-16-chars"}).ok());
}

TEST(KeyFile, TwoLinesOfOneKeyMustAgreeInEverySetting) {
  for (const char* setting : {"name=it", "role=admin", "role=router", "cache=a", "id='old'",
                              "max-requests=2", "min-priority=1", "disabled"}) {
    EXPECT_EQ(ProblemOf(fmt::format("'ann' {0}\n'ben'\n'ann' {0}\n", setting)), "");
    for (const std::string& text : {fmt::format("'ann'\n'ben'\n'ann' {}\n", setting),
                                    fmt::format("'ann' {}\n'ben'\n'ann'\n", setting)}) {
      EXPECT_THAT(ProblemOf(text), HasSubstr(":3: this line and line 1 have one key")) << text;
    }
  }
}

TEST(KeyFile, ACommentSignOfAnotherLanguageGivesNoKey) {
  for (const char* sign : {"//", "///", "--", "..", "~~", "/*", "<!--", ";", "%", "!", "'", "\""}) {
    for (const char* blank : {"", " "}) {
      const std::string text = fmt::format("'ann'\n{}{}sk-1-of-16-chars role=admin\n", sign, blank);
      EXPECT_THAT(ProblemOf(text), HasSubstr(":2: ")) << text;
      EXPECT_THAT(ProblemOf(text), HasSubstr("put # before")) << text;
    }
  }
}

TEST(KeyFile, AKeyMayBeginWithOneSignOrHaveACommentSignInQuotes) {
  for (const char* word : {"/sk-1-of-16-chars", "-sk-1-of-16-chars", ".sk-1-of-16-chars",
                           "~sk-1-of-16-chars", "+/sk--1//of-16-chars", "'//sk'", "\"--sk\""}) {
    EXPECT_EQ(ProblemOf(word), "") << word;
  }
}

TEST(KeyFile, TheUsableLinesOfOneAccountHaveEqualLimits) {
  for (const char* limit : {"max-requests=2", "tokens-per-minute=5", "computed-tokens-per-minute=5",
                            "min-priority=1"}) {
    EXPECT_THAT(
        ProblemOf(fmt::format("sk-1-of-16-chars {}\nsk-2-of-16-chars id=sk-1-of-16-chars", limit)),
        HasSubstr("same limits"));
    EXPECT_EQ(ProblemOf(fmt::format(
                  "sk-1-of-16-chars {0}\nsk-2-of-16-chars id=sk-1-of-16-chars {0}", limit)),
              "");
    EXPECT_EQ(ProblemOf(fmt::format(
                  "sk-2-of-16-chars id=sk-1-of-16-chars {}\nsk-1-of-16-chars disabled", limit)),
              "");
  }
}

TEST(KeyFile, AnErrorNamesTheLineButNeverShowsIt) {
  for (const auto& [line, problem] : {std::pair{"'hidden' for bob", "word 2 is not a setting"},
                                      {"'hidden' name=a cahce=b", "word 3 is not a setting"},
                                      {"'hidden' cache = b", "without a blank"},
                                      {"API_KEY=sk-1-of-16-charshidden", "put it in quotes"},
                                      {"${hidden}", "put it in quotes"},
                                      {";sk-1-of-16-charshidden", "put # before"},
                                      {"'hidden' max-requests=0", "above 0"},
                                      {"'hidden' max-requests=99999999999999999999", "above 0"},
                                      {"'hidden' name=a name=b", "twice"},
                                      {"sk-2-of-16-chars id=hidden", "put it in quotes"},
                                      {"'hidden' id=''", "is empty"},
                                      {"'hidden' cache=a cache=b", "twice"},
                                      {"'hidden' cache=", "name of a group"},
                                      {"'hidden' cache=a/b", "name of a group"},
                                      {"'hidden' cache=a,b", "name of a group"},
                                      {"'hidden' cache=Off", "leave it out"},
                                      {"sk-1-of-16-chars cache=a", "not the same cache="},
                                      {"'hidden' max-requests＝4", "in ASCII"},
                                      {"'hidden' role=boss", "must be router or admin"},
                                      {"'hidden\xE9'", "UTF-8"},
                                      {"\"\"", "is empty"}}) {
    const std::string message = ProblemOf(fmt::format("sk-1-of-16-chars\n{}\n", line));
    EXPECT_THAT(message, HasSubstr(":2: ")) << line;
    EXPECT_THAT(message, HasSubstr(problem)) << line;
    EXPECT_THAT(message, Not(HasSubstr("hidden"))) << line;
  }
}

TEST(KeyFile, FullWidthSpacesAndCommentSignsAreSyntaxOutsideQuotes) {
  const auto keys = KeysOfFile(
      "＃team\nsk-1-of-16-chars\u3000#研发\nsk-2-of-16-chars\u3000name=bob\u3000＃ "
      "x\n\"密\u3000＃钥\"\u3000＃x\n");
  ASSERT_EQ(keys.status(), OkStatus());
  ASSERT_THAT(*keys, ElementsAre(IsKey("sk-1-of-16-chars"), IsKey("sk-2-of-16-chars"),
                                 IsKey("密\u3000＃钥")));
  EXPECT_EQ((*keys)[1].name, "bob");
}

TEST(KeyFile, ACommentMayHaveAnyBytes) {
  EXPECT_EQ(ProblemOf("# \xC3\xDC\xD4\xBF\nsk-1-of-16-chars  # Wa\xB3\xEAsa\n"), "");
}

TEST(KeyFile, NoOtherWordThanALongBearerTokenWithADigitIsAKeyOnAnyLine) {
  for (const char* line :
       {"Sales", "alice name=alice", "API-Schlüssel-2027", "API密钥：", "fifteen-chars-1",
        "many-characters-but-no-digit", "Column1", "cache=team-of-2027", "Tokens_Per_Minute=4",
        "«sk-2-of-16-chars»", "<THE_API_KEY_NUMBER_1>", "sk-1-of-16-chars,sk-2-of-16-chars",
        "=1234567890123456"}) {
    for (const std::string& text :
         {fmt::format("{}\nsk-1-of-16-chars\n", line), fmt::format("sk-1-of-16-chars\n{}\n", line),
          std::string(line)}) {
      EXPECT_THAT(ProblemOf(text), HasSubstr("put it in quotes")) << text;
    }
  }
}

TEST(KeyFile, AKeyIsSuchATokenOrHasQuotes) {
  const auto keys = KeysOfFile("sixteen-chars-16\nA.b_c~d+e/f-1234==\n\"Sales\"\n'cache=a'\n");
  ASSERT_EQ(keys.status(), OkStatus());
  EXPECT_THAT(*keys, ElementsAre(IsKey("sixteen-chars-16"), IsKey("A.b_c~d+e/f-1234=="),
                                 IsKey("Sales"), IsKey("cache=a")));
}

TEST(KeyFile, NoSourceWithoutKeysOpensTheServer) {
  EXPECT_FALSE(KeysOfFile("# none yet\n").ok());
  EXPECT_FALSE(ReadKeys({""}, "").ok());
  EXPECT_FALSE(ReadKeys({}, ::testing::TempDir() + "kvasir-no-such-file").ok());
}

// The address sanitizer judges the reads at the ends of these texts.
TEST(KeyFile, AFileThatIsCutAnywhereGivesKeysOrAnError) {
  const std::string text =
      "# Key\n'sk 1' name=bob max-requests=2 # x\n\"sk-2-of-16-chars\" role=router\n";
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
