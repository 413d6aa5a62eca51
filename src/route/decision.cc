#include "route/decision.h"

#include <algorithm>
#include <utility>

#include "wire/fields.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxAttempts = 3;  // So that a request that kills engines does not kill all.
// With so many requests at each engine that has the model, an idle engine's swap pays.
constexpr uint32_t kRequestsWorthASwap = 16;
// An engine that has left the list is expected back with its responses for this long.
constexpr TimeUs kAwaitEngineUs = 600'000'000;

template <typename Predicate>
std::vector<uint32_t> EnginesThat(const Situation& situation, std::vector<uint32_t> avoided,
                                  const Predicate& fits) {
  for (uint32_t engine = 0; engine < situation.engines.size(); ++engine) {
    const EngineView& view = situation.engines[engine];
    if (view.is_barred || !fits(view)) avoided.push_back(engine);
  }
  return situation.roster.Candidates(situation.model, avoided);
}

bool AreWorking(const Situation& situation, const std::vector<uint32_t>& engines) {
  return !engines.empty() && situation.roster.engines()[engines.front()].working;
}

std::vector<uint32_t> WithoutNeedlessLoads(const Situation& situation,
                                           std::vector<uint32_t> engines) {
  std::optional<uint32_t> least;  // The requests of the least busy engine that has the model.
  bool one_has_room = false;
  for (const uint32_t engine : engines) {
    const EngineView& view = situation.engines[engine];
    if (!view.sleeps) least = std::min(least.value_or(UINT32_MAX), view.in_flight);
    one_has_room |= view.sleeps && !view.needs_swap;
  }
  std::erase_if(engines, [&](uint32_t engine) {
    const EngineView& view = situation.engines[engine];
    if (!view.needs_swap) return view.sleeps && least == 0U;
    return one_has_room ||
           (least.has_value() && (*least < kRequestsWorthASwap || view.in_flight > 0));
  });
  return engines;
}

std::vector<uint32_t> Starters(const AttemptHistory& history, const Situation& situation) {
  // A full Kvasir server uses no attempt. Those with the prompt are asked first, so three of them
  // would otherwise hide an idle one.
  const uint32_t used_attempts = history.failure_count - history.full_count;
  if (!history.retry_is_safe || history.stale_count > kMaxAttempts ||
      std::max(used_attempts, history.death_count) >= kMaxAttempts) {
    return {};
  }
  const auto engines = EnginesThat(situation, history.tried, [&](const EngineView& view) {
    return view.may_know_key && view.has_default_model && !view.has_other_weights &&
           (view.is_untried || view.context_tokens >= history.min_context_tokens);
  });
  // A server that is down may take long to fail, which would delay every 429 of a full fleet.
  if (history.failure_count >= kMaxAttempts && !AreWorking(situation, engines)) return {};
  if (situation.home.has_value() && std::ranges::count(engines, *situation.home) > 0)
    return {*situation.home};
  return WithoutNeedlessLoads(situation, engines);
}

// An engine with a smaller context could end the answer too early, so it comes last.
std::vector<uint32_t> Successors(const AttemptHistory::Search& search, const Situation& situation) {
  std::vector<uint32_t> avoided = search.declined;
  if (search.draining.has_value()) avoided.push_back(*search.draining);
  std::vector<uint32_t> engines = EnginesThat(situation, avoided, [&](const EngineView& view) {
    return view.is_untried ||
           (view.answers_alike && view.context_tokens >= situation.begun_context_tokens);
  });
  if (!AreWorking(situation, engines)) {
    if (search.draining.has_value()) return {*search.draining};
    engines =
        EnginesThat(situation, avoided, [](const EngineView& view) { return view.answers_alike; });
  }
  if (!AreWorking(situation, engines)) return {};
  return WithoutNeedlessLoads(situation, engines);
}

// Whether an engine that could not be asked may have the response.
bool MissesHolder(const AttemptHistory& history, const Situation& situation) {
  if (history.engines_restart || history.is_erased) return false;
  for (uint32_t engine = 0; engine < situation.engines.size(); ++engine) {
    const EngineRoster::Engine& state = situation.roster.engines()[engine];
    const bool is_missed = state.listed ? situation.engines[engine].is_barred
                                        : situation.now < state.left_at + kAwaitEngineUs;
    // Even with a shared store, a response may still wait on the disk of its writer.
    if (is_missed &&
        (situation.home.has_value() ? situation.home == engine : !history.has_shared_store))
      return true;
  }
  return false;
}

}  // namespace

void AttemptHistory::Add(AttemptResult result) {
  using enum Ending;
  const Ending ending = result.ending;
  const bool is_lost = ending == kBroken || ending == kUnreachable;
  retry_is_safe = result.retry_is_safe;
  death_count += ending == kBroken ? 1 : 0;
  if (search.draining == result.engine) search.draining.reset();
  if (ending == kDrained) search.draining = result.engine;
  if (result.continued) {
    if (!is_lost) search.declined.push_back(result.engine);
    search.found_queue_full |= result.reply.status == 429;
    return;
  }
  stale_count += ending == kStaleSetup ? 1 : 0;
  if (ending == kStaleSetup || (is_lost && engines_restart)) return;
  tried.push_back(result.engine);
  if (const std::string* absence = result.reply.headers.Find(kAbsenceField))
    (*absence == "erased" ? is_erased : has_shared_store) = true;
  failure_count += is_lost || ending == kBusy || ending == kError ? 1 : 0;
  full_count += ending == kBusy && result.is_kvasir && result.reply.status == 429 ? 1 : 0;
  if (ending == kTooLong) min_context_tokens = result.context_tokens + 1;
  // If a fitting engine was only busy, the client should hear that and try again.
  const bool one_was_busy = refusal.has_value() && refusal->ending == kBusy &&
                            refusal->context_tokens >= min_context_tokens;
  // An engine that starts or stops keeps no pin, so the others' "not cached" is the answer. Nor does
  // it hide that the working ones are full.
  const bool is_known =
      refusal.has_value() && (refusal->ending == kNoPrefix || refusal->reply.status == 429);
  if (is_known && result.reply.status == 503) return;
  const bool settles = ending == kNoPrefix && refusal.has_value() && refusal->reply.status == 503;
  if (!is_lost && ending != kDrained && (settles || !one_was_busy || ending == kBusy))
    refusal = std::move(result);
}

Decision Decide(const AttemptHistory& history, const Situation& situation) {
  using enum Decision::Step;
  std::vector<uint32_t> starters = Starters(history, situation);
  if (situation.begun_context_tokens.has_value() && history.death_count < kMaxAttempts) {
    std::vector<uint32_t> successors = Successors(history.search, situation);
    if (!successors.empty()) return {kContinue, std::move(successors)};
    if (AreWorking(situation, starters) && !history.search.found_queue_full)
      return {kSend, std::move(starters)};
    if (situation.now < history.search.ends_at) return {kWait};
  } else if (!starters.empty()) {
    if (history.engines_restart && !AreWorking(situation, starters)) return {kWait};
    return {kSend, std::move(starters)};
  }
  if (!history.retry_is_safe || !history.refusal.has_value()) return {kGiveUp};
  // An engine that has failed may have the response, and clients do not retry "not found".
  const bool is_in_doubt = history.refusal->ending == Ending::kNoResponse &&
                           (history.failure_count > 0 || MissesHolder(history, situation));
  return {is_in_doubt ? kGiveUp : kPassRefusal};
}

}  // namespace kvasir
