#include "route/chooser.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr std::pair<std::string_view, RoutePolicy> kPolicies[] = {
    {"time", RoutePolicy::kTime},
    {"round-robin", RoutePolicy::kRoundRobin},
    {"least-busy", RoutePolicy::kLeastBusy},
    {"hash", RoutePolicy::kConsistentHash},
    {"two-choices", RoutePolicy::kTwoChoices},
    {"random", RoutePolicy::kRandom},
    {"longest-prefix", RoutePolicy::kLongestPrefix},
};

// Weights of the newest reply in sent_by_others_. Replies to what only this router has sent say little, so
// that they must not hide the others.
constexpr double kMoreShare = 0.2;
constexpr double kLessShare = 0.005;

constexpr double kNewestShare = 0.1;  // The weight of the newest request in other averages.
constexpr double kLoadingCost = 0.1;  // Loading KV from a store, relative to computing it.
constexpr double kBytesPerToken = 4;  // For replies that do not count their prompt.

void Average(double newest, double* average) {
  *average = *average == 0 ? newest : *average + kNewestShare * (newest - *average);
}

}  // namespace

std::optional<RoutePolicy> RoutePolicyFromName(std::string_view name) {
  for (const auto& [known, policy] : kPolicies) {
    if (name == known) return policy;
  }
  return std::nullopt;
}

EngineChooser::EngineChooser(const Options& options)
    : options_(options), index_(options.max_chunks), rng_(options.seed) {}

uint32_t EngineChooser::AddEngine(std::string_view name) {
  uint64_t key = 0;
  for (const char c : name) key = Mix64(key ^ static_cast<unsigned char>(c));
  engines_.emplace_back().key = key;
  return static_cast<uint32_t>(engines_.size() - 1);
}

// An engine that was not measured yet is taken for as fast as the others are on average.
double EngineChooser::SpeedOf(const Engine& engine) const {
  if (engine.estimate.knows_speed()) return engine.estimate.speed();
  double sum = 0;
  int count = 0;
  for (const Engine& other : engines_) {
    if (!other.estimate.knows_speed()) continue;
    sum += other.estimate.speed();
    ++count;
  }
  return count > 0 ? sum / count : options_.assumed_speed;
}

TimeUs EngineChooser::WorkUs(const Engine& engine, double uncached) const {
  constexpr double kMostUs = 1e10;  // So that the sum of many estimates cannot overflow.
  return static_cast<TimeUs>(std::min(uncached / SpeedOf(engine), kMostUs));
}

EngineChooser::Choice EngineChooser::Choose(const RoutePrompt& prompt,
                                            std::span<const uint32_t> engines, TimeUs now) {
  KV_CHECK(!engines.empty());
  const std::vector<Prospect> prospects = Prospects(prompt, engines, now);
  const Prospect& picked = Pick(prompt, prospects);
  Choice choice;
  choice.engine = picked.engine;
  choice.cached = uint64_t{picked.depth} * prompt.chunk_size;
  choice.elsewhere = uint64_t{picked.saved} * prompt.chunk_size;
  choice.first_token_us = kNever;
  for (const Prospect& other : prospects) {
    if (other.first_token_us < choice.first_token_us) {
      choice.first_token_us = other.first_token_us;
      choice.measured = engines_[other.engine].has_timed_first_token;
    }
    if (&other == &picked || other.depth < picked.depth) continue;
    // If the home has more of the prompt than all other engines, the text after that part is mostly
    // the last answer of the home itself.
    choice.as_home = picked.is_home;
  }
  return choice;
}

TimeUs EngineChooser::FirstTokenUs(const RoutePrompt& prompt, uint32_t engine, TimeUs now) const {
  return Prospects(prompt, {&engine, 1}, now).front().first_token_us;
}

