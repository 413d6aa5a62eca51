#include "library/library.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "library/converter.h"
#include "library/search_words.h"

namespace kvasir {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;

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

TEST(SearchWords, FollowTheScript) {
  EXPECT_THAT(SearchWords("It's 5G!"), ElementsAre("It", "s", "5G"));
  EXPECT_THAT(SearchWords("东京都x"), ElementsAre("东京", "京都", "x"));
  EXPECT_THAT(SearchWords("библиотеками дом"), ElementsAre("библио", "дом"));
}

TEST(DocumentIndex, AChatMovesOnlyForAClearLeadAndTiesGoByName) {
  Documents documents;
  const auto add = [&documents](const std::string& name, const std::string& text) {
    documents.push_back(std::make_shared<Document>(Document{name, {{text}}}));
  };
  add("a.txt", "otters swim in the rivers");
  add("b.txt", "eagles soar mountains");
  add("c.txt", "eagles soar mountains");
  for (int number = 10; number < 90; ++number)
    add(fmt::format("d{}.txt", number), "some other words");
  const std::atomic<bool> stops = false;
  const LibraryView view = {documents, DocumentIndex::Build(documents, stops).value()};
  const auto chosen = [&view](const std::vector<std::string>& questions) {
    const std::optional<ChosenPart> part = view.Choose("", questions).value();
    return part.has_value() ? part->document->name : "";
  };
  EXPECT_EQ(chosen({"What is in the zoo?"}), "");
  EXPECT_EQ(chosen({"Zebras?", "An eagle?"}), "b.txt");
  EXPECT_EQ(chosen({"Otters?", "Do they soar?"}), "a.txt");
  EXPECT_EQ(chosen({"Otters?", "Do eagles soar in mountains?"}), "b.txt");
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

TEST(Converter, GetsNoVariablesAndIsEndedAtItsLimits) {
  const std::atomic<bool> stops = false;
  EXPECT_EQ(RunConverter({"cat"}, "text", stops).value(), "text");
  EXPECT_EQ(RunConverter({"env"}, "", stops).value(), "LC_ALL=C.UTF-8\n");
  EXPECT_THAT(MessageOf(RunConverter({"yes"}, "", stops, {.output_bytes = 4096}).status()),
              HasSubstr("longer than"));
  EXPECT_THAT(MessageOf(RunConverter({"sleep", "1000"}, "", stops, {.time_us = 0}).status()),
              HasSubstr("has not ended"));
}

}  // namespace
}  // namespace kvasir
