#include "library/library.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <set>

#include "base/eventually_for_test.h"
#include "base/manual_clock_for_test.h"
#include "io/folder_disk.h"
#include "io/text_file.h"
#include "library/text_sweeper.h"

namespace kvasir {
namespace {

using testing::Contains;
using testing::ElementsAre;
using testing::HasSubstr;
using testing::IsEmpty;

// A converter that copies its input. With HANG it first waits while the file `hangs` exists, and with
// KILL it is killed while that file exists.
constexpr std::string_view kStandInConverter = R"(#!/bin/sh
[ "$1" = --version ] && echo pandoc 3.12 && exit
text=$(cat)
case $text in
  *HANG*) while [ -e {0}/hangs ]; do sleep 0.02; done;;
  *KILL*) [ -e {0}/hangs ] && kill -9 $$;;
esac
echo "$text"
)";

// The test makes the library's turns itself, on a clock of its own.
class LibraryTest : public testing::Test {
 protected:
  LibraryTest() {
    Put("../bin/pandoc", fmt::format(kStandInConverter, work_.string()));
    std::filesystem::permissions(work_ / "bin/pandoc", std::filesystem::perms::owner_all);
    ::setenv("PATH", fmt::format("{}/bin:{}", work_.string(), path_).c_str(), /*replace=*/1);
    ::setenv("XDG_STATE_HOME", (work_ / "state").c_str(), /*replace=*/1);
    std::filesystem::create_directory(work_ / "kv");
    Put("../hangs", "");
    Put("leave.txt", "thirty days of leave");
    Put("parking.txt", "permits last for days");
  }
  ~LibraryTest() override {
    library_.reset();
    ::setenv("PATH", path_.c_str(), /*replace=*/1);
    ::unsetenv("XDG_STATE_HOME");
    std::error_code ignored;
    std::filesystem::remove_all(work_, ignored);
  }

  // It replaces the file, so that the change shows however coarse the file system's times are.
  void Put(const std::string& name, const std::string& text) const {
    const std::filesystem::path path = (folder_ / name).lexically_normal();
    std::filesystem::create_directories(path.parent_path());
    std::ofstream(work_ / "unsaved") << text;
    std::filesystem::rename(work_ / "unsaved", path);
  }

  void Start(const std::string& edition = "1", uint64_t max_kept_bytes = UINT64_MAX) {
    const auto count = [counted = counted_ =
                            std::make_shared<std::set<std::string>>()](std::string_view text) {
      counted->emplace(text);  // The library counts one text at a time.
      return static_cast<uint32_t>(text.size());
    };
    library_.emplace(
        Library::Options{.folder = folder_,
                         .converted = {{work_ / "kv", "kb"}, folder_, {}, max_kept_bytes},
                         .max_part_tokens = 32,
                         .count_tokens = count,
                         .edition = edition,
                         .clock = clock_});
    library_->Turn();
  }

  // A turn after that time. It lists the folder.
  void Pass(TimeUs us = FileTable::kSettleUs) {
    clock_->Advance(us);
    library_->AskForListing();
    library_->Turn();
  }

  // Lets a change be seen, and settle.
  void Follow() {
    Pass();
    Pass();
  }

  bool Reaches(const std::string& name, FileState state) {
    return Eventually([&] {
      library_->Turn();
      return library_->view()->Find(name)->state == state;
    });
  }

  // The text that the question gets, or the kind of its choice.
  std::string Answer(const std::string& question, std::string_view path = "") const {
    constexpr const char* kKinds[] = {"",        "no match",   "pending", "skipped",
                                      "unknown", "first scan", "failed"};
    const LibraryChoice choice = library_->view()->Choose(path, {&question, 1});
    if (choice.kind != LibraryChoice::Kind::kFound) return kKinds[static_cast<int>(choice.kind)];
    const std::string text(choice.reading.part->text());
    return text.substr(0, text.find('\n'));
  }

  bool Keeps(std::string_view word) const {
    for (const auto& entry : std::filesystem::recursive_directory_iterator(work_ / "kv")) {
      if (ReadBinary(entry.path(), kMaxTextBytes).value_or("").find(word) != std::string::npos)
        return true;
    }
    return false;
  }

  // As if the last start had seen a disk at this place.
  std::string RecordMount(const std::filesystem::path& point) const {
    const std::string record = RecordOfMounts(folder_) + ".library";
    std::ofstream(record) << point.string() << " \n" << folder_.string();
    return record;
  }

