#include "library/search_words.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace kvasir {
namespace {

using testing::ElementsAre;

TEST(WordsForSearch, FollowTheScript) {
  EXPECT_THAT(SearchWords("It's 5G!"), ElementsAre("it", "s", "5g"));
  EXPECT_THAT(SearchWords("Beneﬁts, Straße, ＡＢ１"), ElementsAre("benefits", "strasse", "ab1"));
  EXPECT_THAT(SearchWords("东京都x"), ElementsAre("东京", "京都", "x"));
  EXPECT_THAT(SearchWords("библиотеками дом"), ElementsAre("библио", "дом"));
  EXPECT_THAT(SearchWords("Acme™ \xFF 한국어"), ElementsAre("acme", "한국", "국어"));
}

TEST(WordsForSearch, IgnoreWhatWritersMayLeaveOut) {
  EXPECT_THAT(SearchWords("Pro\u00ADbe\u2060zeit \u00AD"), ElementsAre("probezeit"));
  EXPECT_THAT(SearchWords("\u2F08事部\u2ED4"), ElementsAre("人事", "事部", "部门"));
  EXPECT_THAT(SearchWords("كِتَـاب أمر"), ElementsAre("كتاب", "امر"));
  EXPECT_THAT(SearchWords("שָׁלוֹם"), ElementsAre("שלום"));
  EXPECT_THAT(SearchWords("ΏΡΑ ώρα"), ElementsAre("ωρα", "ωρα"));
  EXPECT_THAT(SearchWords("ещё за\u0301мок"), ElementsAre("еще", "замок"));
}

TEST(WordsForSearch, KeepTheMarksThatMakeAnotherWord) {
  EXPECT_THAT(SearchWords("дій мой їх"), ElementsAre("дій", "мой", "їх"));
  EXPECT_THAT(SearchWords("कुल ガス น้"), ElementsAre("कुल", "ガス", "น้"));
}

TEST(WordsForSearch, JoinAWordThatALineDividesButNoRange) {
  EXPECT_THAT(SearchWords("re- ceipt"), ElementsAre("re", "ceipt", "receipt"));
  EXPECT_THAT(SearchWords("Grö-\n\nße"), ElementsAre("grö", "sse", "grösse"));
  EXPECT_THAT(SearchWords("10- 15 e-mail a - b"), ElementsAre("10", "15", "e", "mail", "a", "b"));
}

}  // namespace
}  // namespace kvasir
