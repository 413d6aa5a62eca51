#include "library/chat_reader.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>

namespace kvasir {
namespace {

using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;
using testing::StartsWith;

constexpr const char* kVacation = "Each employee has twenty days of vacation in a year.";
constexpr const char* kSabbatical = "After three years, a sabbatical lasts for six weeks.";
constexpr const char* kSentry = "Sentry collects the errors, and Sentry pages the programmer.";
constexpr const char* kSeverance = "Severance is four weeks of salary, and one for each year.";

// The parameter is the number of further documents.
class Chat : public testing::TestWithParam<int> {
 protected:
  Chat() {
    Add("hr/benefits.md", fmt::format("The office has a kitchen with a coffee machine in it. {} {}",
                                      kVacation, kSabbatical));
    Add("hr/severance.md", kSeverance);
    Add("it/systems.md", kSentry);
    Add("welcome.md", "Hi! Good morning, and tell us more. There is no deadline for the tour.");
    for (int number = 0; number < GetParam(); ++number)
      Add(fmt::format("misc/{}.txt", number), fmt::format("Filler about item{} and pets.", number));
  }

  void Add(const std::string& name, const std::string& text, FileState state = FileState::kReady) {
    Document document = {name};
    if (state == FileState::kReady) document.parts = {{text}};
    if (state == FileState::kSkipped) document.problem = text;
    LibraryFile file = {{}, state, std::make_shared<Document>(document)};
    file.file.name = name;
    files_[name] = std::make_shared<LibraryFile>(file);
  }

  LibraryView View() {
    LibraryView view = {.phase = LibraryView::Phase::kOpen, .index = index_};
    Documents documents;
    for (const auto& [name, file] : files_) {
      view.files.push_back(file);
      if (file->wins_questions()) documents.push_back(file->document);
    }
    const std::atomic<bool> stops = false;
    EXPECT_TRUE(index_->Update(documents, stops).ok());
    return view;
  }

  LibraryChoice Choice(const std::vector<std::string>& questions, std::string_view path = "") {
    return View().Choose(path, questions);
  }

  std::string Chosen(const std::vector<std::string>& questions) {
    const ChatReading reading = Choice(questions).reading;
    return reading.part.has_value() ? reading.part->document->name : "";
  }

  static std::vector<std::string> Texts(const std::vector<Quote>& quotes) {
    std::vector<std::string> texts;
    texts.reserve(quotes.size());
    for (const Quote& quote : quotes) texts.emplace_back(quote.text());
    return texts;
  }

  std::vector<std::string> SourceTexts(const std::vector<std::string>& questions,
                                       std::string_view path = "") {
    return Texts(Choice(questions, path).reading.sources);
  }

