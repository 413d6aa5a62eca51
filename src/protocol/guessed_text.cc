#include "protocol/guessed_text.h"

#include <absl/strings/ascii.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <utility>

#include "base/strings.h"
#include "io/charset.h"
#include "io/text_encoding.h"
#include "protocol/inline_file.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Quotes, dashes, the no-break space and the like, which also stand side by side in Western text.
constexpr std::string_view kWesternPunctuation =
    "\x80\x84\x85\x91\x92\x93\x94\x95\x96\x97\xA0\xA1\xAB\xBB\xBF";

bool IsByteOf(std::string_view set, char byte) { return set.find(byte) != std::string_view::npos; }

// False outside the text.
bool HasByteIn(std::string_view bytes, size_t at, uint8_t low, uint8_t high) {
  return at < bytes.size() && static_cast<uint8_t>(bytes[at]) >= low &&
         static_cast<uint8_t>(bytes[at]) <= high;
}

bool HasAsciiLetterAt(std::string_view bytes, size_t at) {
  return HasByteIn(bytes, at, 'A', 'Z') || HasByteIn(bytes, at, 'a', 'z');
}

// The second byte of its characters may be ASCII, so its words are no runs of other bytes.
bool BeginsAsShiftJis(std::string_view bytes) {
  const auto has_pair_at = [bytes](size_t at) {
    return HasByteIn(bytes, at, 0x81, 0x9F) && HasByteIn(bytes, at + 1, 0x40, 0xFC);
  };
  if (!has_pair_at(0)) return false;
  if (IsByteOf("\x81\x83\x8D\x8F\x90", bytes[0])) return true;  // Unassigned, or the florin.
  if (!has_pair_at(2) || IsByteOf(kWesternPunctuation, bytes[3])) return false;
  // As in rock’n’roll or Žižek.
  return !IsByteOf("\x92\x96\x97\x9A\x9C\x9E", bytes[2]) || !HasAsciiLetterAt(bytes, 3);
}

// As in 1½×2, ½×¾ or ±½. Other pairs of these signs are more likely Chinese.
bool IsArithmetic(std::string_view run, bool is_beside_digit) {
  return run.size() <= 3 &&
         run.find_first_not_of("\xB0\xB1\xB2\xB3\xBC\xBD\xBE\xD7\xF7") == std::string_view::npos &&
         (is_beside_digit || run.size() == 3 || run.front() == '\xB1');
}

// Two signs that no Western word ends with. A级 in GBK would read as A¼¶.
bool IsPairOfStraySigns(std::string_view run) {
  return run.size() == 2 &&
         run.find_first_not_of("\xA2\xA3\xA4\xA5\xA6\xA7\xA8\xAC\xAF\xB6\xB8\xBC\xBD\xBE") ==
             std::string_view::npos;
}

// [begin, end) is a whole run of bytes beyond ASCII.
bool IsRunOfOtherScript(std::string_view bytes, size_t begin, size_t end) {
  constexpr size_t kLongestWord = 40;
  const std::string_view run = bytes.substr(begin, end - begin);
  // Only scripts with two bytes for a character have no spaces, and they do not use this byte.
  if (run.size() > kLongestWord && IsByteOf(run, '\xFF')) return false;
  if (BeginsAsShiftJis(bytes.substr(begin))) return true;
  if (run.find_first_not_of(run.front()) == std::string_view::npos) return false;  // Such as §§.
  const bool is_beside_digit =
      (begin > 0 && HasByteIn(bytes, begin - 1, '0', '9')) || HasByteIn(bytes, end, '0', '9');
  if (IsArithmetic(run, is_beside_digit)) return false;
  if (IsPairOfStraySigns(run)) return true;
  const bool is_in_word =
      (begin > 0 && HasAsciiLetterAt(bytes, begin - 1)) || HasAsciiLetterAt(bytes, end);
  const size_t first = run.find_first_not_of(kWesternPunctuation);
  if (first == std::string_view::npos) return false;
  const std::string_view word =
      run.substr(first, run.find_last_not_of(kWesternPunctuation) + 1 - first);
  const auto is_visible = [](char byte) { return byte != '\xA0'; };
  return std::ranges::count_if(word, is_visible) >= (is_in_word ? 4 : 2);
}

// Western text has accents inside ASCII words, where other scripts have whole words beyond ASCII.
bool LooksWestern(std::string_view bytes) {
  size_t ascii_count = 0, run_count = 0, other_count = 0;
  for (size_t at = 0; at < bytes.size();) {
    const size_t begin = at;
    while (HasByteIn(bytes, at, 0x80, 0xFF)) ++at;
    if (at == begin) {
      ++ascii_count;
      ++at;
    } else {
      ++run_count;
      other_count += IsRunOfOtherScript(bytes, begin, at) ? 1 : 0;
    }
  }
  // A few Western words have no ASCII letter either, such as the Icelandic þá.
  return 2 * ascii_count >= bytes.size() && 5 * other_count <= run_count;
}