  const std::filesystem::path work_ = testing::TempDir() + fmt::format("states-{}", ::getpid());
  const std::filesystem::path folder_ = work_ / "papers";
  const std::string path_ = std::getenv("PATH");
  const std::shared_ptr<ManualClock> clock_ = std::make_shared<ManualClock>();
  std::shared_ptr<std::set<std::string>> counted_;  // The texts that this start has tokenized.
  std::optional<Library> library_;
};

TEST_F(LibraryTest, AFileWithEqualBytesKeepsItsDocumentAndItsQuestions) {
  Start();
  const std::shared_ptr<const LibraryFile> before = library_->view()->Find("leave.txt");
  Put("leave.txt", "thirty days of leave");
  EXPECT_FALSE(IsReadableAsListed(before->file));
  Pass();
  EXPECT_EQ(Answer("Days of leave?"), "pending");
  Pass();
  EXPECT_EQ(library_->view()->Find("leave.txt")->document, before->document);
  EXPECT_TRUE(IsReadableAsListed(library_->view()->Find("leave.txt")->file));
  EXPECT_EQ(Answer("Days of leave?"), "thirty days of leave");
}

TEST_F(LibraryTest, ALinkToAnotherFolderChangesItsFiles) {
  std::filesystem::rename(folder_, work_ / "v1");
  std::filesystem::create_directory_symlink("v1", folder_);
  Start();
  const std::shared_ptr<const LibraryFile> before = library_->view()->Find("leave.txt");
  std::filesystem::create_directory(work_ / "v2");
  std::filesystem::remove(folder_);
  std::filesystem::create_directory_symlink("v2", folder_);
  Put("leave.txt", "forty days of leave");
  Put("parking.txt", "permits last for days");
  EXPECT_FALSE(IsReadableAsListed(before->file));
  Pass();
  EXPECT_EQ(Answer("Days of leave?"), "pending");
  Pass();
  EXPECT_EQ(Answer("Days of leave?"), "forty days of leave");
}

TEST_F(LibraryTest, AClearEndsTheAnswersOfADeletedFolder) {
  Start();
  const std::shared_ptr<const Document> old = library_->view()->Find("leave.txt")->document;
  const uint64_t clear_count = library_->clear_count();
  std::filesystem::remove_all(folder_);
  Follow();
  EXPECT_FALSE(library_->HasErased(*old, clear_count));
  library_->Clear();
  Pass();
  EXPECT_TRUE(library_->HasErased(*old, clear_count));
}

TEST_F(LibraryTest, AnEmptyFolderWithoutARecordErasesNoText) {
  Put("a.html", "zorilla");
  Start();
  ASSERT_TRUE(Reaches("a.html", FileState::kReady));
  library_.reset();
  std::filesystem::remove_all(work_ / "state");
  std::filesystem::rename(folder_, work_ / "disk");
  std::filesystem::create_directory(folder_);
  for (int start = 0; start < 2; ++start) {
    Start();
    Follow();
  }
  Put("../bin/pandoc", "#!/bin/sh\nexit 1\n");
  std::filesystem::permissions(work_ / "bin/pandoc", std::filesystem::perms::owner_all);
  std::filesystem::rename(work_ / "disk", folder_);
  Start();
  EXPECT_EQ(Answer("Zorilla?"), "zorilla");
}

TEST_F(LibraryTest, NewFilesThatHangDelayNoEdit) {
  Put("a.html", "zorilla");
  Start();
  ASSERT_TRUE(Reaches("a.html", FileState::kReady));
  for (int i = 0; i < 8; ++i) Put(fmt::format("{}.html", i), fmt::format("HANG {}", i));
  for (int i = 0; i < 8; ++i) Pass(2'000'000);
  Put("a.html", "zorilla again");
  Follow();
  ASSERT_TRUE(Reaches("a.html", FileState::kReady));
  EXPECT_EQ(Answer("Zorilla?"), "zorilla again");
}

TEST_F(LibraryTest, TheKernelsNoticeOfAChangeNeedsNoRegularListing) {
  Start();
  Put("new.txt", "quokkas");
  library_->Turn();
  EXPECT_EQ(Answer("Quokkas?"), "quokkas");
}

