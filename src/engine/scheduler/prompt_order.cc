#include "engine/scheduler/prompt_order.h"

#include <algorithm>
#include <tuple>

#include "engine/scheduler/precedence.h"
#include "engine/scheduler/turns.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxPassedSteps = 7;
constexpr uint32_t kMinPassedRows = 128;  // Even a short prompt may be passed by so many.
constexpr TimeUs kMaxPassedUs = 3'000'000;

}  // namespace

uint32_t RowsForEncoding(const Choice& choice, const StepCost& cost) {
  return static_cast<uint32_t>(std::min(choice.images.encoder_us / cost.RowUs(), 1e9));
}

void PromptOrder::Sort(std::span<Choice*> prompts, TimeUs now) {
  oldest_ = nullptr;
  for (Choice* choice : prompts) {
    for (Party* party : {choice->request->party, choice->request->party->parent}) {
      party->prefill_waits_since = std::min(party->prefill_waits_since, now);
    }
    // The few tokens that a grammar has forced are no prompt that could be passed.
    if (!choice->sequence->generated().empty() && choice->request->summary.preemptions == 0)
      continue;
    if (oldest_ == nullptr || choice->request->arrival < oldest_->request->arrival)
      oldest_ = choice;
  }
  // This step counts as passed until NoteRows says otherwise.
  if (oldest_ != nullptr) ++oldest_->passed_steps;
  is_oldest_owed_ =
      oldest_ != nullptr &&
      (oldest_->passed_steps > kMaxPassedSteps ||
       oldest_->passed_rows > std::max(kMinPassedRows, oldest_->request->uncached_tokens() / 2));
  const auto overdue_since = [now](const Party& party) {
    return now - party.prefill_waits_since >= kMaxPassedUs ? party.prefill_waits_since : kNever;
  };
  const auto order = [&](const Choice* choice) {
    const Party& client = *choice->request->party;
    return std::tuple(!IsOwed(*choice), overdue_since(*client.parent), overdue_since(client),
                      UrgencyOf(*choice, Resource::kStep),
                      choice->remaining(kv_) + RowsForEncoding(*choice, cost_));
  };
  std::ranges::sort(prompts, [&](const Choice* a, const Choice* b) {
    return order(a) != order(b) ? order(a) < order(b) : RanksBefore(*a, *b);
  });
}

void PromptOrder::NoteRows(const Choice& prompt, uint32_t rows, bool is_paced) {
  Party& client = *prompt.request->party;
  client.prefill_waits_since = client.parent->prefill_waits_since = kNever;
  if (oldest_ == nullptr) return;
  if (&prompt == oldest_) {
    oldest_->passed_steps = 0;
    // Paced rows are its share against the streams, not against other prompts.
    if (!is_paced) oldest_->passed_rows -= std::min(oldest_->passed_rows, rows);
  } else if (UrgencyOf(*oldest_, Resource::kStep) <= UrgencyOf(prompt, Resource::kStep)) {
    oldest_->passed_rows += rows;
  }
}

}  // namespace kvasir
