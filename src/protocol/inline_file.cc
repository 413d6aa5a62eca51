#include "protocol/inline_file.h"

#include <absl/strings/ascii.h>
#include <absl/strings/escaping.h>

#include <algorithm>
#include <utility>

#include "base/strings.h"
#include "image/decode.h"
#include "io/charset.h"
#include "io/text_encoding.h"
#include "io/url.h"
#include "text/marker.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// By BareName. As in browsers, a name stands for the larger set that Windows writes under it.
constexpr std::pair<std::string_view, const char*> kCharsetAliases[] = {
    {"iso88591", kWesternCharset},
    {"latin1", kWesternCharset},
    {"iso88599", "CP1254"},
    {"latin5", "CP1254"},
    {"iso885911", "CP874"},
    {"tis620", "CP874"},
    {"gb2312", "GBK"},
    {"xgbk", "GBK"},
    {"shiftjis", "CP932"},
    {"sjis", "CP932"},
    {"xsjis", "CP932"},
    {"euckr", "CP949"},
    {"ksc56011987", "CP949"},
    {"utf16le", "UTF-16LE"},
    {"utf16be", "UTF-16BE"},
    {"utf32le", "UTF-32LE"},
    {"utf32be", "UTF-32BE"}};

}  // namespace

std::string DeclaredCharset(std::string_view media_type) {
  constexpr size_t kMaxHeadBytes = 512;
  constexpr std::string_view kKey = "charset=";
  const std::string head =
      LowerCase(media_type.substr(0, std::min(media_type.find(','), kMaxHeadBytes)));
  const size_t at = head.find(kKey);
  if (at == std::string::npos) return "";
  std::string name = PercentDecoded(head.substr(0, head.find(';', at)).substr(at + kKey.size()));
  const std::string bare = BareName(name);
  for (const auto& [alias, charset] : kCharsetAliases) {
    if (bare == alias) return charset;
  }
  if (bare.empty() || bare.starts_with("utf8") || bare.ends_with("ascii")) return "";
  // A slash would begin options of iconv.
  std::ranges::replace(name, '_', '-');
  std::erase_if(name, [](unsigned char c) { return !absl::ascii_isalnum(c) && c != '-'; });
  return name;
}

std::optional<std::string> BytesOfInlineFile(std::string_view text) {
  bool says_base64 = true;
  // Libraries put a head before a text that may have one already.
  for (text = TrimLeft(text); LowerCase(text.substr(0, 5)) == "data:";) {
    const size_t comma = text.find(',');
    if (comma == std::string_view::npos) return std::nullopt;
    says_base64 = LowerCase(text.substr(0, comma)).find("base64") != std::string::npos;
    text = TrimLeft(text.substr(comma + 1));
  }
  std::string plain = PercentDecoded(text), bytes;
  if (plain.empty()) return std::nullopt;
  const bool is_base64 =
      absl::Base64Unescape(plain, &bytes) || absl::WebSafeBase64Unescape(plain, &bytes);
  // A head may lack ";base64" by mistake, but a plain word can be valid base64 too.
  if (is_base64 && (says_base64 || HasImageSignature(bytes) || bytes.starts_with("%PDF") ||
                    !FindInvalidUtf8(bytes).has_value()))
    return bytes;
  return says_base64 ? std::nullopt : std::optional(std::move(plain));
}

StatusOr<std::string> TextOfFile(std::string bytes, std::string_view media_type) {
  if (const Status kind = CheckIsText(bytes, /*takes_sources=*/true); !kind.ok())
    return InvalidArgument("it is no text: it {}", MessageOf(kind));
  StatusOr<std::string> text = DecodeCharset(std::move(bytes), DeclaredCharset(media_type));
  if (text.ok()) return text;
  return InvalidArgument(
      "it is no text, or has another encoding: {}, or name its charset, as in "
      "data:text/csv;charset=windows-1252;base64",
      MessageOf(text.status()));
}

}  // namespace kvasir