std::vector<EngineChooser::Prospect> EngineChooser::Prospects(const RoutePrompt& prompt,
                                                              std::span<const uint32_t> engines,
                                                              TimeUs now) const {
  std::vector<uint64_t> oldest;
  oldest.reserve(engines_.size());
  for (const Engine& engine : engines_) oldest.push_back(engine.estimate.oldest_cached());
  const std::vector<uint32_t> depths = index_.Find(prompt.chunks, oldest);
  uint32_t deepest = 0;
  double mean_requests = 0;
  for (const uint32_t engine : engines) {
    deepest = std::max(deepest, depths[engine]);
    mean_requests += engines_[engine].requests() / static_cast<double>(engines.size());
  }
  const std::vector<double> shares = index_.CopyShares(std::span(prompt.chunks).first(deepest));
  const PrefixIndex::Progress progress = index_.ProgressOf(std::span(prompt.chunks).first(deepest));
  const double chunk_size = prompt.chunk_size;
  const double fresh = static_cast<double>(prompt.size) - deepest * chunk_size;
  const uint32_t home = HomeOf(prompt.conversation, engines);
  std::vector<Prospect> prospects;
  prospects.reserve(engines.size());
  for (const uint32_t number : engines) {
    const Engine& engine = engines_[number];
    const uint32_t depth = depths[number];
    const double unsent = number == home ? 1 - sent_by_others_ : 1;
    const double per_chunk = chunk_size * (1 - engine.loaded_share * (1 - kLoadingCost));
    const uint32_t saved = std::max(depth, progress.saved);
    const double own = fresh + (saved - depth) * per_chunk + (deepest - saved) * chunk_size;
    // In a burst, an idle engine delays no request by computing an unfinished prefix as well.
    const uint32_t delaying = engine.requests() == 0 ? std::max(saved, progress.finished) : deepest;
    const double repeated =
        (shares[saved] - shares[depth]) * per_chunk + (delaying - saved) * chunk_size;
    const double wasted = repeated * (1 + mean_requests) + (deepest - delaying) * chunk_size;
    // A row in a batch takes about as long as a token of a prompt. This answer waits for the rows of
    // the others, and they wait for its rows.
    const double per_request = 2 * (prompt.is_flex ? mean_flex_answer_ : mean_answer_);
    const EngineEstimate& queue = engine.QueueFor(prompt);
    const double crowding = per_request * (queue.in_flight() + 1);
    // The requests of other clients count even if this router's own answers are very short.
    const TimeUs foreign_us =
        queue.foreign() * std::max(options_.equal_us, WorkUs(engine, per_request));
    const TimeUs pending_us = queue.PendingUs(now);
    prospects.push_back({.engine = number,
                         .depth = depth,
                         .saved = saved - depth,
                         .is_home = number == home,
                         .first_token_us = pending_us + WorkUs(engine, unsent * own),
                         .cost_us = pending_us + foreign_us +
                                    WorkUs(engine, unsent * (fresh + wasted) + crowding)});
  }
  return prospects;
}

const EngineChooser::Prospect& EngineChooser::Pick(const RoutePrompt& prompt,
                                                   std::span<const Prospect> prospects) {
  const auto requests = [&](size_t i) { return engines_[prospects[i].engine].requests(); };
  const size_t count = prospects.size();
  switch (options_.policy) {
    case RoutePolicy::kTime:
      return PickByTime(prompt, prospects);
    case RoutePolicy::kConsistentHash:
      return *std::find_if(prospects.begin(), prospects.end(),
                           [](const Prospect& prospect) { return prospect.is_home; });
    case RoutePolicy::kRoundRobin:
      return prospects[turn_++ % count];
    case RoutePolicy::kLongestPrefix:
    case RoutePolicy::kLeastBusy: {
      const auto rank = [&](size_t i) {
        const int64_t depth = prospects[i].depth;
        const bool counts = options_.policy == RoutePolicy::kLongestPrefix &&
                            2 * depth >= static_cast<int64_t>(prompt.chunks.size());
        return std::pair(counts ? -depth : 0, requests(i));
      };
      // Equal engines take turns. Otherwise the first would get all requests of a single client.
      const size_t first = turn_++ % count;
      size_t best = first;
      for (size_t i = 1; i < count; ++i) {
        const size_t other = (first + i) % count;
        if (rank(other) < rank(best)) best = other;
      }
      return prospects[best];
    }
    case RoutePolicy::kTwoChoices: {
      const size_t a = rng_.Below(count);
      const size_t b = rng_.Below(count);
      return prospects[requests(b) < requests(a) ? b : a];
    }
    case RoutePolicy::kRandom:
      break;
  }
  return prospects[rng_.Below(count)];
}

