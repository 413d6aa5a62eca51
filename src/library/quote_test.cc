#include "library/quote.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "base/strings.h"

namespace kvasir {
namespace {

using testing::ElementsAre;

std::vector<std::string> SentencesIn(const std::string& text) {
  std::vector<std::string> texts;
  for (const Quote& sentence : SentencesOf({std::make_shared<Document>(Document{"a", {{text}}})}))
    texts.emplace_back(sentence.text());
  return texts;
}

TEST(Sentences, EndAtAFullStopButNotWithinNamesNumbersOrWrappedLines) {
  const std::string first =
                        "The clinic at the harbour is open to all, says Dr. J. Meyer, at no. 5.",
                    second =
                        "A visit there costs a member of the staff 2.50 euros,\ne.g. on Mondays!";
  EXPECT_THAT(SentencesIn(" " + first + "  " + second + " Yes.\n"),
              ElementsAre(first, second, "Yes."));
  const std::string chinese = "每位员工每年都有三十天的带薪休假。";
  EXPECT_THAT(SentencesIn(chinese + chinese), ElementsAre(chinese, chinese));
}

TEST(Sentences, AHeadingJoinsItsTextAndAListHasOneForEachItem) {
  const std::string item = "- thirty days of paid leave in each calendar year";
  EXPECT_THAT(SentencesIn("## Leave\n\n" + item + "\n" + item),
              ElementsAre("## Leave\n\n" + item, item));
  EXPECT_THAT(SentencesIn("Short.\n\n## Pets\n\nDogs."), ElementsAre("Short.", "## Pets\n\nDogs."));
}

TEST(Sentences, ATextWithoutAnEndIsCutBetweenWords) {
  const std::vector<std::string> sentences =
      SentencesIn(JoinTexts(std::vector<std::string>(1000, "word"), " "));
  EXPECT_GT(sentences.size(), 5u);
  EXPECT_EQ(JoinTexts(sentences, " ").size(), 4999u);
}

TEST(Sentences, EachLiesOnOnePageAlsoInALaterPartAndAfterAnEmptyPage) {
  Document document = {"a.pdf", {{"One. "}, {"Still one two Four."}}};
  document.page_starts = {0, 15, 19, 19};
  std::vector<std::string> found;
  for (const Quote& sentence : SentencesOf({std::make_shared<Document>(document), 1}))
    found.push_back(fmt::format("{}: {}", sentence.Page(), sentence.text()));
  EXPECT_THAT(found, ElementsAre("1: Still one", "2: two", "4: Four."));
}

}  // namespace
}  // namespace kvasir
