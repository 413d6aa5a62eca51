// OpenValue: decides where an argument's value without escapes ends, if no grammar guarantees its markers.
//
// A model may forget the value's closing marker, and a value may mention any marker. Where either is
// possible, the rest of the answer decides, so the stream waits for it. If both stay possible, the call
// remains incomplete. docs/dev/TEXT_DESIGN.md lists the rules.
// Thread: one at a time. Cost: linear, because it looks ahead over a limited number of markers.
#ifndef KVASIR_TEXT_CHAT_OPEN_VALUE_H_
#define KVASIR_TEXT_CHAT_OPEN_VALUE_H_

#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/chat/answer_format.h"
#include "text/marker.h"

namespace kvasir {

struct OpenValue {
  size_t begin = 0;
  std::string key = {};
  std::string lead = {};  // The line break and indentation before its key; empty within a line.
  bool is_inner = false;
  bool follows_unclosed = false;  // Its key has ended the previous value.

  // MatchValueEnd sets these.
  bool is_unclosed = false;
  bool has_open_key = false;
  size_t known_end = 0;
};

struct ValueSyntax {
  const CallForm& form;
  std::string_view call_end;  // As much of the call's closing marker as identifies it.
  std::string_view quote;     // Ends the value, before its closing marker.
  bool is_padded;
  // Matches the closing marker at a place, if another member or the end of the call follows it.
  std::function<MarkerMatch(size_t)> match_close;
  // The keys that may still come. nullopt: the schema lists none. A key that is only mentioned is removed.
  std::optional<std::vector<std::string>>& unused_keys;
};

// Whether the value ends at `at`, and where the call goes on. nullopt: the call has no certain meaning.
// REQUIRES: all earlier places of the value have given kNo.
std::optional<MarkerMatch> MatchValueEnd(const ValueSyntax& syntax, const MarkedText& text,
                                         size_t at, OpenValue* value);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_OPEN_VALUE_H_
