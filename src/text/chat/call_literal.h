// LiteralReader: turns a literal of JSON, Python or Gemma 4 into JSON while it is being generated.
//
// Only a JSON parser can tell whether the result is valid.
// Thread: one at a time. Cost: linear in the length of the literal.
#ifndef KVASIR_TEXT_CHAT_CALL_LITERAL_H_
#define KVASIR_TEXT_CHAT_CALL_LITERAL_H_

#include <cstddef>
#include <string>
#include <string_view>
#include <utility>

#include "text/marker.h"

namespace kvasir {

class LiteralReader {
 public:
  // If `raw_quote` is not empty, strings without escapes may stand between two of it, and keys need
  // no quotes.
  explicit LiteralReader(std::string raw_quote = "") : raw_quote_(std::move(raw_quote)) {}

  // Reads from `*at` on, moves `*at` behind what it has read, and appends that to `json`. kYes: the
  // literal is complete.
  Fit Read(const MarkedText& text, size_t* at, std::string* json);

 private:
  // Each takes one step. kYes: it was taken.
  Fit StepInString(const MarkedText& text, size_t* at, std::string* json);
  Fit StepBetweenStrings(const MarkedText& text, size_t* at, std::string* json);
  Fit TakeWord(const MarkedText& text, size_t* at, std::string* json) const;

  std::string raw_quote_;
  std::string quote_;    // The end of the string that is being read.
  std::string missing_;  // The closing brackets that are still to come, the next one last.
  bool begun_ = false;
  bool at_key_ = false;
  bool comma_ = false;  // A comma is held back, because Python allows one before a closing bracket.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_LITERAL_H_