TEST_F(LibraryTest, AFileThatAnEditorRemovesOrEmptiesForAMomentKeepsItsQuestions) {
  Start();
  std::filesystem::remove(folder_ / "leave.txt");
  Pass();
  EXPECT_EQ(Answer("Days of leave?"), "pending");
  Put("leave.txt", "");
  Pass(1);
  EXPECT_EQ(Answer("Days of leave?"), "pending");
  Put("leave.txt", "forty days of leave");
  Follow();
  EXPECT_EQ(Answer("Days of leave?"), "forty days of leave");
  std::filesystem::remove(folder_ / "leave.txt");
  Follow();
  EXPECT_EQ(Answer("Days of leave?"), "permits last for days");
  EXPECT_EQ(Answer("", "leave.txt"), "unknown");
}

TEST_F(LibraryTest, AChangedFileWinsItsQuestionsUntilItIsConverted) {
  Put("boiler.html", "boiler days");
  Start();
  ASSERT_TRUE(Reaches("boiler.html", FileState::kReady));
  Put("boiler.html", "HANG boiler");
  Follow();
  Pass(5 * Library::kSlowConversionUs);
  EXPECT_EQ(Answer("Boiler days?"), "pending");
  EXPECT_EQ(Answer("Leave?"), "thirty days of leave");
  EXPECT_THAT(library_->Troubles(), ElementsAre(HasSubstr("converting boiler.html")));
  std::filesystem::remove(work_ / "hangs");
  ASSERT_TRUE(Reaches("boiler.html", FileState::kReady));
  EXPECT_EQ(Answer("Boiler days?"), "HANG boiler");
  EXPECT_THAT(library_->Troubles(), IsEmpty());
  EXPECT_FALSE(Keeps("boiler days"));
}

TEST_F(LibraryTest, SlowConvertersDelayOnlyTheirOwnFilesAndTheFirstScanOnlyForAWhile) {
  for (const char* name : {"a.html", "b.html", "c.html"}) Put(name, "HANG");
  Put("d.html", "quick");
  Start();
  Pass(1'000'000);
  ASSERT_TRUE(Reaches("d.html", FileState::kReady));
  EXPECT_EQ(Answer("Leave?"), "first scan");
  EXPECT_EQ(Answer("", "leave.txt"), "thirty days of leave");
  Pass(Library::kSlowConversionUs);
  EXPECT_EQ(Answer("Quick?"), "quick");
  EXPECT_EQ(Answer("", "a.html"), "pending");
  Put("e.html", "HANG quick");
  Pass();
  EXPECT_EQ(Answer("Quick?"), "quick");
  EXPECT_EQ(Answer("", "e.html"), "pending");
}

TEST_F(LibraryTest, AKilledConversionIsSkippedUntilARetrySucceeds) {
  Put("boiler.html", "boiler days");
  Start();
  ASSERT_TRUE(Reaches("boiler.html", FileState::kReady));
  Put("boiler.html", "KILL boiler");
  Follow();
  ASSERT_TRUE(Reaches("boiler.html", FileState::kSkipped));
  EXPECT_EQ(Answer("Boiler?"), "no match");
  std::filesystem::remove(work_ / "hangs");
  Pass(10'000'000);
  EXPECT_FALSE(library_->view()->Find("boiler.html")->is_in_first_try());
  ASSERT_TRUE(Reaches("boiler.html", FileState::kReady));
  EXPECT_EQ(Answer("Boiler?"), "KILL boiler");
}

TEST_F(LibraryTest, ADoubtedFileIsReadAgainEvenIfItLooksUnchanged) {
  Start();
  library_->Doubt(library_->view()->Find("leave.txt"));
  library_->Turn();
  EXPECT_EQ(Answer("Leave?"), "pending");
  Pass();
  EXPECT_EQ(Answer("Leave?"), "thirty days of leave");
}

TEST_F(LibraryTest, AnOldTextStaysForFailoverUntilAClear) {
  Start();
  const std::shared_ptr<const Document> old = library_->view()->Find("leave.txt")->document;
  Put("leave.txt", "forty days of leave");
  Follow();
  EXPECT_THAT(library_->VersionsOf("leave.txt"), Contains(old));
  std::filesystem::remove(folder_ / "parking.txt");
  const uint64_t clear_count = library_->clear_count();
  EXPECT_FALSE(library_->HasErased(*old, clear_count));
  const Library::Ticket listing = library_->Clear();
  EXPECT_TRUE(library_->view()->awaits_listing);
  EXPECT_THAT(library_->VersionsOf("parking.txt"), IsEmpty());
  library_->Turn();
  EXPECT_TRUE(library_->HasListed(listing));
  EXPECT_FALSE(library_->view()->awaits_listing);
  EXPECT_FALSE(library_->view()->Find("parking.txt")->answers());
  Follow();
  EXPECT_THAT(library_->VersionsOf("parking.txt"), IsEmpty());
  EXPECT_THAT(library_->VersionsOf("leave.txt"), ElementsAre(testing::Ne(old)));
  EXPECT_TRUE(library_->HasErased(*old, clear_count));
  const std::shared_ptr<const Document> spared = library_->view()->Find("leave.txt")->document;
  EXPECT_FALSE(library_->HasErased(*spared, clear_count));
  Put("leave.txt", "fifty days of leave");
  Follow();
  EXPECT_FALSE(library_->HasErased(*spared, clear_count));
}

