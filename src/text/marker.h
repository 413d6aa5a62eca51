// Markers: the fixed text that a model writes around its calls, their arguments and its thoughts.
//
// A marker is a string in which four bytes are slots for parts that vary. It falls into units: a tag
// such as <tool_call> or [ARGS], a word, a run of white space, or one other character.
// Thread: pure functions.
#ifndef KVASIR_TEXT_MARKER_H_
#define KVASIR_TEXT_MARKER_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/strings.h"

namespace kvasir {

inline constexpr char kNameSlot = '\1';    // The name of a tool.
inline constexpr char kKeySlot = '\2';     // The name of an argument.
inline constexpr char kWordSlot = '\3';    // Any word: the id of a call, or the name of a type.
inline constexpr char kNumberSlot = '\4';  // Any digits: the position of a call.

// The limits for a word or a run of white space in a marker, and for a key.
inline constexpr size_t kMaxGapBytes = 64;
inline constexpr size_t kMaxKeyBytes = 1024;

// `text` with slots in place of $name, $key, $word and $number.
std::string MarkerOf(std::string_view text);

bool IsSlot(char c);
bool IsBlank(char c);
bool IsWordByte(char c);
bool IsToolName(std::string_view name);  // Letters, digits, "_", "-" and ".".

std::vector<std::string_view> UnitsOf(std::string_view marker);
bool IsTag(std::string_view unit);
// `marker` up to the end of its first tag, or all of it if it has none.
std::string_view ThroughFirstTag(std::string_view marker);
std::string_view BeforeFirstSlot(std::string_view marker);

// The part of an answer that is known so far.
struct MarkedText {
  std::string_view bytes;
  bool ended = false;
  // A grammar has guaranteed the markers, so their white space is as given and keys may have any
  // characters. Otherwise white space beside a tag may be missing or added.
  bool exact = false;
  std::span<const std::string> names = {};  // What may stand in a name slot.
  bool any_name = false;                    // So may any other name that passes IsToolName.
  bool cut = false;                         // A limit has ended the answer, not the model.

  // The place behind up to kMaxGapBytes of white space.
  size_t SkipSpace(size_t at) const;
};

enum class Fit : uint8_t { kNo, kUndecided, kYes };  // kUndecided: more text is needed.

struct MarkerMatch {
  Fit fit = Fit::kNo;
  size_t end = 0;
  size_t name = 0;  // An index of MarkedText::names, unless there is an `other_name`.
  std::string_view other_name = {};
  std::string_view key = {};
  std::string_view word = {};
};

// Whether `marker` stands in `text` at `at`. White space at the marker's ends is not part of it. An
// answer that is not kUndecided stays the same however the text goes on.
MarkerMatch MatchMarker(const MarkedText& text, size_t at, std::string_view marker);
// The same for bytes that must be equal.
Fit MatchBytes(const MarkedText& text, size_t at, std::string_view bytes);

}  // namespace kvasir

#endif  // KVASIR_TEXT_MARKER_H_
