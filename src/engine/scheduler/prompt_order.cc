#include "engine/scheduler/prompt_order.h"

#include <algorithm>
#include <utility>

#include "engine/scheduler/precedence.h"
#include "engine/scheduler/turns.h"

namespace kvasir {
namespace {

// The oldest prompt goes first after so many steps without rows, so that every prompt ends.
constexpr uint32_t kMaxPassedSteps = 7;
// Even a short prompt is behind only after others have passed it by so many rows.
constexpr uint32_t kMinPassedRows = 128;
// So many rows of a more urgent prompt count as one, so that priority still matters.
constexpr uint32_t kUrgentRowsPerPassedRow = 8;

// An answer also lacks several rows after a grammar has forced tokens. Those few rows are not a
// prefill, so they neither pass a prompt nor are passed.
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

// The time of admission counts first. By arrival alone, another key's whole queue would be older
// than a request that has just got its place.
bool CameBefore(const ActiveRequest& request, const ActiveRequest& other) {
  return std::pair(request.admitted_at, request.arrival) <
         std::pair(other.admitted_at, other.arrival);
}

}  // namespace

uint32_t RowsForEncoding(const Choice& choice, const StepCost& cost) {
  return static_cast<uint32_t>(std::min(choice.images.encoder_us / cost.RowUs(), 1e9));
}

void PromptOrder::Sort(std::span<Choice*> prompts) {
  keyed_.clear();
  for (Choice* choice : prompts) {
    keyed_.emplace_back(UrgencyOf(*choice, Resource::kStep),
                        choice->remaining(kv_) + RowsForEncoding(*choice, cost_),
                        static_cast<uint32_t>(keyed_.size()), choice);
  }
  std::ranges::sort(keyed_);
  for (size_t i = 0; i < prompts.size(); ++i) prompts[i] = std::get<Choice*>(keyed_[i]);
  prompts_ = prompts;
  has_passer_ = false;
  owed_ = FindOwed();
  const auto owed = std::ranges::find(prompts, owed_);
  if (owed != prompts.end()) std::rotate(prompts.begin(), owed, owed + 1);
}

// Returns the prompt that is owed this step, or nullptr. Among those that are behind, it is the
// first in the sorted order, unless another's key or client has fewer places.
Choice* PromptOrder::FindOwed() {
  Choice *oldest = nullptr, *behind = nullptr;
  for (Choice* prompt : prompts_) {
    if (!IsPrefill(*prompt)) continue;
    if (oldest == nullptr || CameBefore(*prompt->request, *oldest->request)) oldest = prompt;
    if (!IsBehind(*prompt)) continue;
    if (behind == nullptr || HasFewerPlaces(*prompt, *behind)) behind = prompt;
  }
  if (oldest == nullptr) return nullptr;
  // The oldest prompt counts as passed in this step. NoteRows resets the count if it gets rows.
  ++oldest->passed_steps;
  return oldest->passed_steps > kMaxPassedSteps ? oldest : behind;
}

void PromptOrder::NoteRows(Choice& prompt, uint32_t rows, bool is_paced) {
  if (!IsPrefill(prompt)) return;
  const bool is_owed = IsOwed(prompt);
  if (!is_owed) {
    // A prompt that catches up is paced only if all prompts that passed it in the step were paced.
    passers_were_paced_ = is_paced && (passers_were_paced_ || !has_passer_);
    has_passer_ = true;
  }
  const auto repay = [rows](Choice& one) { one.passed_rows -= std::min(one.passed_rows, rows); };
  prompt.passed_steps = 0;
  // Paced rows that were not owed are the prompt's share beside the streams. They do not make up
  // for the rows by which other prompts have passed it.
  if (is_owed || !is_paced) repay(prompt);
  for (Choice* other : prompts_) {
    if (other == &prompt || !IsInBatch(other->state())) continue;
    const bool is_shorter = other->remaining(kv_) < prompt.remaining(kv_);
    const bool has_fewer_places = HasFewerPlaces(*other, prompt);
    if (is_owed && !has_fewer_places) {
      // The prompts that are behind have one share between them, so these rows count for the longer
      // ones too. With a share for each, all of them would end late.
      if (IsBehind(*other) && !is_shorter) repay(*other);
    } else if (is_shorter || has_fewer_places || CameBefore(*other->request, *prompt.request)) {
      // The other prompt had a reason to go first, so these rows have passed it.
      const bool is_urgent =
          UrgencyOf(prompt, Resource::kStep) < UrgencyOf(*other, Resource::kStep);
      other->passed_rows += is_urgent ? 1 + rows / kUrgentRowsPerPassedRow : rows;
    }
  }
}

}  // namespace kvasir
