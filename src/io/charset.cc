#include "io/charset.h"

#include <iconv.h>

#include <algorithm>
#include <boost/locale/utf.hpp>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <utility>

namespace kvasir {
namespace {

using namespace std::string_view_literals;

// UTF-32LE comes first, because its mark begins with that of UTF-16LE.
constexpr std::pair<std::string_view, const char*> kWideMarks[] = {{"\xFF\xFE\0\0"sv, "UTF-32LE"},
                                                                   {"\0\0\xFE\xFF"sv, "UTF-32BE"},
                                                                   {"\xFF\xFE", "UTF-16LE"},
                                                                   {"\xFE\xFF", "UTF-16BE"}};

// Empty in the first line, so that a caller who checks a single line can give its number.
std::string LineOfByte(std::string_view text, size_t offset) {
  const auto ended_count = std::ranges::count(text.substr(0, offset), '\n');
  return ended_count == 0 ? "" : fmt::format(" in line {}", ended_count + 1);
}

}  // namespace

StatusOr<std::string> DecodeCharset(std::string bytes, const std::string& declared) {
  std::string encoding = bytes.starts_with(kUtf8Mark) ? "" : declared;
  if (const char* const wide = WideEncodingOf(bytes)) encoding = wide;
  if (!encoding.empty()) {
    KV_ASSIGN_OR_RETURN(bytes, ConvertToUtf8(std::move(bytes), encoding));
  }
  KV_RETURN_IF_ERROR(CheckUtf8(bytes));
  if (bytes.starts_with(kUtf8Mark)) bytes.erase(0, kUtf8Mark.size());
  return bytes;
}

// iconv would copy the text, and let numbers beyond Unicode pass.
Status CheckUtf8(std::string_view text) {
  namespace utf = boost::locale::utf;
  for (const char* next = text.begin(); next != text.end();) {
    const auto at = static_cast<size_t>(next - text.begin());
    const utf::code_point character = utf::utf_traits<char>::decode(next, text.end());
    if (character == utf::illegal || character == utf::incomplete) {
      return InvalidArgument("invalid UTF-8 at byte {} (0x{:02X}){}; save the file as UTF-8", at,
                             static_cast<uint8_t>(text[at]), LineOfByte(text, at));
    }
    if (character == 0) {
      return InvalidArgument(
          "a zero at byte {}{}, as in binary data or in UTF-16 without a byte order mark; save the "
          "file as UTF-8",
          at, LineOfByte(text, at));
    }
  }
  return OkStatus();
}

const char* WideEncodingOf(std::string_view start) {
  for (const auto& [mark, encoding] : kWideMarks) {
    if (start.starts_with(mark)) return encoding;
  }
  return nullptr;
}

StatusOr<std::string> ConvertToUtf8(std::string bytes, const std::string& encoding) {
  return ConvertPieceToUtf8(bytes, encoding, /*offset=*/0, /*is_last=*/true);
}

StatusOr<std::string> ConvertPieceToUtf8(std::string& bytes, const std::string& encoding,
                                         uint64_t offset, bool is_last) {
  const iconv_t opened = ::iconv_open("UTF-8", encoding.c_str());
  if (reinterpret_cast<intptr_t>(opened) == -1) {
    return InvalidArgument("this system knows no charset '{}'; save the file as UTF-8", encoding);
  }
  const std::unique_ptr<void, int (*)(iconv_t)> converter(opened, ::iconv_close);
  std::string text(3 * bytes.size() / (encoding.starts_with("UTF-") ? 2 : 1), '\0');
  char* from = bytes.data();
  char* to = text.data();
  size_t unread = bytes.size();
  size_t room = text.size();
  const size_t result = ::iconv(converter.get(), &from, &unread, &to, &room);
  if (result == static_cast<size_t>(-1) && (is_last || errno != EINVAL)) {
    return InvalidArgument(
        "the encoding is {}, but byte {} does not fit that; save the file as UTF-8", encoding,
        offset + bytes.size() - unread);
  }
  bytes.erase(0, bytes.size() - unread);
  // For Hebrew and Vietnamese, iconv holds the last letter back, because an accent may follow.
  ::iconv(converter.get(), nullptr, nullptr, &to, &room);
  text.resize(text.size() - room);
  return text;
}

}  // namespace kvasir
