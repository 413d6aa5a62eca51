#include "engine/stores/store_asker.h"

#include <algorithm>
#include <utility>

namespace kvasir {

void StoreAsker::Ask(StoreQuestion& question, const KvPrompt& prompt, uint32_t blocks,
                     uint32_t cached, TimeUs now) {
  const std::span<const BlockHash> names = prompt.names.first(blocks);
  const double extra_us = question.answers.extra_wait_us();
  question.asked_at = now;
  question.deadline = now + static_cast<TimeUs>(prices_.PatienceUs(cached, blocks) + extra_us);
  for (size_t store = 0; store < silences_.size(); ++store) {
    const double patience_us = prices_.PatienceUs(store, cached, blocks) + extra_us;
    // A lookup is pointless if computing would end before the answer comes. A store that is not
    // asked is not measured either, so its latency fades until it gets another try.
    const bool too_far =
        (prices_.speed(store).latency_us >= patience_us && !prices_.IsLatencyOld(store)) ||
        patience_us < StorePrices::kWorthAskingUs;
    if (too_far) prices_.FadeLatency(store);
    // A choice that returns from a turn has an extra wait, and asks every store.
    if (extra_us == 0 && (too_far || IsLeftAlone(store, now))) {
      question.answers.Set(store, {});  // As if it had nothing.
      question.answers.Skip(store, too_far ? StoreSkip::kComputingFaster : StoreSkip::kNoAnswer);
      continue;
    }
    commands_.finds.push_back({store,
                               {question.ticket,
                                prompt.root,
                                {names.begin(), names.end()},
                                prices_.layout().stored_group_count(),
                                /*first=*/0,
                                /*needed=*/blocks - cached,
                                static_cast<TimeUs>(patience_us)},
                               OwnBlocks::Of(prompt.marks, prices_.layout().block_tokens)});
  }
}

void StoreAsker::Hear(size_t store, const StoreReplies::Found& found, TimeUs now) {
  Silence& silence = silences_[store];
  silence.pause.Reset();
  // An answer that missed its deadline still tells the latency, so the next prompt need not wait
  // for this store in vain.
  if (found.ticket == silence.ticket) Measure(store, found, silence.asked_at, now);
}

void StoreAsker::Take(StoreQuestion& question, size_t store, StoreReplies::Found& found,
                      TimeUs now) {
  if (found.ticket != question.ticket || question.answers.HasAnswered(store)) return;
  question.answers.Set(store, std::exchange(found.groups, {}));
  if (found.failed) question.answers.Skip(store, StoreSkip::kFailed);
  if (found.late) question.answers.Skip(store, StoreSkip::kNoAnswer);
  Measure(store, found, question.asked_at, now);
}

void StoreAsker::Measure(size_t store, const StoreReplies::Found& found, TimeUs asked_at,
                         TimeUs now) {
  if (found.failed) return;
  prices_.MeasureAnswer(store, (found.ended_at != 0 ? found.ended_at : now) - asked_at);
}

bool StoreAsker::HasWaitedEnough(StoreQuestion& question, uint32_t cached, TimeUs now) {
  StoreAnswers& answers = question.answers;
  // The most time that any store before the current one would save. It shortens the wait for the
  // later stores.
  double gain_us = 0;
  for (size_t store = 0; store < silences_.size(); ++store) {
    const TimeUs deadline = question.deadline + prices_.GraceUs(store);
    if (answers.HasAnswered(store)) {
      const StoreAnswers::Candidate candidate = answers.CandidateOf(store, cached);
      // No other store is faster than this machine's memory.
      const bool is_host = prices_.kind(store) == BlockStore::Kind::kHost;
      if (is_host && candidate.end == answers.max_blocks()) break;
      gain_us = std::max(gain_us, candidate.gain_us);
    } else if (now >= deadline) {
      // The store has stayed silent. It counts as empty, and is not asked for a while.
      prices_.EndGrace(store);
      Silence& silence = silences_[store];
      silence.pause.Begin(now);
      silence.ticket = question.ticket;
      silence.asked_at = question.asked_at;
      answers.Set(store, {});
      answers.Skip(store, StoreSkip::kNoAnswer);
    } else if (now < deadline - static_cast<TimeUs>(gain_us)) {
      return false;
    }
  }
  return true;
}

}  // namespace kvasir
