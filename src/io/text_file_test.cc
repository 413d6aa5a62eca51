#include "io/text_file.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstdio>
#include <string>
#include <string_view>

namespace kvasir {
namespace {

using namespace std::string_literals;

// `printf 'a\r\nb\n' | gzip -n`
std::string Gzipped() {
  return "\x1F\x8B\x08\x00\x00\x00\x00\x00\x00\x03\x4B\xE4\xE5\x4A\xE2\x02\x00\xD0\x14\x93\x2A\x05\x00\x00\x00"s;
}

// The compiler is the judge of the encodings.
template <typename Char>
std::string BytesOf(std::basic_string_view<Char> text, bool big_endian) {
  std::string bytes;
  for (const Char unit : text) {
    for (size_t i = 0; i < sizeof(Char); ++i) {
      bytes += static_cast<char>(unit >> (8 * (big_endian ? sizeof(Char) - 1 - i : i)));
    }
  }
  return bytes;
}

std::string Decoded(const std::string& bytes, LineEnds line_ends = LineEnds::kUnify,
                    size_t max_bytes = kMaxTextBytes) {
  const StatusOr<std::string> text = DecodeText(bytes, line_ends, max_bytes);
  return text.ok() ? *text : "error: " + std::string(MessageOf(text.status()));
}

TEST(TextFile, EveryEncodingGivesTheSameText) {
  const std::string wanted = "caf\u00E9 \u4E00 \U0001F600\nnext line\n";
  const std::u16string_view utf16 = u"\uFEFFcaf\u00E9 \u4E00 \U0001F600\r\nnext line\r\n";
  const std::u32string_view utf32 = U"\uFEFFcaf\u00E9 \u4E00 \U0001F600\r\nnext line\r\n";
  EXPECT_EQ(Decoded("\uFEFF" + wanted), wanted);
  for (const bool big_endian : {false, true}) {
    EXPECT_EQ(Decoded(BytesOf(utf16, big_endian)), wanted);
    EXPECT_THAT(Decoded(BytesOf(utf16.substr(1), big_endian)),
                testing::HasSubstr("without a byte order mark"));
    EXPECT_EQ(Decoded(BytesOf(utf32, big_endian)), wanted);
  }
}

TEST(TextFile, BytesThatAreNoUtf8AreRefusedWithTheirPlace) {
  for (const LineEnds line_ends : {LineEnds::kKeep, LineEnds::kUnify}) {
    EXPECT_EQ(Decoded("a\n\xA3ukasz", line_ends),
              "error: invalid UTF-8 at byte 2 (0xA3) in line 2; save the file as UTF-8");
    // PowerShell's >> appends UTF-16 to any file.
    EXPECT_THAT(Decoded("\uFEFFa\nh\0i\0"s, line_ends), testing::HasSubstr("a zero at byte"));
  }
}

TEST(TextFile, JoinedFilesOfAllSystemsBecomePlainLines) {
  EXPECT_EQ(Decoded("\uFEFF\uFEFFa\r\n\uFEFFb\r\rc\uFEFF\n\r\n\x1A"), "a\nb\n\nc\uFEFF\n\n");
}

TEST(TextFile, APromptLosesOnlyItsFirstMark) {
  const std::string prompt = "a\r\n\uFEFFb\rcd \u00E9\x1A"s;
  EXPECT_EQ(Decoded("\uFEFF" + prompt, LineEnds::kKeep), prompt);
  EXPECT_EQ(Decoded("{\\rtf1 x}", LineEnds::kKeep), "{\\rtf1 x}");
}

TEST(TextFile, GzipIsUnpackedWithinTheLimit) {
  EXPECT_EQ(Decoded(Gzipped()), "a\nb\n");
  EXPECT_EQ(Decoded(Gzipped() + Gzipped()), "a\nb\na\nb\n");
  EXPECT_THAT(Decoded(Gzipped(), LineEnds::kKeep, 4), testing::HasSubstr("is longer than"));
}

TEST(TextFile, NoDamagedGzipFileGivesAText) {
  for (size_t size = 2; size < Gzipped().size(); ++size) {
    EXPECT_THAT(Decoded(Gzipped().substr(0, size)), testing::HasSubstr("cut off")) << size;
  }
  for (size_t at = 10; at < Gzipped().size(); ++at) {  // The header has no checksum.
    std::string damaged = Gzipped();
    damaged[at] ^= 1;
    EXPECT_THAT(Decoded(damaged), testing::HasSubstr("is a gzip file that is")) << at;
  }
}

TEST(TextFile, ErrorsNameTheCause) {
  EXPECT_THAT(Decoded("PK\x03\x04..."), testing::HasSubstr("office document"));
  EXPECT_THAT(Decoded("{\\rtf1\\ansi key}"), testing::HasSubstr("RTF"));
  EXPECT_THAT(Decoded("\xFF\xFEx\0y"s), testing::HasSubstr("UTF-16LE, but byte 4"));
  EXPECT_THAT(Decoded("\xFF\xFEx\0\0\xD8y\0"s), testing::HasSubstr("UTF-16LE, but byte 4"));
  EXPECT_EQ(MessageOf(ReadText("").status()), "the name of the file is empty");
  EXPECT_EQ(MessageOf(ReadText("/").status()), "/: is a directory");
  EXPECT_THAT(std::string(MessageOf(ReadText("/dev/zero", LineEnds::kKeep, 1 << 20).status())),
              testing::HasSubstr("longer than 1 MiB"));
}

TEST(TextFile, AWideCharacterMaySpanTwoPiecesOfALongFile) {
  // The first 64 KiB end between the two halves of the emoji.
  const std::u16string text = u"\uFEFF" + std::u16string(32'766, u'a') + u"\U0001F600\nb";
  std::FILE* const file = std::tmpfile();
  const auto lines_after_adding = [file](const std::string& bytes) {
    std::fwrite(bytes.data(), 1, bytes.size(), file);
    std::fflush(file);
    std::string lines;
    const Status status = VisitTextLines(fmt::format("/proc/self/fd/{}", ::fileno(file)),
                                         [&lines](uint64_t number, std::string_view line) {
                                           lines += fmt::format("{} {} ", number, line);
                                           return OkStatus();
                                         });
    return status.ok() ? lines : std::string(MessageOf(status));
  };
  EXPECT_THAT(lines_after_adding(BytesOf<char16_t>(text, false)),
              testing::EndsWith("a\U0001F600 2 b "));
  EXPECT_THAT(lines_after_adding("c"), testing::HasSubstr("UTF-16LE, but byte 65542"));
  std::fclose(file);
}

}  // namespace
}  // namespace kvasir
