// MemberReader: turns arguments that are written one by one (MemberSyntax) into a JSON object, while
// they are being generated.
//
// Such a string has no escapes, so it may contain its own closing marker. That marker ends the string
// only if another member or the end of the call follows it. open_value.h handles a marker that is missing.
// Between single quotes, models write Python's escapes even if their template does not. Only the whole
// string tells, so it is held back from its first backslash on.
// Thread: one at a time. Cost: linear in the length of the arguments.
#ifndef KVASIR_TEXT_CHAT_CALL_MEMBERS_H_
#define KVASIR_TEXT_CHAT_CALL_MEMBERS_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "text/chat/answer_format.h"
#include "text/chat/call_literal.h"
#include "text/chat/open_value.h"
#include "text/grammar/argument_types.h"
#include "text/marker.h"

namespace kvasir {

class MemberReader {
 public:
  // `parameters` is the tool's schema, or undefined. `quotes_untyped_numbers` is as for AnswerParser.
  MemberReader(CallForm form, const jinja::Value& parameters, bool quotes_untyped_numbers);

  // Reads from `*at` on and moves `*at` behind what it has read. kYes: the arguments are complete,
  // and the call's closing marker follows. Each call must get the text of the last one, or more.
  Fit Read(const MarkedText& text, size_t* at);

  // The object so far. It only grows. Only a JSON parser can tell whether it is valid.
  const std::string& json() const { return json_; }

 private:
  enum class State : uint8_t { kKey, kValue, kBrackets, kRaw, kLiteral, kClose, kDone };
  // An object or an array whose members are being read.
  struct Level {
    ArgumentTypes types;
    bool is_array = false;
    std::vector<std::string_view> odd_keys;  // Those with punctuation, each before its prefixes.
    size_t count = 0;
    std::optional<std::vector<std::string>> unused_keys = {};  // As in ValueSyntax.
  };

  // Each takes one step. kYes: it was taken.
  Fit Step(const MarkedText& text, size_t* at);
  Fit StepKey(const MarkedText& text, size_t* at);
  Fit StepValue(const MarkedText& text, size_t* at);
  Fit StepBrackets(const MarkedText& text, size_t* at);
  Fit StepRaw(const MarkedText& text, size_t* at);

  // The value that is being read has members of its own.
  void BeginLevel(bool is_array);
  Fit EndsCall(const MarkedText& text, size_t at) const;
  // The separator and the key of the next member.
  MarkerMatch MatchKey(const MarkedText& text, size_t at) const;
  // The end of a value without escapes, if it stands at `at`.
  MarkerMatch MatchRawEnd(const MarkedText& text, size_t at) const;
  bool IsEscapedQuote(const MarkedText& text, size_t at) const;
  void EndString(const MarkedText& text, size_t end);
  bool IsPlainlyString() const;            // Whatever follows raw_.
  bool AppendTyped(std::string_view raw);  // Returns whether the schema allows its type.

  CallForm form_;
  bool quotes_untyped_numbers_;
  std::string call_end_;  // As much of the call's closing marker as identifies it.
  State state_ = State::kKey;
  std::vector<Level> levels_;
  std::string json_;

  // The value that is being read.
  ArgumentTypes types_;
  bool is_string_ = false;      // Otherwise its type is decided when it is complete.
  bool quotes_number_ = false;  // If it reads as a number, it is a string nevertheless.
  bool padded_ = false;
  std::string quote_;  // Stands between the value and the closing marker.
  std::string raw_;
  size_t first_escape_ = 0;  // Its place in the text; 0: none.
  OpenValue value_;
  LiteralReader literal_;
  size_t ahead_ = 0;  // StepBrackets has read up to this place.
};

// Whether strings inside arrays and objects have the quotes of `members` too, and keys have none.
bool HasOwnLiterals(const MemberSyntax& members);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_MEMBERS_H_
