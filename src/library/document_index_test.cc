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

  std::string ChosenBy(DocumentIndex& index, const std::vector<std::string>& questions,
                       std::string_view path = "") const {
    const std::atomic<bool> stops = false;
    EXPECT_TRUE(index.Update(documents(), stops).ok());
    const std::optional<ChosenPart> part = index.Choose(questions, path).value();
    return part.has_value() ? part->document->name : "";
  }

  std::string Chosen(const std::vector<std::string>& questions, std::string_view path = "") const {
    return ChosenBy(*index_, questions, path);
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

TEST_F(DocumentChoice, AChatMovesOnlyForAClearLeadAndTiesGoByName) {
  Add("a.txt", "otters swim in the rivers");
  Add("b.txt", "eagles soar mountains");
  Add("c.txt", "eagles soar mountains");
  for (int number = 10; number < 90; ++number)
    Add(fmt::format("d{}.txt", number), "some other words");
  EXPECT_EQ(Chosen({"What is in the zoo?"}), "");
  EXPECT_EQ(Chosen({"Zebras?", "An eagle?"}), "b.txt");
  EXPECT_EQ(Chosen({"Otters?", "Do they soar?"}), "a.txt");
  EXPECT_EQ(Chosen({"Otters?", "Do eagles soar in mountains?"}), "b.txt");
}

TEST_F(DocumentChoice, AChatCanMoveInALibraryOfTwoDocuments) {
  Add("leave.txt", "Everyone has thirty days of leave.");
  Add("vpn.txt", "To reset the password, call the desk.");
  EXPECT_EQ(Chosen({"How much leave do I have?", "How do I reset the VPN password?"}), "vpn.txt");
}

TEST_F(DocumentChoice, TheSubjectOfHalfOfTheLibraryOutweighsAChanceWord) {
  Add("leave.txt", Repeated("Paid leave is counted in days.", 120));
  Add("vpn.txt", Repeated("The tunnel needs a password.", 120) + " That is not much.");
  EXPECT_EQ(Chosen({"How much paid leave do I have?"}), "leave.txt");
}

TEST_F(DocumentChoice, AQuestionCountsBeforeAndAfterAPastedText) {
  Add("a.txt", "otters");
  Add("b.txt", "eagles");
  EXPECT_EQ(Chosen({Repeated("pasted", 500) + " Eagles?"}), "b.txt");
  EXPECT_EQ(Chosen({"Eagles? " + Repeated("pasted", 500)}), "b.txt");
}

TEST_F(DocumentChoice, CommonWordsFindADocumentEvenIfNoneHasThemAll) {
  for (int number = 1000; number <= 2000; ++number) {
    Add(fmt::format("a{}.txt", number), "contract with other words");
    Add(fmt::format("b{}.txt", number), "payment with other words");
  }
  Add("c.txt", "payment payment");
  EXPECT_EQ(Chosen({"Contract payment?"}), "c.txt");
}

TEST_F(DocumentChoice, APathKeepsOthersOutWhoseRowsLieAmongItsOwn) {
  Add("a/1.txt", "otters and moles");
  Add("a/1.txt.md", "eagles and moles");
  Add("b/1.txt", "otters otters eagles eagles");
  EXPECT_EQ(Chosen({"Otters?"}), "b/1.txt");
  Add("a/2.txt", "ravens");
  EXPECT_EQ(Chosen({"Otters?"}, "a/"), "a/1.txt");
  EXPECT_EQ(Chosen({"Ravens?"}, "a/"), "a/2.txt");
  EXPECT_EQ(Chosen({"Eagles?"}, "a/1.txt"), "");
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
      const std::vector<std::string> questions = {words(2), words(6)};
      ASSERT_EQ(Chosen(questions, path), ChosenBy(*fresh, questions, path)) << round;
    }
    if (round % 10 == 9) index_ = DocumentIndex::Open(Saved(), documents()).value();
  }
}

TEST_F(DocumentChoice, ASavedIndexHasNoWordOfADocumentThatHasGone) {
  Add("a.txt", "eagles");
  Add("quokka.txt", "zorilla");
  EXPECT_EQ(Chosen({"Zorilla?"}), "quokka.txt");
  EXPECT_THAT(Saved(), HasSubstr("zorilla"));
  by_name_.erase("quokka.txt");
  EXPECT_EQ(Chosen({"Zorilla?"}), "");
  for (const char* word : {"zorilla", "quokka"}) EXPECT_THAT(Saved(), Not(HasSubstr(word)));
}

}  // namespace
}  // namespace kvasir
