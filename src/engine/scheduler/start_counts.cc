#include "engine/scheduler/start_counts.h"

#include <algorithm>

#include "request/reported_skip.h"

namespace kvasir {
namespace {

// Adds `reused` tokens to those of the request, and says which of them came from which store.
void CountReuse(RequestSummary& summary, uint32_t reused, const StoreLoader::Result& loaded,
                SchedulerCounters& counters) {
  reused = std::min(reused, summary.prompt_tokens - summary.cached_tokens);
  // Do not count tokens that were loaded but evicted before the choice started: it computes them.
  StoredTokens stored = loaded.tokens;
  uint64_t left = reused;
  for (uint64_t* each : {&stored.host, &stored.disk, &stored.remote}) {
    *each = std::min(*each, left);
    left -= *each;
  }
  summary.cached_tokens += reused;
  summary.stored_tokens += stored;
  counters.cached_tokens += reused;
  counters.stored_tokens += stored;
  for (size_t kind = 0; kind < loaded.skips.size(); ++kind) {
    const StoreSkip skip = loaded.skips[kind];
    const StoreSkip earlier = summary.store_skips[kind];
    if (skip == StoreSkip::kNone || skip == earlier) continue;
    // A store removes the blocks that have failed, so after a hole it only says that it lacks them.
    if (skip == StoreSkip::kNotHeld && earlier != StoreSkip::kNone) continue;
    ++counters.store_skips[kind][static_cast<size_t>(skip)];
    summary.store_skips[kind] = ReportedSkip(earlier, skip);
  }
}

// A scored prompt hits only where it has both KV and remembered scores, which holds for its first
// `found` tokens. Counts the further tokens for which just one of the two was missing.
void CountScoringMisses(const Choice& choice, const KvCache& kv, uint32_t found) {
  ActiveRequest& request = *choice.request;
  KvPrompt prompt = choice.prompt();
  prompt.max_hit_tokens = UINT32_MAX;
  const uint32_t scored = std::max(request.scored, found);
  request.summary.unscored_tokens = std::max(kv.MatchKvTokens(prompt), scored) - scored;
  request.summary.evicted_tokens = scored - found;
}

}  // namespace

void CountStart(const Choice& choice, const KvCache& kv, const StoreLoader::Result& loaded,
                TimeUs now, SchedulerCounters& counters) {
  ActiveRequest& request = *choice.request;
  RequestSummary& summary = request.summary;
  const uint32_t computed = kv.computed(choice.kv);
  const uint32_t kept = std::min(computed, choice.computed_before);
  counters.recomputed_tokens += choice.computed_before - kept;
  // Another server has computed a continued answer, so whatever is missing here is recomputed.
  if (request.is_continued && !choice.has_run && choice.pause_at == 0) {
    summary.recomputed_tokens += choice.known_tokens() - 1 - computed;
  }
  const bool first = request.admitted_at < 0;
  if (first) {
    request.divergence = kv.DivergedAt(choice.prompt());
    request.admitted_at = now;
    counters.prompt_tokens += summary.prompt_tokens;
    if (kv.layout().has_states() && choice.reuses()) {
      // These tokens have cached KV, but are computed again for lack of a checkpoint.
      summary.stateless_tokens = std::max(kv.MatchKvTokens(choice.prompt()), computed) - computed;
    }
    counters.stateless_tokens += summary.stateless_tokens;
    if (request.want.scores()) CountScoringMisses(choice, kv, computed + summary.stateless_tokens);
  }
  // Blocks that are loaded after a hole are hits too. What a preempted choice finds again is not.
  const bool after_hole = choice.pause_at != 0 && request.first_token_at < 0;
  if (first || after_hole) CountReuse(summary, computed - kept, loaded, counters);
}

}  // namespace kvasir