const EngineChooser::Prospect& EngineChooser::PickByTime(
    const RoutePrompt& prompt, std::span<const Prospect> prospects) const {
  TimeUs least = kNever;
  for (const Prospect& prospect : prospects) least = std::min(least, prospect.cost_us);
  const TimeUs within =
      least + std::max(options_.equal_us,
                       static_cast<TimeUs>(options_.equal_share * static_cast<double>(least)));
  const auto rank = [&](const Prospect& prospect) {
    const Engine& engine = engines_[prospect.engine];
    const bool lacks_most = 2 * size_t{prospect.depth} <= prompt.chunks.size();
    const EngineEstimate& queue = engine.QueueFor(prompt);
    const bool has_job = engine.requests() > queue.in_flight() + queue.foreign();
    return std::tuple(prospect.cost_us > within, lacks_most, lacks_most && has_job,
                      !prospect.is_home, engine.requests(), engine.estimate.age());
  };
  return *std::min_element(prospects.begin(), prospects.end(),
                           [&](const Prospect& a, const Prospect& b) { return rank(a) < rank(b); });
}

// Rendezvous hashing: if an engine leaves, only its own conversations move.
uint32_t EngineChooser::HomeOf(uint64_t conversation, std::span<const uint32_t> engines) const {
  uint32_t best = 0;
  uint64_t best_score = 0;
  for (const uint32_t engine : engines) {
    const uint64_t score = Mix64(conversation ^ engines_[engine].key);
    if (score >= best_score) {
      best = engine;
      best_score = score;
    }
  }
  return best;
}

EngineChooser::Call EngineChooser::Send(const RoutePrompt& prompt, const Choice& choice,
                                        bool stream, TimeUs now) {
  Engine& engine = engines_[choice.engine];
  const auto loaded =
      static_cast<uint64_t>(engine.loaded_share * static_cast<double>(choice.elsewhere));
  Call call;
  call.engine = choice.engine;
  call.number = ++last_number_;
  call.size = prompt.size;
  call.uncached = prompt.size - choice.cached - loaded;
  call.cached = choice.cached;
  call.elsewhere = choice.elsewhere;
  call.chunk_size = prompt.chunk_size;
  call.as_home = choice.as_home;
  call.is_flex = prompt.is_flex;
  call.sent_at = now;
  call.shared_us = engine.estimate.SharedUs(now);
  call.age = engine.estimate.age();
  call.chunks = prompt.chunks;
  call.ages = index_.AgesOf(prompt.chunks, choice.engine);
  if (prompt.size > 0) Average(static_cast<double>(call.uncached), &mean_uncached_);
  const TimeUs work_us = WorkUs(engine, static_cast<double>(call.uncached));
  engine.estimate.OnSent(call.number, prompt.size - choice.cached, work_us, stream, now);
  if (!call.is_flex) engine.chats.OnSent(call.number, 0, work_us, stream, now);
  call.noted_age = engine.estimate.age();
  index_.Note(prompt.chunks, choice.engine, call.noted_age);
  return call;
}

void EngineChooser::NoteFinished(const Call& call) {
  index_.Confirm(call.chunks, call.engine, call.noted_age);
  index_.Finish(call.chunks, call.is_flex);
}

void EngineChooser::OnRefusal(const Call& call) {
  index_.Revert(call.chunks, call.engine, call.noted_age, call.ages);
}

void EngineChooser::OnAnswer(Call* call, TimeUs now) {
  call->answered_at = now;
  NoteFinished(*call);
  if (!call->is_flex) engines_[call->engine].chats.OnAnswer(call->number, call->sent_at, now);
  call->busy_us = engines_[call->engine].estimate.OnAnswer(call->number, call->sent_at, now);
}

void EngineChooser::OnReport(const Call& call, TimeUs pending_us, TimeUs now,
                             const std::optional<FlexLoad>& flex) {
  Engine& engine = engines_[call.engine];
  engine.estimate.OnReport(call.number, pending_us, now);
  engine.lets_chats_pass = flex.has_value();
  if (flex.has_value()) engine.chats.OnReport(call.number, pending_us - flex->pending_us, now);
}

void EngineChooser::OnLoad(uint32_t engine, const EngineLoad& load, uint32_t own, TimeUs now) {
  Engine& loaded = engines_[engine];
  loaded.estimate.OnLoad(load, own, WorkUs(loaded, mean_uncached_), now);
  EngineLoad of_chats = load;
  if (load.pending_us.has_value() && load.flex.has_value()) {
    loaded.lets_chats_pass = true;
    of_chats.pending_us = *load.pending_us - load.flex->pending_us;
    const uint32_t own_flex = loaded.estimate.in_flight() - loaded.chats.in_flight();
    own =
        own - std::min(own, own_flex) + load.flex->sequences;  // No flex request is a foreign chat.
  }
  loaded.chats.OnLoad(of_chats, own, WorkUs(loaded, mean_uncached_), now);
  // A store is trusted until replies show otherwise.
  if (load.shares_store != std::exchange(loaded.shares_store, load.shares_store)) {
    loaded.loaded_share = load.shares_store ? 1 : 0;
  }
}

