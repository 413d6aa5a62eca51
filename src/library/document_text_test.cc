#include "library/document_text.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <unistd.h>
#include <zip.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "io/text_file.h"
#include "library/convert/work_folder.h"

namespace kvasir {
namespace {

using testing::AllOf;
using testing::ElementsAre;
using testing::HasSubstr;

constexpr std::string_view kEarlierOdtCommand =
    "pandoc --sandbox --from=odt --to=plain+raw_html --standalone --wrap=none";

// Scripts stand in for the converters. tests/e2e/library_texts_test.py has the real ones.
class KeptTexts : public testing::Test {
 protected:
  void SetUp() override {
    std::filesystem::create_directories(work_ / "tmp");
    ::setenv("PATH", work_.c_str(), 1);
    ::setenv("TMPDIR", (work_ / "tmp").c_str(), 1);
  }

  void TearDown() override {
    ::setenv("PATH", path_.c_str(), 1);
    ::setenv("TMPDIR", work_.parent_path().c_str(), 1);
    std::filesystem::remove_all(work_);
  }

  void Install(const char* program, std::string_view release, std::string_view script) const {
    std::ofstream(work_ / program)
        << fmt::format("#!/bin/sh\ncase $1 in -v | --version) echo {} {}; exit;; esac\n{}\n",
                       program, release, script);
    std::filesystem::permissions(work_ / program, std::filesystem::perms::owner_all);
  }

  // The bytes of a file with this XML as its text.
  std::string OdtFile(std::string_view text) const {
    const std::string content =
        fmt::format("<a><office:body><office:text>{}</office:text></office:body></a>", text);
    zip_t* const archive = zip_open((work_ / "a.odt").c_str(), ZIP_CREATE, nullptr);
    zip_file_add(archive, "content.xml",
                 zip_source_buffer(archive, content.data(), content.size(), 0), 0);
    EXPECT_EQ(zip_close(archive), 0);
    return ReadBinary(work_ / "a.odt", kMaxTextBytes).value();
  }

  // Each call is that of a new server.
  DocumentText Find(const char* name) const { return DocumentReader(kept_).Find(name, "bytes"); }
  DocumentText Convert(const char* name) const {
    return DocumentReader(kept_).Convert(name, "bytes", /*stops=*/false);
  }

