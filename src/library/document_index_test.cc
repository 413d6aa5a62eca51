#include "library/document_index.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <random>

#include "base/strings.h"
#include "library/parts.h"

namespace kvasir {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;
using testing::Not;

std::vector<std::string> PartsOf(std::string_view text, uint32_t max_bytes) {
  const auto bytes_of = [](std::string_view piece) { return static_cast<uint32_t>(piece.size()); };
  std::vector<std::string> texts;
  for (const Document::Part& part : CutIntoParts(text, max_bytes, bytes_of))
    texts.push_back(part.text);
  return texts;
}

TEST(Parts, EndAtTheLargestUnitThatFits) {
  EXPECT_THAT(PartsOf("a b\n\nc d\n\ne", 8), ElementsAre("a b\n\n", "c d\n\ne"));
  EXPECT_THAT(PartsOf("one two three", 8), ElementsAre("one two ", "three"));
  EXPECT_THAT(PartsOf("äöü", 5), ElementsAre("äö", "ü"));
}

class DocumentChoice : public testing::Test {
 protected:
  void Add(const std::string& name, const std::string& text) {
    by_name_[name] = std::make_shared<Document>(Document{name, {{text}}});
  }

  Documents documents() const {
    Documents sorted;
    for (const auto& [name, document] : by_name_) sorted.push_back(document);
    return sorted;
  }

  Ranking RankedBy(DocumentIndex& index, const std::string& question, std::string_view path) const {
    const std::atomic<bool> stops = false;
    EXPECT_TRUE(index.Update(documents(), stops).ok());
    return index.Rank(QuestionWords(question), path).value();
  }

  std::string Chosen(const std::string& question, std::string_view path = "") const {
    const Ranking ranking = RankedBy(*index_, question, path);
    return ranking.passages.empty() ? "" : ranking.passages.front().part.document->name;
  }

  std::vector<std::string> Found(const std::set<std::string>& words,
                                 std::string_view path = "") const {
    const std::atomic<bool> stops = false;
    EXPECT_TRUE(index_->Update(documents(), stops).ok());
    const std::vector<RankedPassage> passages = index_->Search(words, path).value();
    std::vector<std::string> names;
    for (const RankedPassage& passage : passages) names.push_back(passage.part.document->name);
    return names;
  }

  std::string Saved() const {
    std::string saved;
    EXPECT_TRUE(index_->Save([&saved](std::string_view bytes) { saved = bytes; }).ok());
    return saved;
  }

