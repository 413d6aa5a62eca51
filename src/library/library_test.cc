#include "library/library.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <set>

#include "base/eventually_for_test.h"
#include "base/strings.h"

namespace kvasir {
namespace {

using testing::Contains;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::Pair;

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
    documents_.push_back(std::make_shared<Document>(Document{name, {{text}}}));
  }

  std::string Chosen(const std::vector<std::string>& questions) const {
    const std::atomic<bool> stops = false;
    const LibraryView view = {
        documents_,
        DocumentIndex::Open(documents_, DocumentIndex::Write(documents_, stops).value()).value()};
    const std::optional<ChosenPart> part = view.Choose("", questions).value();
    return part.has_value() ? part->document->name : "";
  }

 private:
  Documents documents_;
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

TEST(DocumentFiles, APathThatLeadsElsewhereSinceTheListingIsNotRead) {
  const std::filesystem::path folder = testing::TempDir() + fmt::format("library-{}", ::getpid());
  std::filesystem::create_directory(folder);
  std::ofstream(folder / "a.txt") << "public";
  std::ofstream(folder / ".keys") << "secret";
  const DocumentFile file = ListDocumentFiles(folder, {}).value().at(0);
  EXPECT_EQ(ReadDocumentFile(file).value(), "public");
  std::filesystem::rename(folder / ".keys", folder / "a.txt");
  EXPECT_FALSE(ReadDocumentFile(file).ok());
  std::filesystem::remove_all(folder);
}

TEST(Library, ALaterStartTokenizesOnlyWhatHasChanged) {
  const std::filesystem::path work = testing::TempDir() + fmt::format("starts-{}", ::getpid());
  const std::filesystem::path folder = work / "papers";
  std::filesystem::create_directories(folder);
  for (const char* name : {"a.txt", "copy.txt"})
    std::ofstream(folder / name) << "otters swim\n\neagles soar";
  std::ofstream(folder / "b.txt") << "moles dig";
  // The texts that a start has tokenized, and the part that it chooses for "Eagles?".
  const auto start = [&](const std::string& edition) {
    std::set<std::string> counted;
    const auto count = [&counted](std::string_view text) {
      counted.emplace(text);
      return static_cast<uint32_t>(text.size());
    };
    Library library({.folder = folder,
                     .converted = {work, "kb", folder},
                     .max_part_tokens = 16,
                     .count_tokens = count,
                     .edition = edition});
    const auto has_index = [&library] {
      if (library.view()->index == nullptr) library.Scan();
      return library.view()->index != nullptr;
    };
    EXPECT_TRUE(Eventually(has_index));
    const std::vector<std::string> questions = {"Eagles?"};
    const ChosenPart part = library.view()->Choose("", questions).value().value_or(ChosenPart());
    return std::pair(counted, part.document->parts.at(part.number).text);
  };
  EXPECT_THAT(start("1"), Pair(Contains("eagles soar"), "eagles soar"));
  EXPECT_THAT(start("1"), Pair(IsEmpty(), "eagles soar"));
  std::ofstream(folder / "b.txt") << "eagles, eagles";
  EXPECT_THAT(start("1"), Pair(ElementsAre("eagles, eagles"), "eagles, eagles"));
  EXPECT_THAT(start("2"), Pair(Contains("eagles soar"), "eagles, eagles"));
  std::filesystem::remove_all(work);
}

}  // namespace
}  // namespace kvasir
