#include "io/charset.h"

#include <iconv.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <memory>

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

}  // namespace

StatusOr<std::string> ConvertToUtf8(std::string bytes, const std::string& encoding) {
  return ConvertPieceToUtf8(bytes, encoding, /*offset=*/0, /*is_last=*/true);
}

StatusOr<std::string> ConvertPieceToUtf8(std::string& bytes, const std::string& encoding,
                                         uint64_t offset, bool is_last) {
  const iconv_t opened = ::iconv_open("UTF-8", encoding.c_str());
  if (reinterpret_cast<intptr_t>(opened) == -1) {
    return InvalidArgument("is {}, which this system cannot convert; save it as UTF-8", encoding);
  }
  const std::unique_ptr<void, int (*)(iconv_t)> converter(opened, ::iconv_close);
  std::string text(3 * bytes.size() / (encoding.starts_with("UTF-") ? 2 : 1), '\0');
  char* from = bytes.data();
  char* to = text.data();
  size_t unread = bytes.size();
  size_t room = text.size();
  const size_t result = ::iconv(converter.get(), &from, &unread, &to, &room);
  if (result == static_cast<size_t>(-1) && (is_last || errno != EINVAL)) {
    return InvalidArgument("begins as {}, but byte {} does not fit that; save it as UTF-8",
                           encoding, offset + bytes.size() - unread);
  }
  bytes.erase(0, bytes.size() - unread);
  // For Hebrew and Vietnamese, iconv holds the last letter back, because an accent may follow.
  ::iconv(converter.get(), nullptr, nullptr, &to, &room);
  text.resize(text.size() - room);
  return text;
}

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

}  // namespace kvasir
