// BareCallReader: recognizes an answer that is only the JSON of calls, bare or in a code fence.
//
// Some models leave out their template's tags. Such JSON could also be data or an example, so it must
// name offered tools, have a member for the arguments, and be followed by nothing.
// Thread: one at a time. Cost: linear in the length of the answer.
#ifndef KVASIR_TEXT_CHAT_BARE_CALL_H_
#define KVASIR_TEXT_CHAT_BARE_CALL_H_

#include <cstddef>
#include <vector>

#include "text/chat/call_json.h"
#include "text/chat/call_scanner.h"
#include "text/marker.h"

namespace kvasir {

class BareCallReader {
 public:
  // The answer begins at `at`. After kUndecided, the next call must get the same text, or more.
  Fit Read(const MarkedText& text, size_t at);

  const std::vector<ToolCall>& calls() const { return calls_; }  // After kYes.

 private:
  Fit ReadOpening(const MarkedText& text, size_t at);
  Fit ReadJson(const MarkedText& text);

  bool is_open_ = false;
  bool is_fenced_ = false;
  size_t read_ = 0;
  CallJson json_{/*has_name=*/true};
  CallScanner scanner_;
  std::vector<ToolCall> calls_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_BARE_CALL_H_