// Clients also keep the label of a text that they have converted, so a byte order mark or valid UTF-8
// counts for more. But ISO 2022 has only bytes of ASCII, and UTF-16 may have.
bool NeedsIconv(std::string_view bytes, const std::string& charset) {
  if (charset.empty() || charset == kWesternCharset) return false;
  for (const std::string_view mark : {"\xEF\xBB\xBF", "\xFF\xFE", "\xFE\xFF"}) {
    if (bytes.starts_with(mark)) return false;
  }
  const auto is_control = [](unsigned char c) { return c < '\t'; };
  return FindInvalidUtf8(bytes).has_value() ||
         (charset.starts_with("UTF-") && std::ranges::any_of(bytes, is_control)) ||
         (BareName(charset).starts_with("iso2022") && bytes.find('\x1b') != std::string_view::npos);
}

// For bytes that are not valid UTF-8. It does without iconv, which refuses five bytes of Windows-1252.
std::optional<std::string> TextOfNarrowFile(std::string_view bytes, bool is_declared_western) {
  // The characters from 0x80 to 0x9F. All others have their numbers in Unicode.
  constexpr std::u16string_view kWindows =
      u"€\uFFFD‚ƒ„\u2026†‡ˆ‰Š‹Œ\uFFFDŽ\uFFFD\uFFFD‘’“”•–—˜™š›œ\uFFFDžŸ";
  static_assert(kWindows.size() == 32);
  constexpr std::string_view kTextControls = "\t\n\v\f\r\x1a\x1b";
  size_t valid_count = 0, invalid_count = 0;
  for (size_t at = 0; at < bytes.size();) {
    const Utf8Char c = DecodeUtf8(bytes, at);
    if (c.code_point < ' ' && kTextControls.find(bytes[at]) == std::string_view::npos)
      return std::nullopt;
    if (!c.valid || c.length > 1) ++(c.valid ? valid_count : invalid_count);
    at += c.length;
  }
  if (!is_declared_western) {
    if (valid_count > invalid_count) return RepairUtf8(bytes);  // UTF-8 that was cut or damaged.
    if (!LooksWestern(bytes)) return std::nullopt;
  }
  std::string text;
  for (const char c : bytes) {
    const auto byte = static_cast<uint8_t>(c);
    AppendUtf8(byte >= 0x80 && byte < 0xA0 ? kWindows[byte - 0x80] : byte, &text);
  }
  return text;
}

// Without a mark, UTF-16 shows in the zero bytes of its ASCII characters: they are frequent, and most
// are at even or most at odd offsets.
const char* GuessWideEncoding(std::string_view start) {
  if (const char* const marked = WideEncodingOf(start)) return marked;
  const size_t units = std::min<size_t>(start.size() / 2, 512);
  std::array<size_t, 2> zeros{};
  for (size_t i = 0; i < 2 * units; ++i) zeros[i % 2] += start[i] == '\0' ? 1 : 0;
  const auto [few, many] = std::minmax(zeros[0], zeros[1]);
  if (many < 2 || 2 * many <= units || 4 * few > many) return nullptr;
  return zeros[1] > zeros[0] ? "UTF-16LE" : "UTF-16BE";
}

// Empty if there is none, or one that clients write without looking at the file.
std::string TrustedCharset(std::string_view bytes, std::string_view media_type) {
  std::string charset = DeclaredCharset(media_type);
  if (BareName(charset).ends_with("1252")) return kWesternCharset;
  const bool is_known_wide = charset.starts_with("UTF-");
  if (!charset.empty() && (is_known_wide || !BareName(charset).starts_with("utf"))) return charset;
  // This escape sequence switches to Japanese, and means nothing in the log of a terminal.
  const bool is_japanese = bytes.find("\x1b$B") != std::string_view::npos &&
                           std::ranges::all_of(bytes, absl::ascii_isascii);
  return is_japanese ? "ISO-2022-JP" : "";
}

}  // namespace

StatusOr<std::string> GuessTextOfFile(std::string bytes, std::string_view media_type) {
  const Status no_text = InvalidArgument("it is no text");
  if (bytes.starts_with("%PDF") || bytes.starts_with("\x1F\x8B")) return no_text;
  const std::string charset = TrustedCharset(bytes, media_type);
  const bool follows_label = NeedsIconv(bytes, charset);
  if (!follows_label && !CheckIsText(bytes, /*takes_sources=*/true).ok()) return no_text;
  const char* const encoding = follows_label ? charset.c_str() : GuessWideEncoding(bytes);
  StatusOr<std::string> text = std::move(bytes);
  if (encoding != nullptr) text = ConvertToUtf8(*std::move(text), encoding);
  // Small binary numbers look like UTF-16.
  const auto is_binary = [&](uint8_t byte) { return byte < (encoding != nullptr ? '\a' : 1); };
  if (!text.ok() || std::ranges::any_of(*text, is_binary)) return no_text;
  if (!follows_label && text->starts_with(kUtf8Mark)) text->erase(0, kUtf8Mark.size());
  if (!FindInvalidUtf8(*text).has_value()) return text;
  std::optional<std::string> narrow = TextOfNarrowFile(*text, charset == kWesternCharset);
  if (!narrow.has_value()) return no_text;
  return *std::move(narrow);
}

}  // namespace kvasir
