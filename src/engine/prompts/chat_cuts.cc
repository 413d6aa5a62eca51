#include "engine/prompts/chat_cuts.h"

#include <algorithm>
#include <iterator>
#include <map>
#include <string_view>

#include "text/chat/history_fit.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// For each message, whether a cut before it would separate a result from its call.
std::vector<bool> FindOpenCalls(std::span<const jinja::Value> messages) {
  std::map<std::string_view, size_t> callers;
  std::vector<size_t> last_result(messages.size());
  for (size_t i = 0; i < messages.size(); ++i) {
    for (const jinja::Value& call : ArrayMember(messages[i], "tool_calls"))
      callers[StringMember(call, "id")] = i;
    if (StringMember(messages[i], "role") != "tool") continue;
    const auto caller = callers.find(StringMember(messages[i], "tool_call_id"));
    if (caller != callers.end()) last_result[caller->second] = i;
  }
  std::vector<bool> open(messages.size());
  for (size_t i = 1, until = 0; i < messages.size(); ++i) {
    until = std::max(until, last_result[i - 1]);
    open[i] = i <= until;
  }
  return open;
}

}  // namespace

ChatCuts::ChatCuts(std::span<const jinja::Value> messages, size_t first,
                   std::span<const int64_t> lengths)
    : places_(messages.size() + 1, Place{.question = first, .first_question = first}),
      allowed_cuts_{first} {
  const auto is_answer = [&](size_t i) { return StringMember(messages[i], "role") == "assistant"; };
  for (size_t i = first; i < messages.size(); ++i) {
    places_[i + 1].tokens_before = places_[i].tokens_before + lengths[i];
    places_[i + 1].answers_before = places_[i].answers_before + (is_answer(i) ? 1 : 0);
  }
  const std::vector<bool> open_calls = FindOpenCalls(messages);
  for (size_t i = first + 1; i < messages.size(); ++i) {
    const bool begins_turn = BeginsTurn(messages, i);
    const bool follows_question = BeginsTurn(messages, i - 1);
    places_[i].question = begins_turn ? i : places_[i - 1].question;
    places_[i].first_question =
        begins_turn && !follows_question ? i : places_[i - 1].first_question;
    const bool begins_answer = is_answer(i) && !is_answer(i - 1);
    if (begins_answer) request_ends_.push_back(i);
    // A cut before a turn's first round would keep the same as one before its question.
    const bool begins_round =
        begins_answer && !follows_question && !ArrayMember(messages[i], "tool_calls").empty();
    if ((begins_turn || begins_round) && !open_calls[i]) allowed_cuts_.push_back(i);
  }
  request_ends_.push_back(messages.size());
}

int64_t ChatCuts::KeptTokens(size_t cut, size_t end) const {
  const size_t question = places_[cut].question;
  return TokensBetween(cut, end) + (question < cut ? TokensBetween(question, question + 1) : 0);
}

std::vector<size_t> ChatCuts::Anchors(size_t end) const {
  const size_t first = allowed_cuts_.front();
  const auto before = [first](size_t index) { return index > first ? index - 1 : first; };
  const Place& own = places_[end - 1];
  const Place& previous = places_[before(own.first_question)];
  const size_t deepest = AllowedCutUpTo(end - 1);
  std::vector<size_t> anchors = {previous.first_question, previous.question,
                                 own.first_question,      own.question,
                                 before(deepest),         deepest};
  for (size_t& anchor : anchors) anchor = AllowedCutUpTo(anchor);
  std::ranges::sort(anchors);
  anchors.erase(std::unique(anchors.begin(), anchors.end()), anchors.end());
  return anchors;
}

// Whole steps alone would drop a long turn as soon as it has filled its step, although the next question
// is about it. Ending each step before that turn would cut a chat of long answers in every turn.
// So a step is shortened only where a request had no room, and only as far as that request needs.
std::vector<size_t> ChatCuts::Replay(const Sizes& sizes) const {
  std::vector<size_t> cuts;
  size_t cut = allowed_cuts_.front();
  for (const size_t end : request_ends_) {
    while (KeptTokens(cut, end) > sizes.full_tokens) {
      const size_t anchor = FittingAnchor(end, sizes.max_tokens);
      if (anchor <= cut) break;
      cut = std::min(StepFrom(cut, sizes.step_tokens), anchor);
      cuts.push_back(cut);
    }
  }
  // The real prompt may need the next cuts before the estimates do.
  for (size_t next = StepFrom(cut, sizes.step_tokens); next < message_count();
       next = StepFrom(next, sizes.step_tokens)) {
    cuts.push_back(next);
  }
  return cuts;
}

int64_t ChatCuts::TokensBetween(size_t begin, size_t end) const {
  return places_[end].tokens_before - places_[begin].tokens_before;
}

size_t ChatCuts::AllowedCutUpTo(size_t index) const {
  return *std::prev(std::ranges::upper_bound(allowed_cuts_, index));
}

// The first anchor that keeps at most `max_tokens`, or else the last one.
size_t ChatCuts::FittingAnchor(size_t end, int64_t max_tokens) const {
  const std::vector<size_t> anchors = Anchors(end);
  return *std::find_if(anchors.begin(), anchors.end() - 1,
                       [&](size_t anchor) { return KeptTokens(anchor, end) <= max_tokens; });
}

// The first cut that drops a step more than `cut`, and somewhat more if that lets ten answers share a
// cut. Only a long turn is cut within. Returns message_count() if the chat ends before.
size_t ChatCuts::StepFrom(size_t cut, int64_t step_tokens) const {
  const auto ends_step = [&](size_t next) {
    const int64_t answer_count = places_[next].answers_before - places_[cut].answers_before;
    const int64_t least = answer_count > 10 ? step_tokens : step_tokens * 4 / 3;
    const size_t question = places_[next].question;
    return TokensBetween(cut, next) >= least &&
           (question == next || TokensBetween(question + 1, next) > step_tokens / 2);
  };
  const auto found =
      std::find_if(std::ranges::upper_bound(allowed_cuts_, cut), allowed_cuts_.end(), ends_step);
  return found != allowed_cuts_.end() ? *found : message_count();
}

}  // namespace kvasir
