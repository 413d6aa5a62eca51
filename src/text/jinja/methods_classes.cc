// Methods of strings that ask which classes the characters are in: isdigit, isupper ...
#include "text/jinja/filters.h"
#include "text/jinja/strings.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

bool IsAlnum(uint32_t c) { return IsAlpha(c) || IsNumeric(c); }
bool IsAscii(uint32_t c) { return c < 0x80; }

template <bool (*is_in_class)(uint32_t), bool if_empty = false>
bool AllAre(std::string_view text) {
  for (size_t i = 0; i < text.size(); i += CharLength(text, i)) {
    if (!is_in_class(CodePointAt(text, i))) return false;
  }
  return if_empty || !text.empty();
}

bool IsUpperText(std::string_view text) { return HasOnlyCase(text, /*upper=*/true); }
bool IsLowerText(std::string_view text) { return HasOnlyCase(text, /*upper=*/false); }

bool IsIdentifier(std::string_view text) {
  return AllAre<ContinuesIdentifier>(text) && StartsIdentifier(CodePointAt(text, 0));
}

bool IsTitle(std::string_view text) {
  bool in_word = false;
  bool found = false;
  for (size_t i = 0; i < text.size(); i += CharLength(text, i)) {
    const uint32_t c = CodePointAt(text, i);
    const bool begins_word = IsUpper(c) || IsTitlecase(c);
    if (begins_word ? in_word : IsLower(c) && !in_word) return false;
    in_word = begins_word || IsLower(c);
    found = found || in_word;
  }
  return found;
}

template <bool (*holds)(std::string_view)>
StatusOr<Value> Asks(Runtime& runtime, const Value& self, const Bound&) {
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(self.view().size()));
  return Value::Bool(holds(self.view()));
}

}  // namespace

const std::vector<NativeEntry>& ClassMethods() {
  static const std::vector<NativeEntry> kMethods = {
      {"isalpha", Asks<AllAre<IsAlpha>>},
      {"isalnum", Asks<AllAre<IsAlnum>>},
      {"isdecimal", Asks<AllAre<IsDecimal>>},
      {"isdigit", Asks<AllAre<IsDigit>>},
      {"isnumeric", Asks<AllAre<IsNumeric>>},
      {"isspace", Asks<AllAre<IsSpace>>},
      {"isascii", Asks<AllAre<IsAscii, true>>},
      {"isprintable", Asks<AllAre<IsPrintable, true>>},
      {"isupper", Asks<IsUpperText>},
      {"islower", Asks<IsLowerText>},
      {"istitle", Asks<IsTitle>},
      {"isidentifier", Asks<IsIdentifier>},
  };
  return kMethods;
}

}  // namespace kvasir::jinja
