// Effort: how much a model should think, and the variables through which chat templates learn it.
//
// Templates differ in the names of these variables and in the levels that they know. A level that a
// template does not know becomes the nearest one that it does. Thread: values.
#ifndef KVASIR_TEXT_CHAT_EFFORT_H_
#define KVASIR_TEXT_CHAT_EFFORT_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "text/jinja/value.h"

namespace kvasir {

class ChatTemplate;

// The levels of OpenAI's and Anthropic's APIs.
inline constexpr std::array<std::string_view, 7> kEffortLevels = {
    "none", "minimal", "low", "medium", "high", "xhigh", "max"};

// What is not set is left to the template.
struct Effort {
  std::optional<bool> thinks;
  std::optional<size_t> level;  // An index into kEffortLevels. Counts only if `thinks` is true.
  std::optional<int64_t> budget_tokens;  // For the thoughts. Negative: no limit.
};

// A template's own word for each of kEffortLevels.
using EffortWords = std::array<std::string_view, kEffortLevels.size()>;
EffortWords FindEffortWords(const ChatTemplate& parsed);

void AddEffortVariables(const Effort& effort, const EffortWords& words,
                        std::vector<std::pair<std::string_view, jinja::Value>>* variables);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_EFFORT_H_
