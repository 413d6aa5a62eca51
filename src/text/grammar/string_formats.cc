#include "text/grammar/string_formats.h"

namespace kvasir {
namespace {

// Days that exist, in the years 1000 to 9999.
#define KV_DATE                                                   \
  "([1-9][0-9]{3}-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])"     \
  "|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))" \
  "|([1-9][0-9](0[48]|[2468][048]|[13579][26])|([2468][048]|[13579][26])00)-02-29)"
#define KV_TIME                                              \
  "([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\\.[0-9]{1,6})?" \
  "(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])"
#define KV_BYTE "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])"
#define KV_LABEL "[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?"

struct Format {
  std::string_view name;
  std::string_view pattern;
};
constexpr Format kFormats[] = {
    {"date-time", "^" KV_DATE "T" KV_TIME "$"},
    {"date", "^" KV_DATE "$"},
    {"time", "^" KV_TIME "$"},
    {"duration",
     "^P([0-9]{1,4}W|([0-9]{1,4}D|[0-9]{1,4}M([0-9]{1,4}D)?|[0-9]{1,4}Y([0-9]{1,4}M([0-9]{1,4}D)?)?"
     ")"
     "(T([0-9]{1,4}S|[0-9]{1,4}M([0-9]{1,4}S)?|[0-9]{1,4}H([0-9]{1,4}M([0-9]{1,4}S)?)?))?"
     "|T([0-9]{1,4}S|[0-9]{1,4}M([0-9]{1,4}S)?|[0-9]{1,4}H([0-9]{1,4}M([0-9]{1,4}S)?)?))$"},
    {"email",
     "^[A-Za-z0-9_+-]+(\\.[A-Za-z0-9_+-]+)*@([A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?\\.)+"
     "[A-Za-z]{2,12}$"},
    {"hostname", "^" KV_LABEL "(\\." KV_LABEL "){0,3}$"},
    {"uuid", "^[0-9A-Fa-f]{8}(-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}$"},
    {"ipv4", "^(" KV_BYTE "\\.){3}" KV_BYTE "$"},
    {"ipv6",
     "^([0-9A-Fa-f]{1,4}:){7}[0-9A-Fa-f]{1,4}$"
     "|^::([0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4}){0,5})?$"
     "|^[0-9A-Fa-f]{1,4}::([0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4}){0,4})?$"
     "|^([0-9A-Fa-f]{1,4}:){2}:([0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4}){0,3})?$"
     "|^([0-9A-Fa-f]{1,4}:){3}:([0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4}){0,2})?$"
     "|^([0-9A-Fa-f]{1,4}:){4}:([0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4})?)?$"},
    // At most 2083 characters, the limit of Pydantic.
    {"uri", "^[a-z][a-z0-9+]{1,15}://" KV_LABEL "(\\." KV_LABEL
            "){0,4}(:[1-9][0-9]{1,3})?(/([A-Za-z0-9._~!$&'()*+,;=:@-]|%[0-9A-F]{2}){0,60}){0,6}"
            "(\\?([A-Za-z0-9._~!$&'()*+,;=:@/?-]|%[0-9A-F]{2}){0,150})?"
            "(#([A-Za-z0-9._~!$&'()*+,;=:@/?-]|%[0-9A-F]{2}){0,40})?$"},
    {"json-pointer", "^(/([A-Za-z0-9 _.-]|~[01])*)*$"},
    {"relative-json-pointer", "^(0|[1-9][0-9]{0,3})(#|(/([A-Za-z0-9 _.-]|~[01])*)*)$"},
    {"byte", "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$"},
    // Hints for forms and programs.
    {"binary", ""},
    {"password", ""},
    {"path", ""},
    {"int32", ""},
    {"int64", ""},
    {"float", ""},
    {"double", ""},
    {"enum", ""},
};

// Formats that allow all texts of another one, and more.
struct WiderFormat {
  std::string_view name;
  std::string_view narrower;
};
constexpr WiderFormat kWiderFormats[] = {{"idn-email", "email"},   {"idn-hostname", "hostname"},
                                         {"iri", "uri"},           {"iri-reference", "uri"},
                                         {"uri-reference", "uri"}, {"url", "uri"}};

#undef KV_DATE
#undef KV_TIME
#undef KV_BYTE
#undef KV_LABEL

}  // namespace

std::optional<std::string_view> PatternOfFormat(std::string_view format) {
  for (const WiderFormat& wider : kWiderFormats) {
    if (wider.name == format) format = wider.narrower;
  }
  for (const Format& each : kFormats) {
    if (each.name == format) return each.pattern;
  }
  return std::nullopt;
}

}  // namespace kvasir