  std::map<std::string, std::shared_ptr<const Document>> by_name_;
  std::unique_ptr<DocumentIndex> index_ = DocumentIndex::Open().value();
};

std::string Repeated(std::string_view text, size_t count) {
  return JoinTexts(std::vector<std::string>(count, std::string(text)), " ");
}

TEST_F(DocumentChoice, TiesGoByName) {
  Add("c.txt", "eagles soar in the mountains");
  EXPECT_EQ(Chosen("What is in the zoo?"), "");
  Add("b.txt", "eagles soar in the mountains");
  EXPECT_EQ(Chosen("An eagle?"), "b.txt");
}

TEST_F(DocumentChoice, AGeneralWordOnlyDecidesBetweenEqualMatches) {
  Add("a.txt", "The report of the first quarter.");
  Add("b.txt", "The report of the second quarter.");
  Add("c.txt", "Answer in a few words, and get much more.");
  EXPECT_EQ(Chosen("The second report? Answer in a few words."), "b.txt");
  EXPECT_EQ(Chosen("Zebras? Answer in a few words."), "");
  EXPECT_EQ(Chosen("A few words?"), "c.txt");
}

TEST_F(DocumentChoice, ASearchFindsEachDocumentWhoseTextHasAllTheWords) {
  for (int number = 1000; number <= 2000; ++number)
    Add(fmt::format("a/{}.txt", number), "the otter");
  Add("b/far.txt", "The otters. " + Repeated("Padding lies between them.", 200) + " An eagle.");
  Add("b/eagle.txt", "The otter.");
  EXPECT_THAT(Found({"the", "otter", "eagles"}), ElementsAre("b/far.txt"));
  EXPECT_EQ(Found({"the"}).size(), 1003u);
  EXPECT_THAT(Found({"otter"}, "b/"), ElementsAre("b/eagle.txt", "b/far.txt"));
}

TEST_F(DocumentChoice, TheSubjectOfHalfOfTheLibraryOutweighsAChanceWord) {
  Add("leave.txt", Repeated("Paid leave is counted in days.", 120));
  Add("vpn.txt", Repeated("The tunnel needs a password.", 120) + " That is not much.");
  EXPECT_EQ(Chosen("How much paid leave do I have?"), "leave.txt");
}

TEST_F(DocumentChoice, AQuestionCountsBeforeAndAfterAPastedText) {
  Add("a.txt", "otters");
  Add("b.txt", "eagles");
  EXPECT_EQ(Chosen(Repeated("pasted", 500) + " Eagles?"), "b.txt");
  EXPECT_EQ(Chosen("Eagles? " + Repeated("pasted", 500)), "b.txt");
}

TEST_F(DocumentChoice, CommonWordsFindADocumentEvenIfNoneHasThemAll) {
  for (int number = 1000; number <= 2000; ++number) {
    Add(fmt::format("a{}.txt", number), "contract with other words");
    Add(fmt::format("b{}.txt", number), "payment with other words");
  }
  Add("c.txt", "payment payment");
  EXPECT_EQ(Chosen("Contract payment?"), "c.txt");
}

TEST_F(DocumentChoice, APathKeepsOthersOutWhoseRowsLieAmongItsOwn) {
  Add("a/1.txt", "otters and moles");
  Add("a/1.txt.md", "eagles and moles");
  Add("b/1.txt", "otters otters eagles eagles");
  EXPECT_EQ(Chosen("Otters?"), "b/1.txt");
  Add("a/2.txt", "ravens");
  EXPECT_EQ(Chosen("Otters?", "a/"), "a/1.txt");
  EXPECT_EQ(Chosen("Ravens?", "a/"), "a/2.txt");
  EXPECT_EQ(Chosen("Eagles?", "a/1.txt"), "");
}

std::string Described(const Ranking& ranking) {
  std::string text;
  for (const RankedPassage& one : ranking.passages)
    text += fmt::format("{} {} {}\n", one.part.document->name, one.number, one.score);
  for (const WeighedWord& one : ranking.words)
    text += fmt::format("{} {}\n", one.weight, one.rarity);
  return text;
}

TEST_F(DocumentChoice, AfterAnyChangesItChoosesAsANewIndexDoes) {
  std::mt19937 random(1);
  const auto words = [&random](size_t count) {
    std::string text;
    while (count-- > 0) text += fmt::format("w{} ", random() % (1 + random() % 200));
    return text;
  };
  for (int round = 0; round < 60; ++round) {
    for (int change = 0; change < 3; ++change) {
      const std::string name = fmt::format("{}/{}.txt", random() % 2, random() % 8);
      by_name_.erase(name);
      if (random() % 4 != 0) Add(name, words(1 + random() % 700));
    }
    const std::unique_ptr<DocumentIndex> fresh = DocumentIndex::Open().value();
    for (const char* path : {"", "", "", "0/", "1/"}) {
      const std::string question = words(6);
      ASSERT_EQ(Described(RankedBy(*index_, question, path)),
                Described(RankedBy(*fresh, question, path)))
          << round;
    }
    if (round % 10 == 9) index_ = DocumentIndex::Open(Saved(), documents()).value();
  }
}

TEST_F(DocumentChoice, ASavedIndexHasNoWordOfADocumentThatHasGone) {
  Add("a.txt", "eagles");
  Add("quokka.txt", "zorilla");
  EXPECT_EQ(Chosen("Zorilla?"), "quokka.txt");
  EXPECT_THAT(Saved(), HasSubstr("zorilla"));
  by_name_.erase("quokka.txt");
  EXPECT_EQ(Chosen("Zorilla?"), "");
  for (const char* word : {"zorilla", "quokka"}) EXPECT_THAT(Saved(), Not(HasSubstr(word)));
}

}  // namespace
}  // namespace kvasir