void EngineChooser::OnEnd(const Call& call, const RouteUsage& usage, TimeUs now) {
  Engine& engine = engines_[call.engine];
  ++engine.ended;
  engine.estimate.OnEnd(call.number, now);
  if (!call.is_flex) engine.chats.OnEnd(call.number, now);
  index_.Release(call.chunks);
  const bool is_counted = usage.prompt_tokens > 0;
  if (is_counted && call.busy_us == 0) NoteFinished(call);
  if (call.size == 0 || (!is_counted && call.busy_us == 0)) return;
  const double token_size =
      is_counted ? static_cast<double>(call.size) / static_cast<double>(usage.prompt_tokens)
                 : kBytesPerToken;
  uint64_t uncached = call.uncached;
  if (is_counted && usage.cached_tokens.has_value()) {
    const double size = token_size * static_cast<double>(*usage.cached_tokens);
    const uint64_t cached = std::min(call.size, static_cast<uint64_t>(size));
    LearnFromCached(call, cached);
    uncached = call.size - cached;
  }
  // The first token comes with the prompt's last step.
  const double answer =
      token_size * static_cast<double>(std::max<uint64_t>(1, usage.answer_tokens) - 1);
  Average(answer, call.is_flex ? &mean_flex_answer_ : &mean_answer_);
  LearnSpeed(call, static_cast<double>(uncached), answer, now);
}

// `cached`: how much of the prompt the engine did not compute.
void EngineChooser::LearnFromCached(const Call& call, uint64_t cached) {
  Engine& engine = engines_[call.engine];
  // How much more than `expected` was cached. Less than a chunk more says nothing.
  const auto beyond = [&](uint64_t expected) {
    return static_cast<double>(cached - std::min(cached, expected + call.chunk_size));
  };
  if (call.as_home && call.uncached > 0) {
    const double newest = beyond(call.size - call.uncached) / static_cast<double>(call.uncached);
    const double weight = newest > sent_by_others_ ? kMoreShare : kLessShare;
    sent_by_others_ += weight * (newest - sent_by_others_);
  }
  // What a home has may also be from other routers.
  if (call.elsewhere > call.chunk_size && (engine.shares_store || !call.as_home)) {
    const auto moved = static_cast<double>(call.elsewhere - call.chunk_size);
    const double newest = std::min(1.0, beyond(call.cached) / moved);
    engine.loaded_share += kNewestShare * (newest - engine.loaded_share);
  }
  // The engine counts tokens, and the new part of the prompt may have more of them for its size than
  // the old part. That must not look like an eviction.
  const uint64_t doubt = (call.size - call.cached) / 2;
  const uint64_t kept = cached + doubt >= call.cached ? std::max(cached, call.cached) : cached;
  engine.estimate.OnCached(static_cast<uint32_t>(kept / call.chunk_size), call.ages, call.age);
}

void EngineChooser::LearnSpeed(const Call& call, double uncached, double answer, TimeUs now) {
  Engine& engine = engines_[call.engine];
  if (call.busy_us > 0) {
    engine.estimate.OnSpeed(uncached, static_cast<double>(call.busy_us));
    engine.has_timed_first_token |= engine.estimate.knows_speed();
    if (answer == 0 || now == call.answered_at) return;
    const auto writing_us = static_cast<double>(now - call.answered_at);
    return Average(writing_us * SpeedOf(engine) / answer, &writing_factor_);
  }
  if (now == call.sent_at) return;
  // A step writes a token of each answer, so an answer has the same share of the steps as of the time.
  const double own_us = engine.estimate.SharedUs(now) - call.shared_us;
  const double share = own_us / static_cast<double>(now - call.sent_at);
  engine.estimate.OnSpeed(uncached + writing_factor_ * answer * share, own_us);
}

EngineChooser::EngineNumbers EngineChooser::numbers(uint32_t engine, TimeUs now) const {
  const Engine& e = engines_[engine];
  return {e.estimate.in_flight(), e.estimate.foreign(), e.ended, e.estimate.PendingUs(now),
          SpeedOf(e)};
}

}  // namespace kvasir
