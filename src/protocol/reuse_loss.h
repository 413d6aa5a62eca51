// ReuseLoss: why a prompt was computed although an earlier request had nearly the same. Values.
#ifndef KVASIR_PROTOCOL_REUSE_LOSS_H_
#define KVASIR_PROTOCOL_REUSE_LOSS_H_

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

enum class LossCause : uint8_t {
  kToolOrder,
  kToolList,
  kToolChanged,
  kSystemChanged,
  kMessageChanged,
  kMessageList,
  kTemplateOptions,
  kTemplate,
  kNotKept,
  kTemplateDate,
  kNoCheckpoint,
  kNoScores,
};

struct LossWords {
  std::string_view name;  // In replies, metrics and the log.
  std::string_view what;
  std::string_view advice;
};

// In the order of LossCause.
inline constexpr std::array<LossWords, 12> kLossWords = {{
    {"tool_order", "the tools came in another order", "see --sort-tools"},
    {"tool_list", "tools were added or removed",
     "send all tools every time, and restrict them with tool_choice"},
    {"tool_changed", "a tool has changed",
     "keep text that changes out of the descriptions and schemas of tools"},
    {"system_changed", "the system message has changed",
     "put text that repeats first, in the same order, and text that changes, such as the time, "
     "last"},
    {"message_changed", "a message has changed",
     "put text that repeats first, in the same order, and text that changes last; leave a chat's "
     "history unchanged"},
    {"message_list", "messages were inserted, removed or reordered",
     "put messages that repeat first, in the same order; shorten a chat's history seldom and by "
     "much"},
    {"template_options", "reasoning_effort or chat_template_kwargs have changed",
     "keep them the same within a conversation"},
    {"template", "the chat template wrote the same messages differently",
     "some templates drop earlier reasoning or print the time; see --preserve-reasoning, "
     "--template-date and --chat-template"},
    {"not_kept", "the same text was computed before, but its KV was not at hand",
     "unless a request has cleared the cache, see --kv-memory and --kv-disk"},
    {"template_date", "the chat template prints today's date, so KV of other days does not match",
     "fix the date with --template-date"},
    {"no_checkpoint", "the recurrent layers had no checkpoint where the shared text ends",
     "mark its end with cache_control, or send the prompts that share it at once; if you already "
     "do, raise --kv-memory"},
    {"no_scores", "the KV was cached, but not the prompt's log-probabilities",
     "score the prompts that share a prefix one after another, with the same logprobs value"},
}};

constexpr const LossWords& WordsOf(LossCause cause) {
  return kLossWords[static_cast<size_t>(cause)];
}

struct ReuseLoss {
  LossCause cause{};
  uint32_t tokens = 0;  // An estimate.
  std::string reason;   // What differed and what would help, in words.
};

struct LossTotal {
  uint64_t requests = 0;
  uint64_t tokens = 0;
};
using LossTotals = std::array<LossTotal, kLossWords.size()>;  // In the order of LossCause.

struct ChatDifference {
  LossCause cause{};
  std::string what;  // Names the message or tool. Empty: the words of the cause say all.
};

// The tokens after a prompt's hit for which the engine had only a part, as in RequestSummary.
struct NearMisses {
  uint32_t stateless_tokens = 0;
  uint32_t unscored_tokens = 0;
  uint32_t evicted_tokens = 0;
};

// A chat request beside the earlier one that is most like it.
struct ChatComparison {
  uint32_t same_tokens = 0;     // That one, or another recent prompt, begins with these too.
  uint32_t similar_tokens = 0;  // About this many would be the same without `difference`.
  std::optional<ChatDifference> difference;
  // Not 0: no earlier chat is known, and `difference` is the cause only if the hit ends exactly here.
  uint32_t suspected_at = 0;
  // The part of same_tokens that had been computed. A waiting or refused request has no KV to keep.
  uint32_t computed_tokens = 0;
  // This request sets it at its first token, for later comparisons. May be null.
  std::shared_ptr<std::atomic<bool>> is_computed = nullptr;

  // The largest loss of a prompt that reused `cached_tokens`. nullopt if all losses are small.
  std::optional<ReuseLoss> LossWith(uint64_t cached_tokens, const NearMisses& misses = {}) const;
};

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_REUSE_LOSS_H_
