// CallScanner: finds names and arguments in the JSON of tool calls, while that JSON is growing.
//
// It stops at the first syntax error. The arguments that it shows are always the beginning of a valid
// object, and never a whole one, so that a client cannot mistake a broken call for a complete one.
// Thread: one at a time. Cost: linear in the length of the JSON. Source: RFC 8259.
#ifndef KVASIR_TEXT_CHAT_CALL_SCANNER_H_
#define KVASIR_TEXT_CHAT_CALL_SCANNER_H_

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace kvasir {

class CallScanner {
 public:
  struct Span {
    size_t begin = 0, end = 0;
    std::string_view In(std::string_view json) const { return json.substr(begin, end - begin); }
  };
  struct Call {
    std::string name = {};
    Span arguments = {};     // Empty unless they are an object that follows the name.
    bool has_value = false;  // The first argument has a valid key, and its value has begun.
    Span object = {};        // The call in a list of calls. `end` is 0 until it is closed.
  };

  // With a `name`, the JSON is this tool's arguments. Otherwise it is as for ReadToolCalls.
  explicit CallScanner(std::string name = "") : calls_{{.name = std::move(name)}} {}

  // REQUIRES: `json` begins with a bracket, and with the text of the last call.
  void Read(std::string_view json);

  const std::vector<Call>& calls() const { return calls_; }
  bool failed() const { return failed_; }

 private:
  enum class Next : uint8_t { kValue, kKey, kColon, kComma, kInKey, kInString, kInScalar };

  // These take the last byte of `json`. False: it is a syntax error.
  bool Take(std::string_view json);
  bool TakeInString(std::string_view json);
  bool BeginValue(char byte);
  bool Close(char bracket);
  void Settle();  // The arguments may be shown up to the last byte.

  std::vector<Call> calls_;
  Next next_ = Next::kValue;
  bool failed_ = false;
  bool is_empty_ = false;       // The innermost bracket has no member yet.
  std::string missing_;         // The closing brackets that are still to come, the next one last.
  std::string key_;             // The last key outside of arguments, with its quotes.
  size_t size_ = 0;             // The bytes that were taken.
  size_t token_ = 0;            // Where the current string or scalar begins,
  size_t escape_ = 0;           // and its unfinished escape. 0: it has none.
  size_t call_depth_ = 0;       // The size of missing_ among the members of a call,
  size_t arguments_depth_ = 0;  // and among its arguments. 0: outside of them.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_SCANNER_H_
