#include "engine/draft/draft_model.h"

#include <algorithm>

#include "base/check.h"
#include "engine/draft/head_source.h"
#include "engine/draft/window_source.h"

namespace kvasir {
namespace {

// A guess from repeated text costs nothing. From this chance on, the draft is not asked.
constexpr float kSureRepetition = 0.8f;
// A stream leaves the rounds when its next guess would have less than this chance.
constexpr double kLeastDraftChance = 0.1;

std::unique_ptr<DraftSource> SourceOf(const DraftParts& parts, const DraftModel::Target& target) {
  if (parts.head != nullptr)
    return std::make_unique<HeadSource>(*parts.head, target.kv, target.values);
  return std::make_unique<WindowSource>(*parts.runner, *parts.windows, target.tokenizer,
                                        *parts.tokenizer);
}

}  // namespace

DraftModel::DraftModel(const DraftParts& parts, const Target& target,
                       const SchedulerOptions& options, const Clock& clock)
    : target_(target),
      clock_(clock),
      always_(options.speculate == Speculation::kNgram),
      max_rows_(std::min(options.max_batch_tokens, options.max_logits_rows)),
      source_(SourceOf(parts, target)),
      policy_(target.cost, max_rows_, target.size, parts.cost) {
  KV_CHECK(options.speculate != Speculation::kOff);
  guessing_.reserve(options.max_batch);
  outlooks_.reserve(options.max_batch);
}

// The life of a stream.

void DraftModel::Notice(std::span<Choice* const> running) {
  for (Choice* choice : running) {
    if (Index(choice->kv) >= streams_.size()) streams_.resize(Index(choice->kv) + size_t{1});
    Stream& stream = streams_[Index(choice->kv)];
    if (stream.request != choice->request->want.id || stream.index != choice->index) End(stream);
    if (stream.choice == nullptr) Begin(stream, *choice);
    source_->Follow(*choice);
  }
}

void DraftModel::Follow(std::span<Choice* const> running) {
  ++turn_;
  Notice(running);
  for (Choice* choice : running) {
    Stream& stream = streams_[Index(choice->kv)];
    stream.turn = turn_;
    stream.generated = static_cast<uint32_t>(choice->sequence->generated().size());
    Judge(stream);
  }
  for (Stream& stream : streams_) {
    if (stream.turn != turn_) End(stream);
  }
}

void DraftModel::Begin(Stream& stream, Choice& choice) {
  stream = {};
  stream.choice = &choice;
  stream.id = choice.kv;
  stream.request = choice.request->want.id;
  stream.index = choice.index;
  stream.sampled = !choice.sequence->greedy();
  stream.acceptance = {policy_.acceptance(stream.sampled), /*prior_weight=*/12, /*window=*/32};
  source_->Begin(choice, clock_.Now());
}

// The stream's choice may have been destroyed.
void DraftModel::End(Stream& stream) {
  if (stream.choice == nullptr) return;
  stream.choice = nullptr;
  if (stream.generated > 0) policy_.ObserveAnswer(stream.generated);
  source_->End(stream.id, clock_.Now());
}

// Compares the last guesses with the tokens that have come, whether or not they were verified.
void DraftModel::Judge(Stream& stream) {
  if (stream.guesses.round_count == 0) return;
  const std::span<const TokenId> came = stream.sequence().known().subspan(stream.guessed_after);
  if (came.empty()) return;
  // Rounds that gave none of the model's tokens were as useless as a wrong guess.
  if (stream.guesses.count == 0) stream.acceptance.Observe(0);
  size_t right = 0;
  for (; right < std::min<size_t>(came.size(), stream.guesses.count); ++right) {
    const bool is_right = came[right] == stream.guesses.tokens[right];
    policy_.ObserveGuess(stream.sampled, stream.guesses.confidences[right], is_right);
    stream.acceptance.Observe(is_right ? 1 : 0);
    if (!is_right) break;
  }
  counters_.right_guesses += right;
  stream.guesses = {};
  stream.chance = 1;
}

// Guessing.

void DraftModel::Guess(std::span<Choice* const> running) {
  uint32_t stream_count = 0;
  bool has_prompts = false;
  for (const Choice* choice : running) {
    if (choice->is_deferred) continue;
    const bool is_stream = choice->remaining(target_.kv) == 1;
    stream_count += is_stream ? 1 : 0;
    has_prompts |= !is_stream;
  }
  if (stream_count == 0) return;
  policy_.ObserveStep(has_prompts);
  // A step with prompts verifies no guesses, nor does one that measures the time without them.
  const bool timed = target_.cost.decode_measured() && target_.cost.KnowsDecode(stream_count);
  if (has_prompts || stream_count >= max_rows_ || !(timed || always_)) return;
  ChooseStreams(running);
  if (guessing_.empty()) return;
  double rate = Rate(stream_count);
  const bool has_read = rate > 0 && Read(stream_count, rate);
  if (rate > 0) rate = Rate(stream_count);  // Without the streams that are still unread.
  if (rate == 0 && !has_read) {
    ++counters_.rests;
    policy_.ObserveRest();
    // A stream's own guesses have not been judged for a while, and its text may have changed.
    for (Stream* stream : guessing_) {
      if (turn_ % 4 == 0) stream->acceptance.Observe(policy_.acceptance(stream->sampled));
    }
  }
  if (rate == 0) return;
  uint32_t rows = stream_count;
  do {
    GuessRound(&rows);
  } while (!guessing_.empty() && rows < max_rows_ &&
           (always_ || policy_.PaysToGuessMore(Outlooks(), stream_count, rows, rate)));
}

// Lists the streams that guesses of the draft could help.
void DraftModel::ChooseStreams(std::span<Choice* const> running) {
  guessing_.clear();
  for (Choice* choice : running) {
    if (choice->is_deferred) continue;
    Stream& stream = streams_[Index(choice->kv)];
    // The first token of an answer never waits for the draft.
    if (stream.generated == 0 || stream.guesses.round_count > 0) continue;
    const std::optional<uint32_t> most = source_->MaxGuesses(*choice);
    stream.max_guesses =
        std::min({MaxGuesses(*choice->sequence, target_.kv, choice->kv), most.value_or(0),
                  always_ ? kForcedDraftTokens : kMaxDraftTokens});
    if (!most.has_value() && !stream.has_lacked_memory) {
      stream.has_lacked_memory = true;
      ++counters_.dropped_answers;
    }
    if (stream.max_guesses == 0) continue;
    Draft repeated;
    const bool repeats =
        ProposeDraft(*choice->sequence, target_.kv, choice->kv, &choice->drafter, &repeated);
    if (!repeats || repeated.chances[0] < kSureRepetition) guessing_.push_back(&stream);
  }
}

std::span<const DraftPolicy::Outlook> DraftModel::Outlooks() {
  outlooks_.clear();
  for (const Stream* stream : guessing_) {
    outlooks_.push_back({stream->acceptance.value(), stream->max_guesses - stream->guesses.count,
                         stream->chance, source_->RoundsPerGuess(*stream->choice)});
  }
  return outlooks_;
}

// As DraftPolicy::Rate. If the draft always guesses, only its sign matters.
double DraftModel::Rate(uint32_t stream_count) {
  return always_ ? static_cast<double>(guessing_.size()) : policy_.Rate(Outlooks(), stream_count);
}

// Reads a piece of the first text that is worth it, and takes the streams that are still unread
// out of guessing_. Returns whether it has read.
bool DraftModel::Read(uint32_t stream_count, double rate) {
  bool has_read = false;
  std::erase_if(guessing_, [&](Stream* stream) {
    const auto [computed, unread_rows] = source_->UnreadOf(*stream->choice);
    if (unread_rows == 0) return false;
    const DraftPolicy::Unread text{computed, unread_rows, stream->generated,
                                   stream->sequence().room()};
    if (has_read || !(always_ || policy_.PaysToRead(text, stream_count, rate))) return true;
    const TimeUs start = clock_.Now();
    const uint32_t rows = source_->Read(
        *stream->choice, always_ ? text.rows : policy_.RowsToRead(text, stream_count));
    counters_.computed_tokens += rows;
    policy_.ObserveReading(rows, computed, clock_.Now() - start);
    has_read = true;
    return rows < text.rows;
  });
  return has_read;
}

// One step of the draft for the streams of guessing_. Adds their new guesses to `rows`, and takes out
// the streams that need no further guess.
void DraftModel::GuessRound(uint32_t* rows) {
  const TimeUs start = clock_.Now();
  for (const Stream* stream : guessing_) source_->Add(*stream->choice, stream->guesses);
  counters_.computed_tokens += source_->Run();
  const auto count = static_cast<uint32_t>(guessing_.size());
  for (uint32_t index = 0; index < count; ++index) {
    Stream& stream = *guessing_[index];
    const uint32_t before = stream.guesses.count;
    source_->Guess(*stream.choice, index, &stream.guesses);
    OfferGuesses(stream);
    *rows = *rows - before + stream.guesses.count;
    counters_.guesses = counters_.guesses - before + stream.guesses.count;
  }
  std::erase_if(guessing_, [](const Stream* stream) { return stream->guesses.is_final; });
  counters_.incomplete_guesses = source_->incomplete_guesses();
  policy_.ObserveRound(count, clock_.Now() - start);
}

// Gives the guesses of a round their chances, and decides whether they are final.
void DraftModel::OfferGuesses(Stream& stream) {
  const Sequence& sequence = stream.sequence();
  Guesses& guesses = stream.guesses;
  guesses.count = std::min(guesses.count, stream.max_guesses);
  Draft offered = {.tokens = guesses.tokens, .count = guesses.count};
  double chance = 1;
  for (uint32_t i = 0; i < guesses.count; ++i) {
    chance *= policy_.ChanceOf(stream.sampled, guesses.confidences[i]);
    offered.chances[i] = static_cast<float>(chance);
  }
  stream.choice->drafter->OfferModelled(offered);
  ++guesses.round_count;
  stream.guessed_after = static_cast<uint32_t>(sequence.known().size());
  stream.chance = chance * guesses.open_confidence;
  const bool is_unlikely =
      !always_ && stream.chance * stream.acceptance.value() < kLeastDraftChance;
  // A small model ignores the grammar, and a head gets a forbidden token if it allows none.
  const bool is_forbidden = sequence.CountAllowed(guesses.all()) < guesses.count;
  guesses.is_final |= guesses.count == stream.max_guesses || is_unlikely || is_forbidden;
}

}  // namespace kvasir
