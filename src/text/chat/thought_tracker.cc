#include "text/chat/thought_tracker.h"

#include <algorithm>
#include <bit>
#include <string>
#include <utility>

#include "text/chat/answer_format.h"
#include "text/marker.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

struct ThoughtTracker::Rules {
  struct Edge {
    Phase from;
    std::string marker;
    Phase to;
  };

  Rules(const AnswerFormat& format, const Tokenizer& given, const Options& options)
      : tokenizer(&given),
        control_tokens(ControlTokensOf(format, options.may_call, given)),
        close(format.thoughts.close),
        exact(options.guaranteed),
        budget_tokens(options.budget_tokens) {
    AddEdges(format, options.guaranteed && options.may_call);
    if (budget_tokens < 0) return;
    // With channels, a model could answer the closing marker with new thoughts. So the beginning of
    // the answer is dictated too. A model that may call tools first gets one chance to choose.
    std::string_view next = format.channels ? format.text.open : std::string_view();
    if (format.channels && options.must_call) next = BeforeFirstSlot(format.calls.front().open);
    const std::string end = format.spacing.before_close + close;
    const char* const gap = !next.empty() && IsWordByte(next.front()) ? " " : "";
    later_closing = given.EncodePrompt(TracedText(end + gap + std::string(next), true), false);
    first_closing =
        options.may_call ? given.EncodePrompt(TracedText(end, true), false) : later_closing;
    if (format.writes_header) {
      // Thoughts and calls have the same header, so dictating it would not keep thoughts closed.
      const std::vector<TokenId> header =
          given.EncodePrompt(TracedText(format.thoughts.open, true), false);
      if (!header.empty() && given.IsControl(header.back())) opener = header.back();
      opener_is_optional = true;
    }
    if (format.channels) return;
    // Behind the bare marker, a model that has opened its thoughts again would do so for ever.
    later_closing = given.EncodePrompt(TracedText(end + format.spacing.after_close, true), false);
    const std::string_view tag = ThroughFirstTag(format.thoughts.open);
    const std::vector<TokenId> open = given.EncodePrompt(TracedText(std::string(tag), true), false);
    if (open.size() == 1 && !format.text.open.starts_with(tag)) opener = open.front();
  }

  void AddEdges(const AnswerFormat& format, bool calls_end_thoughts) {
    using enum Phase;
    const auto add = [this](Phase from, std::string_view marker, Phase to) {
      if (!Trim(marker).empty()) edges.push_back({from, std::string(TrimLeft(marker)), to});
    };
    add(kStart, format.thoughts.open, kThoughts);
    for (const Phase from : {kStart, kThoughts, kBeforeText, kText}) {
      if (format.channels) {
        add(from, close, kStart);
      } else if (from != kText) {
        add(from, close, from == kBeforeText ? from : kStart);
      }
    }
    add(kStart, format.text.open, kBeforeText);
    add(kStart, format.preamble, kBeforeText);
    add(kBeforeText, format.text.open, kBeforeText);
    for (const CallForm& form : format.calls) {
      if (calls_end_thoughts && EndsThoughts(form))
        add(kThoughts, BeforeFirstSlot(form.open), kText);
    }
  }

  const Tokenizer* tokenizer;
  std::vector<TokenId> control_tokens;  // Sorted. Other control tokens are no text.
  std::string close;
  bool exact;
  int64_t budget_tokens;
  std::vector<Edge> edges;
  std::vector<TokenId> first_closing, later_closing;  // Empty without a budget.
  std::optional<TokenId> opener;
  bool opener_is_optional = false;  // No grammar needs it.
};

ThoughtTracker::ThoughtTracker(const AnswerFormat& format, const Tokenizer& tokenizer,
                               const Options& options)
    : rules_(std::make_shared<const Rules>(format, tokenizer, options)) {
  if (FindAnswerStart(format, options.prompt_end).in_thoughts) phase_ = Phase::kThoughts;
  for (const char byte : options.begun) AddByte(byte);
}

size_t ThoughtTracker::Add(TokenId token) {
  dictated_tokens_ = dictated() == token ? dictated_tokens_ + 1 : 0;
  if (dictated_tokens_ > 0 && dictated_tokens_ == closing().size()) {
    dictated_tokens_ = 0;
    was_closed_ = true;
  }
  if (in_thoughts()) ++thought_tokens_;
  const std::vector<TokenId>& controls = rules_->control_tokens;
  if (rules_->tokenizer->IsControl(token) &&
      !std::binary_search(controls.begin(), controls.end(), token)) {
    return 0;
  }
  const std::string_view bytes = rules_->tokenizer->TokenBytes(token);
  size_t size = 0;
  for (size_t i = 0; i < bytes.size(); ++i) {
    if (AddByte(bytes[i])) size = i + 1;
  }
  return size;
}

bool ThoughtTracker::AddByte(char byte) {
  const int ones = std::countl_one(static_cast<uint8_t>(byte));
  missing_bytes_ = std::max(0, (ones == 1 ? missing_bytes_ : ones) - 1);
  if (phase_ == Phase::kStart && code_.Quotes(byte)) {
    phase_ = Phase::kThoughts;
    code_.Add('<');  // It stands for the marker.
  }
  if (!in_thoughts()) code_ = {};
  if (held_bytes_ == 0 && IsBlank(byte) && phase_ != Phase::kText && !in_thoughts()) {
    if (!after_marker_ && ++blank_bytes_ > kMaxGapBytes) phase_ = Phase::kText;
    return after_marker_;
  }
  held_[held_bytes_++] = byte;
  while (held_bytes_ > 0) {
    const MarkedText text = {.bytes = {held_.data(), held_bytes_}, .exact = rules_->exact};
    bool may_match = false;
    for (const Rules::Edge& edge : rules_->edges) {
      if (edge.from != phase_ || edge.marker.front() != held_.front()) continue;
      const Fit fit = MatchMarker(text, 0, edge.marker).fit;
      may_match = may_match || fit == Fit::kUndecided;
      if (fit != Fit::kYes) continue;
      phase_ = edge.to;
      held_bytes_ = 0;
      after_marker_ = true;
      return true;
    }
    if (may_match && held_bytes_ < held_.size()) break;
    if (!in_thoughts()) phase_ = Phase::kText;
    if (in_thoughts()) code_.Add(held_.front());
    std::copy(held_.begin() + 1, held_.begin() + held_bytes_, held_.begin());
    --held_bytes_;
  }
  return in_thoughts();
}

bool ThoughtTracker::undecided() const {
  return !in_thoughts() && (held_bytes_ > 0 || (phase_ == Phase::kStart && !after_marker_));
}

bool ThoughtTracker::IsClosingMarker(std::string_view text) const {
  return Trim(text) == rules_->close;
}

const std::vector<TokenId>& ThoughtTracker::closing() const {
  return was_closed_ ? rules_->later_closing : rules_->first_closing;
}

std::optional<TokenId> ThoughtTracker::opener(bool has_grammar) const {
  return has_grammar && !rules_->opener_is_optional ? std::nullopt : rules_->opener;
}

bool ThoughtTracker::has_budget() const { return !closing().empty(); }

std::optional<TokenId> ThoughtTracker::dictated() const {
  if (dictated_tokens_ > 0) return closing()[dictated_tokens_];
  if (!has_budget() || !in_thoughts()) return std::nullopt;
  const int64_t grace = held_bytes_ > 0 || missing_bytes_ > 0 ? kGraceTokens : 0;
  if (thought_tokens_ - grace < rules_->budget_tokens) return std::nullopt;
  return closing().front();
}

}  // namespace kvasir