TEST_F(LibraryTest, ALaterStartTokenizesOnlyWhatHasChanged) {
  Put("a.txt", "otters swim in rivers\n\neagles soar high");
  Start();
  EXPECT_THAT(*counted_, Contains("eagles soar high"));
  Start();
  EXPECT_THAT(*counted_, IsEmpty());
  EXPECT_EQ(Answer("Eagles?"), "eagles soar high");
  Put("leave.txt", "eagles, eagles");
  Start();
  EXPECT_THAT(*counted_, ElementsAre("eagles, eagles"));
  EXPECT_EQ(Answer("Eagles?"), "eagles, eagles");
  Start("2");
  EXPECT_THAT(*counted_, Contains("eagles soar high"));
}

TEST_F(LibraryTest, TheDiskLosesTheWordsOfADeletedFileAtOnceAndGetsANewIndexLater) {
  Put("a.txt", "zorilla");
  Start();
  EXPECT_TRUE(Keeps("zorilla"));
  std::filesystem::remove(folder_ / "a.txt");
  Follow();
  EXPECT_FALSE(Keeps("a.txt") || Keeps("parking.txt"));
  Pass(1'000'000);
  EXPECT_TRUE(Keeps("parking.txt"));
  EXPECT_FALSE(Keeps("zorilla"));
}

TEST_F(LibraryTest, WhatExceedsTheQuotaIsNotKeptAndStillAnswers) {
  Put("a.html", "small text");
  Start("1", /*max_kept_bytes=*/1000);
  ASSERT_TRUE(Reaches("a.html", FileState::kReady));
  EXPECT_TRUE(Keeps("small text"));
  EXPECT_FALSE(Keeps("SQLite format"));
  EXPECT_EQ(Answer("Leave?"), "thirty days of leave");
}

TEST_F(LibraryTest, AStartWithoutASubfoldersDiskAnswersAndErasesNothingUntilItsRecordIsDeleted) {
  Put("share/a.html", "boiler days");
  Start();
  ASSERT_TRUE(Reaches("share/a.html", FileState::kReady));
  std::filesystem::remove(folder_ / "share/a.html");
  const std::string record = RecordMount(folder_ / "share");
  Start();
  Follow();
  EXPECT_EQ(Answer("Leave?"), "failed");
  EXPECT_THAT(library_->view()->problem, HasSubstr("gone for good, delete " + record));
  EXPECT_TRUE(Keeps("boiler days"));
  std::filesystem::remove(record);
  Pass();
  EXPECT_EQ(Answer("Leave?"), "thirty days of leave");
  EXPECT_FALSE(Keeps("boiler days"));
}

TEST_F(LibraryTest, AnotherFoldersTextsAreErasedOnlyIfItsRecordShowsThatItWasDeleted) {
  Put("a.html", "boiler days");
  Start();
  ASSERT_TRUE(Reaches("a.html", FileState::kReady));
  const auto stays = [this](const std::vector<std::string>& served) {
    TextSweeper::Sweep(work_ / "kv", served);
    return Keeps("boiler days");
  };
  EXPECT_TRUE(stays({}));
  std::filesystem::remove_all(folder_);
  EXPECT_TRUE(stays({folder_}));
  std::filesystem::remove(RecordMount(folder_));
  EXPECT_TRUE(stays({}));
  RecordMount(folder_);
  EXPECT_TRUE(stays({}));
  RecordMount("/proc");
  EXPECT_FALSE(stays({}));
}

TEST_F(LibraryTest, SnapshotsOfNetworkStorageAreNoDocuments) {
  for (const char* name : {"#snapshot", "@Recently-Snapshot", "~snapshot", "sub/@eaDir"})
    Put(fmt::format("{}/daily/fees.md", name), "fees");
  Start();
  EXPECT_EQ(library_->view()->files.size(), 2);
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

}  // namespace
}  // namespace kvasir
