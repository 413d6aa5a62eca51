#include "engine/stores/store_probes.h"

#include <algorithm>

#include "engine/stores/store_answers.h"

namespace kvasir {
namespace {

// How soon a probe is repeated, and how long its answer holds.
constexpr TimeUs kProbePauseUs = 1'000'000, kProbeLifeUs = 10'000'000;
// How long a store may take to answer, and to write a choice's last blocks and its state.
constexpr TimeUs kMaxProbeUs = 2'500'000, kMaxBorderSaveUs = 15'000'000;

}  // namespace

StoreProbes::Probe& StoreProbes::ProbeOf(Choice& choice) {
  const auto found = std::ranges::find(probes_, &choice, &Probe::choice);
  return found != probes_.end() ? *found : probes_.emplace_back(Probe{&choice});
}

void StoreProbes::Forget(Choice& choice) {
  std::erase_if(probes_, [&choice](const Probe& probe) { return probe.choice == &choice; });
  choice.stored = StoredPart::kUnknown;
}

bool StoreProbes::saving() const {
  return std::ranges::any_of(probes_, [](const Probe& probe) {
    return probe.border_tokens != 0 && probe.unanswered != 0;
  });
}

void StoreProbes::AskForEarlierBlocks(Choice& choice, TimeUs now) {
  saver_.FeedHost(choice);
  Probe& probe = ProbeOf(choice);
  const bool is_fresh = probe.answered_at >= 0 && now < probe.answered_at + kProbePauseUs;
  if (probe.unanswered != 0 || is_fresh) return;
  if (probe.border_tokens == 0) {
    kv_.BlockNames(choice.kv, &probe.names);
    // Ask only for blocks that are no longer under way to at least one store, or the answer would
    // report them missing. A fast store may vouch for blocks that a slow one is still writing.
    const auto has_arrived = [this](const BlockHash& name) {
      for (size_t store = 0; store < store_count_; ++store) {
        if (!saver_.IsUnderWay(store, {name, 0})) return true;
      }
      return false;
    };
    if (choice.skipped_stores == 0)
      probe.names.erase(std::ranges::find_if_not(probe.names, has_arrived), probe.names.end());
  }
  if (!probe.names.empty()) Begin(probe, now);
}

void StoreProbes::SaveAll(Choice& choice, TimeUs now) {
  Probe& probe = ProbeOf(choice);
  if (probe.border_tokens != 0) return;
  probe.border_tokens = kv_.computed(choice.kv);
  choice.stored = StoredPart::kRestUnderWay;
  kv_.KeepState(choice.kv);
  saver_.SaveBorder(choice);
  kv_.BlockNames(choice.kv, &probe.names);
  Begin(probe, now);
}

void StoreProbes::Begin(Probe& probe, TimeUs now) {
  probe.ticket = next_ticket_++;
  probe.unasked = probe.unanswered = (1U << store_count_) - 1;
  probe.deadline = now + kMaxBorderSaveUs;
  AskStores(probe, now);
}

// Sends the probe to the stores that have not got it yet. The last probe, at the border, goes to a
// store only when that has finished writing the choice's KV. It need not list a state's other
// pieces, because the first piece is written after them.
void StoreProbes::AskStores(Probe& probe, TimeUs now) {
  const uint32_t group_count = probe.border_tokens != 0 ? kv_.layout().stored_group_count() : 1;
  for (size_t store = 0; store < store_count_; ++store) {
    if ((probe.unasked >> store & 1) == 0) continue;
    const auto is_under_way = [&](const BlockHash& name) {
      for (uint32_t group = 0; group < group_count; ++group) {
        if (saver_.IsUnderWay(store, {name, group})) return true;
      }
      return false;
    };
    const bool is_writing = probe.border_tokens != 0 &&
                            std::any_of(probe.names.rbegin(), probe.names.rend(), is_under_way);
    if (is_writing) continue;
    probe.unasked &= ~(1U << store);
    if (probe.unasked == 0) probe.deadline = now + kMaxProbeUs;
    const GenerateRequest& want = probe.choice->request->want;
    commands_.finds.push_back({store,
                               {probe.ticket, want.root, probe.names, group_count},
                               OwnBlocks::Of(want.marks, kv_.layout().block_tokens)});
  }
}

// At the border, the store must also have the windows and the state that a hit needs. Before that,
// group 0 suffices.
bool StoreProbes::HoldsAll(const Probe& probe, std::span<const uint8_t> groups) const {
  const auto count = static_cast<uint32_t>(probe.names.size());
  if (probe.border_tokens != 0) return StoredPrefixEnd(kv_.layout(), groups, 0, count) == count;
  return std::ranges::count_if(groups, [](uint8_t bits) { return (bits & 1) != 0; }) == count;
}

// Records the probe's result in its choice. `is_held`: a store has all that the probe asked for.
void StoreProbes::End(Probe& probe, bool is_held, TimeUs now) {
  const bool is_last = probe.border_tokens != 0;
  const StoredPart part = is_last ? StoredPart::kAll : StoredPart::kEarlierBlocks;
  probe.choice->stored = is_held ? part : StoredPart::kTooLittle;
  ActiveRequest& request = *probe.choice->request;
  request.has_failed_to_save |= is_last && !is_held;
  // After a failed save, a chat keeps its memory, so that it pauses in vain only once. A flex
  // request has not lost its KV yet, so it still gives way to its client's chats.
  request.keeps_memory |= request.has_failed_to_save && !request.want.flex;
  failed_count_ += is_last && !is_held ? 1 : 0;
  probe.unasked = probe.unanswered = 0;
  probe.answered_at = now;
}

// The first store that has everything ends the probe. It fails when all have said otherwise.
void StoreProbes::TakeAnswer(Probe& probe, size_t store, const StoreReplies::Found& found,
                             TimeUs now) {
  if (found.ticket != probe.ticket || probe.unanswered == 0) return;
  probe.unanswered &= ~(1U << store);
  // A flex request saves its blocks only once it is chosen to yield. Until then, a working store
  // suffices.
  const bool saves_later = probe.choice->skipped_stores != 0;
  const bool is_held = saves_later ? !found.failed : HoldsAll(probe, found.groups);
  if (!is_held && probe.unanswered != 0) return;
  End(probe, is_held, now);
  if (is_held || found.failed || probe.repair_pause.Lasts(now)) return;
  // The store works but lacks blocks, so they are saved again. It may have restarted, or dropped a
  // write.
  probe.repair_pause.Begin(now);
  saver_.Repair(*probe.choice);
}

void StoreProbes::Advance(std::span<const StoreReplies> replies, TimeUs now) {
  for (Probe& probe : probes_) {
    Choice& choice = *probe.choice;
    // A choice runs on from its border if the one that waited for it has left, or has found other
    // victims. The stores then lack its newest tokens.
    const bool has_left_border =
        probe.border_tokens != 0 && probe.border_tokens != kv_.computed(choice.kv);
    if (has_left_border) {
      probe.border_tokens = probe.unasked = probe.unanswered = 0;
      choice.stored = std::min(choice.stored, StoredPart::kEarlierBlocks);
    }
    for (size_t store = 0; store < replies.size(); ++store) {
      for (const StoreReplies::Found& found : replies[store].found) {
        TakeAnswer(probe, store, found, now);
      }
    }
    if (probe.unanswered == 0) {
      // A store may evict blocks at any time, so an old answer expires.
      if (now >= probe.answered_at + kProbeLifeUs) choice.stored = StoredPart::kUnknown;
    } else if (now >= probe.deadline) {
      End(probe, /*is_held=*/false, now);
    } else {
      AskStores(probe, now);
    }
  }
}

}  // namespace kvasir