  std::map<std::string, std::shared_ptr<const LibraryFile>> files_;
  const std::shared_ptr<DocumentIndex> index_ = DocumentIndex::Open().value();
};

INSTANTIATE_TEST_SUITE_P(AtAnySize, Chat, testing::Values(0, 16, 3000));

TEST_P(Chat, TheMatchingSentencesAreQuotedBestFirst) {
  EXPECT_THAT(SourceTexts({"How long is the sabbatical?"}), ElementsAre(kSabbatical));
  EXPECT_THAT(SourceTexts({"How many weeks does a sabbatical last, or a vacation?"}),
              ElementsAre(kSabbatical, kVacation));
}

TEST_P(Chat, ASingleMatchBringsTheSentenceThatRefersToIt) {
  const std::string match = "After five years of work, a bonus is paid in the spring.";
  Add("hr/bonus.md", match + " It has the size of one month's salary.");
  EXPECT_THAT(SourceTexts({"In spring?"}), ElementsAre(match, StartsWith("It has the size")));
}

TEST_P(Chat, AGreetingHoldsNothing) {
  for (const char* greeting : {"Hi", "Good morning!", "Hello, is there a tour?"})
    EXPECT_EQ(Chosen({greeting, "How long is the sabbatical?"}), "hr/benefits.md") << greeting;
  EXPECT_EQ(Chosen({"Good morning!"}), "");
  EXPECT_EQ(Chosen({"Tell me more."}), "welcome.md");
  EXPECT_EQ(Chosen({"Hi", "Is there a pension?", "Tell me more."}), "");
}

TEST_P(Chat, ItMovesForANewSubjectButNotForAChanceWord) {
  const std::string first = "How many days of vacation does an employee have?";
  EXPECT_EQ(Chosen({first, "What is Sentry?"}), "it/systems.md");
  EXPECT_EQ(Chosen({first, "How much severance would I get?"}), "hr/severance.md");
  for (const char* next :
       {"Tell me more.", "Is there a deadline?", "Is that in Sentry?", "Zebras?"})
    EXPECT_EQ(Chosen({first, next}), "hr/benefits.md") << next;
  EXPECT_EQ(Chosen({"Sabbatical?", "Does it have a deadline?"}), "hr/benefits.md");
}

TEST_P(Chat, AWeakSubjectsPassageIsQuotedWithoutAMove) {
  const std::string first = "How many days of vacation does an employee have?";
  EXPECT_THAT(SourceTexts({first, "Can I bring my dog to the tour?"}),
              ElementsAre(StartsWith("Hi! Good")));
  EXPECT_THAT(SourceTexts({first, "Does that include the tour?"}), IsEmpty());
}

TEST_P(Chat, AVagueQuestionKeepsTheSourcesAndAnUnknownSubjectHasNone) {
  EXPECT_THAT(SourceTexts({"Vacation?", "Tell me more."}), ElementsAre(kVacation));
  EXPECT_THAT(SourceTexts({"Vacation?", "What is the dress code?"}), IsEmpty());
  EXPECT_THAT(SourceTexts({"Summarize it."}, "hr/benefits.md"),
              ElementsAre(StartsWith("The office")));
}

TEST_P(Chat, AtMostTwoClosePassagesComeFromWithinThePath) {
  for (const char* name : {"hr/a.md", "hr/b.md", "hr/c.md", "it/d.md"})
    Add(name, fmt::format("Parking is free, says {}.", name));
  Add("hr/a2.md", "Parking is free, says hr/a.md.");
  EXPECT_THAT(SourceTexts({"Parking?"}),
              ElementsAre(HasSubstr("hr/a.md"), HasSubstr("hr/b.md"), HasSubstr("hr/c.md")));
  EXPECT_THAT(SourceTexts({"Parking?"}, "it"), ElementsAre(HasSubstr("it/d.md")));
  EXPECT_THAT(SourceTexts({"Parking in it/d.md?"}, "hr/c.md"), ElementsAre(HasSubstr("hr/c.md")));
}

TEST_P(Chat, ANamedFileWinsAndASecondOneIsQuoted) {
  EXPECT_EQ(Chosen({"Vacation days?", "Look for vacation days in SYSTEMS.MD."}), "it/systems.md");
  EXPECT_THAT(SourceTexts({"Compare systems.md with `hr/severance.md`"}),
              ElementsAre(kSentry, kSeverance));
  EXPECT_EQ(Chosen({"Employee vacation days in other-systems.md?"}), "hr/benefits.md");
  Add("old/systems.md", "Nagios.");
  Add("Old Systems.md", "Munin.");
  EXPECT_EQ(Chosen({"Is Sentry in old/systems.md?"}), "old/systems.md");
  EXPECT_EQ(Chosen({"Is Nagios in systems.md?"}), "old/systems.md");
  EXPECT_EQ(Chosen({"Is Nagios in old systems.md?"}), "Old Systems.md");
}

TEST_P(Chat, AFilesNameChoosesNoneOfItsParts) {
  Add("q3.pdf", "");
  LibraryFile file = *files_["q3.pdf"];
  file.document = std::make_shared<Document>(
      Document{"q3.pdf", {{"The sales of the quarter."}, {"See q3.pdf."}, {"Costs."}}});
  files_["q3.pdf"] = std::make_shared<LibraryFile>(file);
  EXPECT_THAT(SourceTexts({"Summarize q3.pdf"}), ElementsAre("The sales of the quarter."));
  EXPECT_THAT(SourceTexts({"The costs in q3.pdf?", "Summarize q3.pdf"}), ElementsAre("Costs."));
}

TEST_P(Chat, NoOtherFileAnswersForASkippedOrUnreadOne) {
  Add("vacation.pptx", "it has slides", FileState::kSkipped);
  const ChatReading reading = Choice({"Summarize vacation.pptx"}).reading;
  EXPECT_THAT(reading.DocumentsRead(), IsEmpty());
  EXPECT_THAT(reading.turns.at(0).note,
              HasSubstr("vacation.pptx is skipped, because it has slides"));
  Add("vacation.pdf", "", FileState::kNew);
  EXPECT_EQ(Choice({"Summarize vacation.pdf"}).kind, LibraryChoice::Kind::kPending);
}

TEST_P(Chat, NoOtherFileAnswersForAnUnknownOne) {
  for (const char* name : {"office.docx", "Severance.PDF", "hr/vacation.xlsx"}) {
    const ChatReading reading = Choice({fmt::format("Summarize \"{}\".", name)}).reading;
    EXPECT_THAT(reading.DocumentsRead(), IsEmpty()) << name;
    EXPECT_THAT(reading.turns.at(0).note, HasSubstr(fmt::format("no file {}. ", name)));
  }
  EXPECT_THAT(SourceTexts({"Vacation?", "Summarize severance.pdf"}), IsEmpty());
  const ChatReading reading = Choice({"Does sentry.pdf have my vacation days?"}).reading;
  EXPECT_THAT(Texts(reading.sources), ElementsAre(kVacation));
  EXPECT_THAT(reading.turns.at(0).note, HasSubstr("no file sentry.pdf"));
}

TEST_P(Chat, ANameInADocumentALinkAndAProgramAreNoUnknownFiles) {
  Add("it/web.md", "Crawlers obey Robots.txt. The server runs on Node 20.");
  for (const char* question :
       {"What is robots.txt?", "什么是robots.txt？", "What about Node.js?", "Crawlers and .pdf?",
        "Do crawlers see https://example.com/a.html?"}) {
    EXPECT_EQ(Chosen({question}), "it/web.md") << question;
    EXPECT_EQ(Choice({question}).reading.turns.at(0).note, "") << question;
  }
}

TEST_P(Chat, ASearchWaitsForEveryUnreadFileWithinItsPath) {
  Add("hr/new.pdf", "", FileState::kNew);
  EXPECT_EQ(View().Search("", {"sentry"}, "", 10).kind, LibraryChoice::Kind::kPending);
  EXPECT_THAT(Texts(View().Search("it", {"sentry"}, "", 10).reading.sources), ElementsAre(kSentry));
}

TEST_P(Chat, AChangedFileHoldsUpAQuestionThatOnlyQuotesIt) {
  LibraryFile changed = *files_["hr/severance.md"];
  changed.state = FileState::kChanged;
  files_["hr/severance.md"] = std::make_shared<LibraryFile>(changed);
  EXPECT_EQ(Choice({"Compare systems.md with severance.md"}).kind, LibraryChoice::Kind::kPending);
}

TEST_P(Chat, ALongChatKeepsItsDocument) {
  std::vector<std::string> questions = {"Vacation days?"};
  for (int i = 0; i < 500; ++i) questions.push_back(fmt::format("Go on, unknown{}", i));
  EXPECT_EQ(Chosen(questions), "hr/benefits.md");
  questions.emplace_back("What is Sentry?");
  questions.insert(questions.end(), 500, "Go on with the story.");
  for (int i = 0; i < 200; ++i) questions.push_back(fmt::format("Go on, later{}", i));
  EXPECT_EQ(Chosen(questions), "it/systems.md");
}

TEST_P(Chat, EarlierTurnsKeepTheirQuotesUntilManyGoAtOnce) {
  std::vector<std::string> questions;
  std::vector<std::vector<std::string>> earlier;
  std::vector<size_t> dropped_counts;
  for (int i = 0; i < 70; ++i) {
    questions.push_back(fmt::format("{} x{}?", i % 2 == 0 ? "Vacation" : "Sabbatical", i));
    std::vector<std::vector<std::string>> turns;
    const LibraryChoice choice = Choice(questions);
    for (const ChatReading::Turn& turn : choice.reading.turns) turns.push_back(Texts(turn.quotes));
    earlier.push_back({i % 2 == 0 ? kVacation : kSabbatical});
    if (turns.size() < earlier.size()) dropped_counts.push_back(earlier.size() - turns.size());
    earlier.erase(earlier.begin(), earlier.end() - std::ssize(turns));
    ASSERT_EQ(turns, earlier) << i;
  }
  EXPECT_THAT(dropped_counts, ElementsAre(16, 16, 16));
  questions.emplace_back("What is Sentry?");
  EXPECT_EQ(Choice(questions).reading.turns.size(), 1u);
}

}  // namespace
}  // namespace kvasir