  const std::string path_ = std::getenv("PATH");
  const std::filesystem::path work_ = testing::TempDir() + fmt::format("kept-texts-{}", ::getpid());
  const TextCache kept_{{work_, "kb"}, "papers"};
};

TEST_F(KeptTexts, AnotherReleaseConvertsAgainButAMissingOneLosesNoText) {
  Install("pandoc", "3.1", "echo first");
  EXPECT_TRUE(absl::IsNotFound(Find("a.html").status));
  EXPECT_EQ(Convert("a.html").text, "first\n");
  EXPECT_FALSE(Find("a.html").needs_conversion);
  std::filesystem::remove(work_ / "pandoc");
  EXPECT_EQ(Find("a.html").text, "first\n");
  EXPECT_EQ(Convert("a.html").text, "first\n");
  Install("pandoc", "3.12", "echo second");
  EXPECT_TRUE(absl::IsNotFound(Find("a.html").status));
  EXPECT_TRUE(Find("a.html").needs_conversion);
  EXPECT_EQ(Convert("a.html").text, "second\n");
}

TEST_F(KeptTexts, OnlyAConversionWaitsForAProgramThatIsSlowToTellItsRelease) {
  Install("pandoc", "3.12", "echo first");
  Convert("a.html");
  std::ofstream(work_ / "pandoc") << fmt::format("#!/bin/sh\necho >>{}/asked; exec sleep 99\n",
                                                 work_.string());
  const DocumentReader reader(kept_);
  for (int i = 0; i < 3; ++i) {
    const DocumentText text = reader.Find("a.html", "bytes");
    EXPECT_TRUE(absl::IsNotFound(text.status) && text.needs_conversion && !text.kept_name.empty());
  }
  std::error_code is_missing;  // On a busy machine, the script may not have come so far.
  EXPECT_TRUE(std::filesystem::file_size(work_ / "asked", is_missing) <= 1 || is_missing);
  Install("pandoc", "3.12", "echo needless");
  EXPECT_EQ(reader.Convert("a.html", "bytes", /*stops=*/false).text, "first\n");
  EXPECT_FALSE(reader.Find("a.html", "bytes").needs_conversion);
}

TEST_F(KeptTexts, ATextWithComplaintsGetsAnotherTryAtTheNextStart) {
  Install("pandoc", "3.12", "echo half; echo lost the rest >&2");
  EXPECT_FALSE(Convert("a.html").needs_conversion);
  EXPECT_EQ(Find("a.html").warning, "pandoc says: lost the rest");
  EXPECT_TRUE(Find("a.html").needs_conversion);
}

TEST_F(KeptTexts, ThatOfTheEarlierReleaseServesUntilAConverterReplacesIt) {
  const std::string name = kept_.NameOfText("pdftotext -enc UTF-8 - -", "bytes");
  kept_.Keep(name, "one\ftwo");
  const DocumentText old = Convert("a.pdf");
  EXPECT_EQ(old.text, "one\ntwo");
  EXPECT_THAT(old.warning, AllOf(HasSubstr("0.14.0"), HasSubstr("package mupdf-tools"),
                                 HasSubstr("package pandoc")));
  EXPECT_EQ(old.missing_package, "mupdf-tools");
  EXPECT_EQ(old.kept_name, name);
  EXPECT_TRUE(old.needs_conversion);

  Install("mutool", "1.27.0",
          R"(echo '<body><div id="page1">a<div id="page2"><div id="page3">b' >"$5")");
  Install("pandoc", "3.12", R"(sed 's/<[^>]*>//g')");
  const DocumentText replaced = Convert("a.pdf");
  EXPECT_EQ(replaced.text, "ab\n");
  EXPECT_THAT(replaced.page_starts, ElementsAre(0, 1, 1));
  EXPECT_THAT(replaced.warning, HasSubstr("page 2 has no text"));
  EXPECT_EQ(Find("a.pdf").page_starts, replaced.page_starts);
  EXPECT_TRUE(std::filesystem::is_empty(work_ / "tmp"));
}

TEST_F(KeptTexts, OneThatTheEarlierReleaseHasMisreadIsNotKept) {
  const std::string bytes = OdtFile("<table:table-header-rows/>");
  const std::string name = kept_.NameOfText(kEarlierOdtCommand, bytes);
  kept_.Keep(name, "A table without its header");
  EXPECT_EQ(DocumentReader(kept_).Convert("a.odt", bytes, /*stops=*/false).kept_name, name);

  Install("pandoc", "2.17", "echo A table without its header");
  const DocumentText text = DocumentReader(kept_).Convert("a.odt", bytes, /*stops=*/false);
  EXPECT_THAT(MessageOf(text.status), HasSubstr("misreads its header rows"));
  EXPECT_EQ(text.kept_name, "");
}

TEST_F(KeptTexts, ThatOfTheEarlierReleaseOutlastsAConverterThatIsTooOldToRun) {
  const std::string bytes = OdtFile("<text:p>Plain words</text:p>");
  const std::string name = kept_.NameOfText(kEarlierOdtCommand, bytes);
  kept_.Keep(name, "Plain words");
  Install("pandoc", "2.9", "echo Unknown option --sandbox >&2; exit 6");
  const DocumentText text = DocumentReader(kept_).Convert("a.odt", bytes, /*stops=*/false);
  EXPECT_EQ(text.text, "Plain words");
  EXPECT_THAT(text.warning, HasSubstr("refuses an option"));
  EXPECT_EQ(text.kept_name, name);
}

TEST_F(KeptTexts, ATooOldConverterIsNamedAndTriedAgain) {
  Install("pandoc", "2.9", "echo Unknown option --sandbox >&2; echo Try --help >&2; exit 6");
  const DocumentText text = Convert("a.html");
  EXPECT_THAT(MessageOf(text.status),
              AllOf(HasSubstr("--sandbox"), HasSubstr("pandoc 2.9"), HasSubstr("'pandoc>=3.12'")));
  EXPECT_TRUE(text.needs_conversion);
  Install("pandoc", "3.12", "exit 64");
  EXPECT_FALSE(Convert("a.html").needs_conversion);
}

TEST_F(KeptTexts, AStartErasesOnlyTheWorkFoldersOfKilledServers) {
  const std::unique_ptr<WorkFolder> used = WorkFolder::Create().value();
  EXPECT_EQ(std::filesystem::status(used->path()).permissions(), std::filesystem::perms::owner_all);
  const std::filesystem::path left = used->path() + "-left", foreign = work_ / "tmp/other";
  std::filesystem::create_directories(left / "pages");
  std::filesystem::create_directories(foreign);
  const DocumentReader reader(kept_);
  EXPECT_FALSE(std::filesystem::exists(left));
  EXPECT_TRUE(std::filesystem::exists(used->path()) && std::filesystem::exists(foreign));
}

}  // namespace
}  // namespace kvasir
