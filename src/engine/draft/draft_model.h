// DraftModel: guesses the next tokens of running answers with a small model, or with a draft head.
//
// The engine calls Guess before it plans a step. The guesses go to each answer's Drafter, so the
// planner verifies them like guesses from repeated text (speculation.h), and no answer can change.
//
// DraftPolicy decides whether and how far the draft guesses, and a DraftSource runs it. The model's
// blocks and their names do not depend on it.
//
// Thread: engine thread. A steady step allocates nothing, except to tokenize for windows.
// Source: Leviathan et al. 2023, arXiv:2211.17192, here without its rejection sampling.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_MODEL_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_MODEL_H_

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/clock.h"
#include "engine/draft/draft_policy.h"
#include "engine/draft/draft_source.h"
#include "engine/draft/speculation.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/scheduler/step_cost.h"
#include "kv/kv_cache.h"
#include "model/runner.h"
#include "request/snapshot.h"

namespace kvasir {

class DraftHead;
class StoredValues;
struct WindowSizes;

// The parts of a loaded draft: a head, or else a small model. They must outlive the engine.
struct DraftParts {
  StepCost::Options cost;
  DraftHead* head = nullptr;      // It must also be the engine's runner.
  ModelRunner* runner = nullptr;  // The small model's, made for `windows`.
  const WindowSizes* windows = nullptr;
  const Tokenizer* tokenizer = nullptr;
};

class DraftModel {
 public:
  // The model for which the draft guesses. The references must outlive the draft.
  struct Target {
    const KvCache& kv;
    const StepCost& cost;
    StepCost::Options size;
    const Tokenizer& tokenizer;
    StoredValues& values;
  };
  // REQUIRES: options.speculate is not kOff. With kNgram the draft guesses whatever it costs.
  DraftModel(const DraftParts& parts, const Target& target, const SchedulerOptions& options,
             const Clock& clock);

  // Learns from the tokens that have come, and releases the KV of answers that no longer run.
  // Call it before each step.
  void Follow(std::span<Choice* const> running);
  // Takes note of the answers that the planned step starts. They may end before the next Follow.
  void Notice(std::span<Choice* const> running);
  // Reads and guesses for the next step, if that pays. REQUIRES: Follow has just got `running`.
  void Guess(std::span<Choice* const> running);
  void Clear(const BlockHash& root) { source_->Clear(root); }

  const DraftCounters& counters() const { return counters_; }
  KvUsage kv_usage() const { return source_->usage(); }

 private:
  struct Stream {
    Choice* choice = nullptr;  // Null: the entry is free. Only Notice renews it.
    SequenceId id{};
    RequestId request{};
    uint32_t index = 0;
    uint64_t turn = 0;  // The last call of Follow in which it ran.
    bool sampled = false;
    bool has_lacked_memory = false;
    uint32_t generated = 0;
    FadingMean acceptance{0, 0, 1};
    // The last guesses, until they are judged. They follow `guessed_after` known tokens.
    Guesses guesses;
    uint32_t guessed_after = 0;
    double chance = 1;         // That all of them are right.
    uint32_t max_guesses = 0;  // In this step.

    const Sequence& sequence() const { return *choice->sequence; }
  };

  void Begin(Stream& stream, Choice& choice);
  void End(Stream& stream);
  void Judge(Stream& stream);
  void ChooseStreams(std::span<Choice* const> running);
  std::span<const DraftPolicy::Outlook> Outlooks();
  double Rate(uint32_t stream_count);
  bool Read(uint32_t stream_count, double rate);
  void GuessRound(uint32_t* rows);
  void OfferGuesses(Stream& stream);

  const Target target_;
  const Clock& clock_;
  const bool always_;
  const uint32_t max_rows_;  // In a step of the model.
  const std::unique_ptr<DraftSource> source_;
  DraftPolicy policy_;
  std::vector<Stream> streams_;    // By the id of the sequence in the model's cache.
  std::vector<Stream*> guessing_;  // Those for which the next round guesses.
  std::vector<DraftPolicy::Outlook> outlooks_;
  uint64_t turn_ = 0;
  DraftCounters counters_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_MODEL_H_
