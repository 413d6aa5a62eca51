// Harmony, the format of gpt-oss. Each message begins with a header that names its channel, and perhaps a
// recipient and a content type, in any order. A message whose recipient is a tool is a call.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_HARMONY_H_
#define KVASIR_TEXT_CHAT_HARMONY_H_

#include <cstddef>
#include <string_view>

#include "text/chat/answer_format.h"
#include "text/marker.h"

namespace kvasir {

// If the template is in Harmony, completes or replaces what a probe has found.
void AddHarmony(std::string_view template_source, AnswerFormat* format);

struct HarmonyHeader {
  MarkerMatch match = {};  // With the name of the tool, if it is a call.
  bool is_call = false;
  bool is_analysis = false;
};
HarmonyHeader MatchHarmonyHeader(const MarkedText& text, size_t at);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_HARMONY_H_
