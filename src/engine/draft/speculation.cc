#include "engine/draft/speculation.h"

#include <algorithm>
#include <array>
#include <bit>

#include "base/check.h"
#include "base/rng.h"
#include "engine/draft/response_tables.h"

namespace kvasir {
namespace {

constexpr uint32_t kMostSlots = 1u << 16;
constexpr uint32_t kLongestMatch = 32;  // Longer ones are as good as this.
constexpr uint32_t kSureMatch = 8;      // From here on no other occurrence is looked for.
constexpr uint32_t kResumedMatch = 4;   // The length that a match counts as after a changed token.
constexpr float kSlowestLearning = 1.0f / 16.0f;
constexpr uint32_t kPriorWeight = 3;  // Observations that a prior counts for.

// By class of match: the chance that its guess is right, before any guess was compared.
constexpr std::array<float, 9> kPriors = {0.25f, 0.35f, 0.5f,  0.6f, 0.75f,
                                          0.85f, 0.92f, 0.96f, 0.4f};
constexpr float kCachePrior = 0.7f;

// Takes for each position the likelier of the draft's token and the table's. Once the table has
// replaced a token, the rest of the draft no longer follows, and the table continues alone.
void MergeEarlierResponses(const ResponseTable& table, std::span<const TokenId> known,
                           uint32_t most, Draft* draft) {
  std::array<TokenId, ResponseTable::kMaxContext + kMaxDraftTokens> text{};
  size_t length = std::min(known.size(), ResponseTable::kMaxContext);
  std::ranges::copy(known.last(length), text.begin());
  Draft repeated = *draft;
  float chance = 1.0f;
  for (draft->count = 0; draft->count < most; ++draft->count) {
    const uint32_t i = draft->count;
    ResponseTable::Guess guess = table.Predict(std::span(text).first(length));
    if (i < repeated.count && repeated.chances[i] > 0.0f) {
      const float own = repeated.chances[i] / (i == 0 ? 1.0f : repeated.chances[i - 1]);
      if (own >= guess.chance) guess = {repeated.tokens[i], own};
      if (guess.token != repeated.tokens[i]) repeated.count = 0;
    }
    if (guess.chance == 0.0f) return;
    chance *= guess.chance;
    draft->tokens[i] = guess.token;
    draft->chances[i] = chance;
    text[length++] = guess.token;
  }
}

}  // namespace

Drafter::Drafter(uint32_t max_tokens) {
  KV_CHECK_GT(max_tokens, 0u);
  const uint32_t slots = std::min(std::bit_ceil(std::min(max_tokens, kMostSlots) * 2), kMostSlots);
  mask_ = slots - 1;
  for (std::vector<uint32_t>& table : newest_) table.resize(slots);
  static_assert(kPriors.size() == kClasses);
  for (uint32_t i = 0; i < kClasses; ++i) by_match_[i].value = kPriors[i];
  by_cache_.value = kCachePrior;
}

void Drafter::Chance::Observe(bool right) {
  ++seen;
  const float weight =
      std::max(kSlowestLearning, 1.0f / static_cast<float>(std::min(seen, 64u) + kPriorWeight));
  value += weight * ((right ? 1.0f : 0.0f) - value);
}

uint32_t Drafter::ClassOf(uint32_t match_length, bool resumed) {
  if (resumed) return 8;
  if (match_length < 5) return match_length < 3 ? 0 : match_length - 2;
  if (match_length < 7) return 3;
  if (match_length < 10) return 4;
  if (match_length < 16) return 5;
  return match_length < kLongestMatch ? 6 : 7;
}

uint32_t Drafter::HashOf(std::span<const TokenId> gram) {
  uint64_t hash = 0;
  for (const TokenId token : gram) hash = Mix64(hash ^ static_cast<uint32_t>(Index(token)));
  return static_cast<uint32_t>(hash);
}

void Drafter::Update(std::span<const TokenId> known) {
  KV_CHECK(!known.empty());
  KV_CHECK_GE(known.size(), known_count_);
  // The first call reads the prompt: what repeats within it says little about the answer.
  const bool learns = known_count_ > 0;
  for (uint32_t i = known_count_; i < known.size(); ++i) {
    const std::span<const TokenId> before = known.first(i);
    if (learns) LearnFrom(known[i], before);
    IndexBefore(before);
    if (learns || i + 1 == known.size()) FindMatch(known.first(i + 1));
  }
  if (known.size() > known_count_) modelled_.count = 0;
  known_count_ = static_cast<uint32_t>(known.size());
}

// Compares the guesses for this token with it and moves them on.
void Drafter::LearnFrom(TokenId token, std::span<const TokenId> before) {
  if (source_ > 0) {
    const bool right = before[source_] == token;
    by_match_[ClassOf(match_length_, resumed_)].Observe(right);
    const bool resumes = !right && match_length_ >= kSureMatch;
    source_ = right || resumes ? source_ + 1 : 0;
    match_length_ = resumes ? kResumedMatch : std::min(match_length_ + 1, kLongestMatch);
    resumed_ = resumes;
  }
  if (cached_next_ < cached_count_) {
    const bool right = cached_[cached_next_] == token;
    by_cache_.Observe(right);
    cached_next_ = right ? cached_next_ + 1 : cached_count_;
  }
}

// Indexes the grams that end `before`, because the token that follows them is known now.
void Drafter::IndexBefore(std::span<const TokenId> before) {
  for (uint32_t n = kShortestGram; n <= kLongestGram && n <= before.size(); ++n) {
    newest_[n - kShortestGram][HashOf(before.last(n)) & mask_] =
        static_cast<uint32_t>(before.size());
  }
}

// Looks for the longest gram that ends the known tokens, unless the match at hand is long.
void Drafter::FindMatch(std::span<const TokenId> known) {
  if (source_ > 0 && match_length_ >= kSureMatch) return;
  const uint32_t size = static_cast<uint32_t>(known.size());
  for (uint32_t n = std::min(kLongestGram, size); n >= kShortestGram; --n) {
    const std::span<const TokenId> gram = known.last(n);
    const uint32_t end = newest_[n - kShortestGram][HashOf(gram) & mask_];
    if (end == 0) continue;
    const std::span<const TokenId> found = known.subspan(end - n, n);
    if (!std::equal(gram.begin(), gram.end(), found.begin())) continue;  // A collision.
    uint32_t length = n;
    while (length < kLongestMatch && length < end &&
           known[end - length - 1] == known[size - length - 1]) {
      ++length;
    }
    if (source_ > 0 && length < match_length_) return;
    source_ = end;
    match_length_ = length;
    resumed_ = false;
    return;
  }
}

void Drafter::OfferCached(std::span<const TokenId> tokens) {
  cached_next_ = 0;
  cached_count_ = static_cast<uint32_t>(std::min(tokens.size(), cached_.size()));
  std::copy_n(tokens.begin(), cached_count_, cached_.begin());
}

void Drafter::Propose(std::span<const TokenId> known, uint32_t most, Draft* draft,
                      const ResponseTable* earlier) const {
  KV_CHECK_EQ(known.size(), known_count_);
  most = std::min(most, kMaxDraftTokens);
  ProposeRepeated(known, most, draft);
  if (earlier != nullptr) MergeEarlierResponses(*earlier, known, most, draft);
  const uint32_t count = std::min(modelled_.count, most);
  if (count == 0) return;
  // Repeated text that agrees with the draft model continues its guesses.
  const bool continues =
      draft->count > count && draft->chances[count - 1] > 0.0f &&
      std::equal(modelled_.tokens.begin(), modelled_.tokens.begin() + count, draft->tokens.begin());
  if (!continues) draft->count = count;
  for (uint32_t i = count; i < draft->count; ++i) {
    draft->chances[i] =
        modelled_.chances[count - 1] * (draft->chances[i] / draft->chances[count - 1]);
  }
  std::copy_n(modelled_.tokens.begin(), count, draft->tokens.begin());
  std::copy_n(modelled_.chances.begin(), count, draft->chances.begin());
}

void Drafter::ProposeRepeated(std::span<const TokenId> known, uint32_t most, Draft* draft) const {
  draft->count = 0;
  const float match_chance = source_ > 0 ? by_match_[ClassOf(match_length_, resumed_)].value : 0.0f;
  float chance = 1.0f;
  if (cached_next_ < cached_count_ && by_cache_.value >= match_chance) {
    for (uint32_t i = cached_next_; i < cached_count_ && draft->count < most; ++i) {
      chance *= by_cache_.value;
      draft->tokens[draft->count] = cached_[i];
      draft->chances[draft->count++] = chance;
    }
    return;
  }
  if (source_ == 0) return;
  for (uint32_t i = 0; i < most; ++i) {
    // Past the end of what is known the guess repeats itself: a text that runs in a circle.
    const uint32_t at = source_ + i;
    draft->tokens[i] = at < known_count_ ? known[at] : draft->tokens[at - known_count_];
    chance *= by_match_[ClassOf(match_length_ + i, resumed_ && i == 0)].value;
    draft->chances[i] = chance;
  }
  draft->count = most;
}

uint32_t MaxGuesses(const Sequence& sequence, const KvCache& kv, SequenceId id) {
  // A step adds one token even without guesses, so at most room() - 1 guesses are of use.
  return std::min({sequence.room() - 1, kMaxDraftTokens, kv.max_guessed_rows(id)});
}

bool ProposeDraft(const Sequence& sequence, const KvCache& kv, SequenceId id,
                  std::unique_ptr<Drafter>* drafter, Draft* draft, const ResponseTable* earlier) {
  KV_CHECK(!sequence.finished());
  draft->count = 0;
  const uint32_t most = MaxGuesses(sequence, kv, id);
  if (most == 0) return false;
  if (*drafter == nullptr) *drafter = std::make_unique<Drafter>(sequence.max_tokens());
  const std::span<const TokenId> known = sequence.known();
  (*drafter)->Update(known);
  if ((*drafter)->wants_cached()) {
    std::array<TokenId, kMaxDraftTokens> cached;
    const uint32_t count = kv.Continuation(id, known.subspan(kv.computed(id)), cached);
    (*drafter)->OfferCached(std::span<const TokenId>(cached).first(count));
  }
  (*drafter)->Propose(known, most, draft, earlier);
  draft->count = sequence.CountAllowed(std::span<const TokenId>(draft->tokens).first(draft->count));
  return draft->count > 0;
}

namespace {

// Chances and times are estimates, so smaller gains are not believed. One stream is measured best.
constexpr double kLeastGainAlone = 1.02;
constexpr double kLeastGainTogether = 1.08;
constexpr double kLeastChance = 0.05;  // Worse guesses never pay.
constexpr uint32_t kMaxRows = 256;     // Guesses in one step.
static_assert(1 + kMaxDraftTokens <= LoneStreamCost::kMaxRows);

}  // namespace

uint32_t GrantDrafts(std::span<Draft> drafts, uint32_t stream_count, uint32_t max_rows,
                     double max_us, const StepCost& cost) {
  KV_CHECK_GT(stream_count, 0u);
  KV_CHECK_LE(drafts.size(), stream_count);
  // The gain of guesses is judged against a step without any, so such a step is measured now and
  // then. It costs nothing compared with not guessing at all.
  max_rows = cost.KnowsDecode(stream_count) ? std::min(max_rows, kMaxRows) : 0;
  const double alone = cost.PredictGuessing(stream_count, stream_count);
  max_us = std::max(max_us, kGuessingStretch * alone);
  const double least_gain = stream_count == 1 ? kLeastGainAlone : kLeastGainTogether;
  double best_rate = least_gain * stream_count / alone;
  double tokens = stream_count;
  uint32_t best = 0;
  uint32_t picked = 0, with_guess = 0;
  std::array<uint32_t, kMaxRows> order{};  // Whose guess is the n-th.
  std::array<uint32_t, kMaxRows> taken{};  // By draft; more drafts than rows cannot all be served.
  // A heap of the drafts whose next guess may pay: the likeliest one first, and of equals the earliest.
  std::array<uint32_t, kMaxRows> heap{};
  auto heap_end = heap.begin();
  const auto order_of = [&](uint32_t i) { return std::pair(drafts[i].chances[taken[i]], ~i); };
  const auto offer = [&](uint32_t i) {
    if (taken[i] == drafts[i].count || !(drafts[i].chances[taken[i]] > kLeastChance)) return;
    *heap_end++ = i;
    std::ranges::push_heap(heap.begin(), heap_end, {}, order_of);
  };
  for (uint32_t i = 0; i < std::min<size_t>(drafts.size(), kMaxRows); ++i) offer(i);
  while (picked < max_rows && heap_end != heap.begin()) {
    std::ranges::pop_heap(heap.begin(), heap_end, {}, order_of);
    const uint32_t whose = *--heap_end;
    const double chance = drafts[whose].chances[taken[whose]];
    if (taken[whose]++ == 0) ++with_guess;
    offer(whose);
    order[picked++] = whose;
    tokens += chance;
    const double time = cost.PredictGuessing(stream_count, stream_count + picked);
    if (cost.decode_measured() && time > max_us) break;
    if (with_guess < stream_count && time > kBystanderStretch * alone) continue;
    if (tokens / time <= best_rate) continue;
    best_rate = tokens / time;
    best = picked;
  }
  for (Draft& draft : drafts) draft.count = 0;
  for (uint32_t i = 0; i < best; ++i) ++drafts[order[i]].count;
  return best;
}

uint32_t GrantAllDrafts(std::span<Draft> drafts, uint32_t max_rows) {
  uint32_t granted = 0;
  for (Draft& draft : drafts) {
    draft.count = std::min({draft.count, kForcedDraftTokens, max_rows - granted});
    granted += draft.count;
  }
  return granted;
}

}  // namespace kvasir
