#include "engine/scheduler/prompt_order.h"

#include <algorithm>
#include <utility>

#include "engine/scheduler/precedence.h"
#include "engine/scheduler/turns.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxPassedSteps = 7;
constexpr uint32_t kMinPassedRows = 128;  // Even a short prompt may be passed by so many.
constexpr uint32_t kUrgentRowsPerPassedRow = 8;

// The few tokens that a grammar has forced are no prompt that could pass or be passed.
bool IsPrefill(const Choice& choice) {
  return choice.sequence->generated().empty() || choice.request->summary.preemptions > 0;
}

bool IsBehind(const Choice& prompt) {
  return prompt.passed_rows > std::max(kMinPassedRows, prompt.request->uncached_tokens() / 2);
}

bool HasFewerPlaces(const Choice& prompt, const Choice& other) {
  const auto [own, rival] = Turns::RivalsOf(prompt, other);
  return own->places < rival->places;
}

// Arrival alone would let another key's whole queue go first.
bool CameBefore(const ActiveRequest& request, const ActiveRequest& other) {
  return std::pair(request.admitted_at, request.arrival) <
         std::pair(other.admitted_at, other.arrival);
}

}  // namespace

uint32_t RowsForEncoding(const Choice& choice, const StepCost& cost) {
  return static_cast<uint32_t>(std::min(choice.images.encoder_us / cost.RowUs(), 1e9));
}

void PromptOrder::Sort(std::span<Choice*> prompts) {
  const auto order = [&](const Choice* choice) {
    return std::pair(UrgencyOf(*choice, Resource::kStep),
                     choice->remaining(kv_) + RowsForEncoding(*choice, cost_));
  };
  std::ranges::sort(prompts, [&](const Choice* a, const Choice* b) {
    return order(a) != order(b) ? order(a) < order(b) : RanksBefore(*a, *b);
  });
  prompts_ = prompts;
  has_passer_ = false;
  owed_ = FindOwed();
  if (const auto owed = std::ranges::find(prompts, owed_); owed != prompts.end())
    std::rotate(prompts.begin(), owed, owed + 1);
}

Choice* PromptOrder::FindOwed() {
  Choice *oldest = nullptr, *behind = nullptr;
  for (Choice* prompt : prompts_) {
    if (!IsPrefill(*prompt)) continue;
    if (oldest == nullptr || CameBefore(*prompt->request, *oldest->request)) oldest = prompt;
    if (IsBehind(*prompt) && (behind == nullptr || HasFewerPlaces(*prompt, *behind)))
      behind = prompt;
  }
  // This step counts as passed until NoteRows says otherwise.
  return oldest != nullptr && ++oldest->passed_steps > kMaxPassedSteps ? oldest : behind;
}

void PromptOrder::NoteRows(Choice& prompt, uint32_t rows, bool is_paced) {
  if (!IsPrefill(prompt)) return;
  const bool is_owed = IsOwed(prompt);
  if (!is_owed && (!std::exchange(has_passer_, true) || !is_paced)) passers_were_paced_ = is_paced;
  const auto repay = [rows](Choice& one) { one.passed_rows -= std::min(one.passed_rows, rows); };
  prompt.passed_steps = 0;
  // Other paced rows are its share against the streams, not against other prompts.
  if (is_owed || !is_paced) repay(prompt);
  for (Choice* other : prompts_) {
    if (other == &prompt || !IsInBatch(other->state())) continue;
    const bool is_shorter = other->remaining(kv_) < prompt.remaining(kv_);
    const bool has_fewer_places = HasFewerPlaces(*other, prompt);
    if (is_owed && !has_fewer_places) {
      if (IsBehind(*other) && !is_shorter) repay(*other);
    } else if (is_shorter || has_fewer_places || CameBefore(*other->request, *prompt.request)) {
      const bool is_urgent =
          UrgencyOf(prompt, Resource::kStep) < UrgencyOf(*other, Resource::kStep);
      other->passed_rows += is_urgent ? 1 + rows / kUrgentRowsPerPassedRow : rows;
    }
  }
}

}  // namespace kvasir
