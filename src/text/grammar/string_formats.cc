#include "text/grammar/string_formats.h"

#include <map>

#include "base/status.h"

namespace kvasir {
namespace {

using StringFormats = std::map<std::string_view, StringFormat>;

// RFC 3339. Days exist, and there are no leap seconds, which most parsers refuse.
void AddTimeFormats(StringFormats& formats) {
  const std::string leap = "(0[48]|[2468][048]|[13579][26])";
  const std::string date =
      R"((([1-9]\d\d\d|0[1-9]\d\d|00[1-9]\d|000[1-9])-((0[13578]|1[02])-(0[1-9]|[12]\d|3[01]))"
      R"(|(0[469]|11)-(0[1-9]|[12]\d|30)|02-(0[1-9]|1\d|2[0-8]))|(\d\d)" +
      leap + "|" + leap + "00)-02-29)";
  const std::string minute = R"(([01]\d|2[0-3]):[0-5]\d)";
  const std::string time = minute + R"(:[0-5]\d(\.\d{1,12})?([Zz]|[+-])" + minute + ")";
  formats["date"] = {date};
  formats["time"] = {time};
  formats["date-time"] = {date + "[Tt]" + time};
  const std::string count = R"(\d{1,12})";
  const std::string hours = fmt::format("T{0}(S|M({0}S)?|H({0}M({0}S)?)?)", count);
  formats["duration"] = {
      fmt::format("P({0}(W|(D|M({0}D)?|Y({0}M({0}D)?)?)({1})?)|{1})", count, hours)};
}

// RFC 3986, section 3.2.2.
void AddAddressFormats(StringFormats& formats) {
  const std::string ipv4 =
      fmt::format(R"(({0}\.){{3}}{0})", R"((25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d))");
  const std::string group = "[0-9A-Fa-f]{1,4}";
  // Each further group before "::" leaves room for one less behind it.
  std::string rest = fmt::format("(:|{})", group);
  for (int room = 1; room <= 7; ++room) {
    std::string behind = fmt::format("({0}:){{0,{1}}}{0}", group, room - 1);
    if (room >= 2) behind += fmt::format("|({}:){{0,{}}}{}", group, room - 2, ipv4);
    rest = fmt::format("({}({})?|{}:{}{})", room == 7 ? "::" : ":", behind, group, rest,
                       room == 1 ? "|" + ipv4 : "");
  }
  formats["ipv4"] = {ipv4};
  formats["ipv6"] = {rest};
}

// RFC 3986, and with `more` characters RFC 3987. As URL parsers demand, a port has 16 bits.
std::string LinkPattern(std::string_view more, const std::string& ipv6, bool may_be_relative) {
  const auto with = [&](std::string_view signs) {
    return fmt::format(R"(([A-Za-z0-9._~!$&'()*+,;={}{}\-]|%[0-9A-Fa-f][0-9A-Fa-f]))", signs, more);
  };
  const std::string port = R"((\d{1,4}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))";
  const std::string path = fmt::format("(/{}*)?", with(":@/"));
  const std::string hosted =
      fmt::format(R"(//({}*@)?({}+|\[{}\])(:{})?{})", with(":"), with(""), ipv6, port, path);
  const std::string scheme = "[A-Za-z][A-Za-z0-9+.-]{0,31}:";
  std::string start =
      fmt::format("({}){}({}|///{}*|/({}+{})?)|{}{}+{}", scheme, may_be_relative ? "?" : "", hosted,
                  with(":@/"), with(":@"), path, scheme, with(":@"), path);
  if (may_be_relative) start += fmt::format("|({}+{})?", with("@"), path);
  return fmt::format(R"(({0})(\?{1}*)?(#{1}*)?)", start, with(":@/?"));
}

// Host names (RFC 1123) and mail addresses (RFC 5321), with `more` letters.
void AddNameFormats(std::string_view more, StringFormat* host, StringFormat* mail) {
  constexpr uint32_t kMaxHostLength = 253;
  const auto labels = [&](std::string_view count) {
    const std::string label =
        fmt::format("[A-Za-z0-9{0}]([A-Za-z0-9{0}-]{1}[A-Za-z0-9{0}])?", more, count);
    return fmt::format(R"({0}(\.{0})*)", label);
  };
  *host = {labels("{0,61}"), kMaxHostLength};
  const std::string atom = fmt::format("[A-Za-z0-9{}!#$%&'*+/=?^_`{{|}}~-]+", more);
  *mail = {fmt::format(R"({0}(\.{0})*@{1})", atom, labels("*"))};
}

// The usual regular expressions: groups up to four deep, ranges of digits or letters.
std::string RegexPattern() {
  const std::string escape = R"(\\[dDsSwWnrt!-/:-@\[-`{-~])";
  const std::string atom = R"([^\\()\[\]{}*+?|^$]|)" + escape + R"(|\[\^?-?([^\\\]^-]|)" + escape +
                           R"(|0-\d|\d-9|1-[1-8]|a-[a-z]|[a-z]-z|A-[A-Z]|[A-Z]-Z)+-?\])";
  const std::string count =
      R"((([*+?]|\{(\d{1,4},?|[01],[1-9]|2,[2-9]|3,[3-9]|4,[4-9]|\d,[1-9]\d{1,3})\})\??)?)";
  std::string pattern;
  for (int depth = 0; depth <= 4; ++depth) {
    pattern = fmt::format(R"((({}|\((\?[:=!])?{}\)){}|[|^$]|\\b)*)", atom, pattern, count);
  }
  return pattern;
}

StringFormats MakeStringFormats() {
  StringFormats formats;
  AddTimeFormats(formats);
  AddAddressFormats(formats);
  const std::string ipv6 = formats["ipv6"].pattern;
  constexpr std::string_view kInternational =
      "\u00A1-\uD7FF\uF900-\uFDCF\uFDF0-\uFFEF\U00010000-\U0001FFFD";
  formats["uri"] = {LinkPattern("", ipv6, false)};
  formats["uri-reference"] = {LinkPattern("", ipv6, true)};
  formats["url"] = formats["iri"] = {LinkPattern(kInternational, ipv6, false)};
  formats["iri-reference"] = {LinkPattern(kInternational, ipv6, true)};
  AddNameFormats("", &formats["hostname"], &formats["email"]);
  // Small Latin, Greek and Cyrillic letters, kana, CJK ideographs and Hangul.
  AddNameFormats("ß-öø-ÿά-ώа-џぁ-ゖァ-ヺー一-龥가-힣", &formats["idn-hostname"],
                 &formats["idn-email"]);
  const std::string variable = R"(\w+(\.\w+)*(\*|:[1-9]\d{0,3})?)";
  formats["uri-template"] = {fmt::format(
      R"(([^\x00- "'%<>\\^`{{|}}\x7f]|%[0-9A-Fa-f]{{2}}|\{{[+#./;?&]?{0}(,{0})*\}})*)", variable)};
  formats["uuid"] = {"[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}"};
  const std::string pointer = "(/([^~]|~[01])*)?";
  formats["json-pointer"] = {pointer};
  formats["relative-json-pointer"] = {R"((0|[1-9]\d{0,8})(#|)" + pointer + ")"};
  formats["byte"] = {
      "([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?"};
  formats["regex"] = {RegexPattern()};
  for (auto& [name, format] : formats) format.pattern = "^" + format.pattern + "$";
  return formats;
}

}  // namespace

const StringFormat* FindStringFormat(std::string_view name) {
  static const StringFormats* const formats = new StringFormats(MakeStringFormats());
  const auto found = formats->find(name);
  return found == formats->end() ? nullptr : &found->second;
}

}  // namespace kvasir
