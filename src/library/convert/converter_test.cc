#include "library/convert/converter.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "library/convert/html_charset.h"
#include "library/convert/markdown.h"

namespace kvasir {
namespace {

using testing::HasSubstr;

StatusOr<Converted> RunScript(const std::string& script, const ConverterLimits& limits = {}) {
  return RunConverter({"sh", "-c", script}, "text", /*stops=*/false, limits);
}

TEST(Converter, GetsNoVariablesAndIsEndedAtItsLimits) {
  const std::atomic<bool> stops = false;
  EXPECT_EQ(RunConverter({"cat"}, "text", stops).value().text, "text");
  EXPECT_EQ(RunConverter({"env"}, "", stops).value().text, "LC_ALL=C.UTF-8\nHOME=/nonexistent\n");
  EXPECT_THAT(MessageOf(RunConverter({"yes"}, "", stops, {.output_bytes = 4096}).status()),
              HasSubstr("longer than"));
  EXPECT_THAT(MessageOf(RunConverter({"sleep", "1000"}, "", stops, {.time_us = 0}).status()),
              HasSubstr("has not ended"));
}

TEST(Converter, OnlyItsOwnVerdictIsBlamedOnTheFile) {
  EXPECT_EQ(RunScript("exit 1").status().code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(RunScript("exit 6").status().code(), StatusCode::kFailedPrecondition);
  for (const char* script :
       {"kill -9 $$", "exit 137", "exit 127", "echo No space left >&2; exit 1"})
    EXPECT_EQ(RunScript(script).status().code(), StatusCode::kInternal) << script;
}

TEST(Converter, ItsCauseIsShownWithoutWarningsAndBacktrace) {
  const Status status =
      RunScript(R"(printf 'warning: x\nno table\n\nHasCallStack\n  main' >&2; exit 1)").status();
  EXPECT_EQ(MessageOf(status), "sh cannot read it: no table");
}

TEST(Converter, ComplaintsAreKeptOnceUnlessTheyAreHarmless) {
  EXPECT_EQ(RunScript(R"(printf 'bad ICC profile\n  of page 1\ncut\ncut\nlost\n' >&2)")
                .value()
                .complaints,
            "cut; lost");
}

TEST(PageCharset, ValidUtf8NeedsNoDeclaration) {
  EXPECT_EQ(PageAsUtf8("<meta charset=latin1>ü").value(), "<meta charset=latin1>ü");
}

TEST(PageCharset, OnlyTheDeclarationOfThePageCounts) {
  const std::string others =
      "<!-- <meta charset=koi8-r> --><script charset=koi8-r>'<meta charset=koi8-r>'</script>"
      "<meta name=about content='charset=koi8-r'>" +
      std::string(2000, ' ');
  for (const std::string& head :
       {others + "<META Charset = 'US-ASCII'/>",
        others + R"(<meta http-equiv=content-type content="text/html; charset=iso-8859-1">)",
        R"(<?xml version="1.0" encoding="windows-1252"?>)" + others}) {
    EXPECT_EQ(PageAsUtf8(head + "\x80").value(), head + "€");
  }
  EXPECT_THAT(MessageOf(PageAsUtf8(others + "\x80").status()), HasSubstr("save the file as UTF-8"));
}

TEST(Pictures, OnlyTheirDataIsRemoved) {
  EXPECT_EQ(WithoutPictures("![a](data:image/png;base64,AA+/==) b"), "![a]() b");
  EXPECT_EQ(WithoutPictures("url(data:image/gif;base64," + std::string(99, 'A') + ")"), "url()");
  for (const char* prose :
       {"用data:image/png开头，最多5兆", "data:image/png;base64,then 5 MB", "data:image/"})
    EXPECT_EQ(WithoutPictures(prose), prose);
}

}  // namespace
}  // namespace kvasir
