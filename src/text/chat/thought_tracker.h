// ThoughtTracker: follows an answer token by token, and knows where its thoughts are.
//
// The engine needs this before the next token is chosen: stop strings do not apply to thoughts, and
// thoughts that have spent their budget are closed with the model's own marker. The tracker finds
// markers as AnswerParser does. It can be copied without allocating, to look ahead along guesses.
// Thread: one at a time; copies are independent.
#ifndef KVASIR_TEXT_CHAT_THOUGHT_TRACKER_H_
#define KVASIR_TEXT_CHAT_THOUGHT_TRACKER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "text/chat/code_spans.h"

namespace kvasir {

struct AnswerFormat;
class Tokenizer;

class ThoughtTracker {
 public:
  // A budget may be exceeded by this many tokens, to complete a character or a marker.
  static constexpr uint32_t kGraceTokens = 16;

  struct Options {
    std::string_view prompt_end = {};  // These three as for AnswerParser.
    std::string_view begun = {};
    bool guaranteed = false;
    bool may_call = false;
    bool must_call = false;
    int64_t budget_tokens = -1;  // For the generated tokens inside thoughts. Negative: no limit.
  };

  // REQUIRES: `format` has thoughts. `tokenizer` must outlive the tracker and its copies.
  ThoughtTracker(const AnswerFormat& format, const Tokenizer& tokenizer, const Options& options);

  // Takes the next token. Returns how many of its first bytes are thoughts or markers. If there are
  // any, the text that was undecided before is a marker too.
  size_t Add(TokenId token);

  // Whether the last text may still turn out to be a marker.
  bool undecided() const;
  bool in_thoughts() const { return phase_ == Phase::kThoughts; }
  // Whether `text` is the marker that closes thoughts, apart from white space.
  bool IsClosingMarker(std::string_view text) const;

  bool has_budget() const;
  // The next token of the closing marker, once the budget is spent.
  std::optional<TokenId> dictated() const;
  // The token that opens thoughts, if there is a budget and that token has no other use.
  std::optional<TokenId> opener(bool has_grammar) const;
  bool was_closed() const { return was_closed_; }

 private:
  enum class Phase : uint8_t {
    kStart,  // Thoughts may begin.
    kThoughts,
    kBeforeText,
    kText,
  };
  struct Rules;

  // Returns whether the byte is known to be no text of the answer.
  bool AddByte(char byte);
  const std::vector<TokenId>& closing() const;

  std::shared_ptr<const Rules> rules_;
  Phase phase_ = Phase::kStart;
  std::array<char, 192> held_{};  // The beginning of a marker.
  size_t held_bytes_ = 0;
  size_t blank_bytes_ = 0;  // White space before the first marker.
  bool after_marker_ = false;
  CodeSpans code_;         // In the thoughts. It stays for one byte behind their closing marker.
  int missing_bytes_ = 0;  // Those that the last character lacks.
  int64_t thought_tokens_ = 0;
  size_t dictated_tokens_ = 0;  // How much of closing() has been written.
  bool was_closed_ = false;     // The budget has closed thoughts before.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_THOUGHT_TRACKER_H_
