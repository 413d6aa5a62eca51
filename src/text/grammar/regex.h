// Regular expressions as pieces of a grammar.
//
// The syntax is what JavaScript and Python share: characters, escapes, classes, groups, choices and
// repetitions. Look-around, back references, \b, \p and anchors in the middle are refused. Where the
// two languages differ (\w, \d, \s, the dot), only characters on which both agree are generated.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_REGEX_H_
#define KVASIR_TEXT_GRAMMAR_REGEX_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/grammar/program.h"

namespace kvasir {

enum class RegexUse : uint8_t {
  kWholeText,     // The expression matches the whole text.
  kJsonString,    // The text is the inside of a JSON string, whose value contains a match.
  kFound,         // The text contains a match.
  kPerhapsFound,  // It does in at least one of the two languages. For patterns that are forbidden.
};

struct PatternPart {
  std::string text;
  bool forbidden = false;  // It must not be found in the string. Otherwise it must.
};
// Takes a pattern apart that begins with "^(?!...)" or "^(?=...)". Other patterns are one part.
std::vector<PatternPart> SplitLookAhead(std::string_view pattern);

// Made of characters alone, so that GrammarBuilder::WithLength can be used. InvalidArgument names
// what is not supported and where.
StatusOr<GrammarBuilder::Piece> AddRegex(std::string_view pattern, RegexUse use,
                                         GrammarBuilder& builder);

// What GBNF and regular expressions have in common.

// Deeper groups are refused.
inline constexpr int kMaxGroupDepth = 64;

struct RepeatCount {
  uint32_t min = 1;
  uint32_t max = 1;
};
// Reads "*", "+", "?", "{2}", "{2,}", "{,3}" or "{2,3}" at `*at` and moves behind it. nullopt: there
// is none.
StatusOr<std::optional<RepeatCount>> ReadRepeatCount(std::string_view text, size_t* at);

// Reads the hexadecimal number of `digits` digits at `*at`, a character. nullopt: there is none.
std::optional<uint32_t> ReadHexCharacter(std::string_view text, size_t digits, size_t* at);

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_REGEX_H_
