// DraftSource: what computes a DraftModel's guesses: a small model with the same vocabulary
// (draft_kv.h), one with its own (window_source.h), or a head of the model itself (head_source.h).
// Thread: engine thread.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "engine/draft/guesses.h"
#include "engine/scheduler/active_request.h"
#include "engine/stores/own_blocks.h"
#include "kv/block_hash.h"
#include "kv/kv_cache.h"

namespace kvasir {

class DraftSource {
 public:
  static constexpr uint32_t kFirstRoundRows = 4;

  // The draft's view of one answer. Below, `known` are the answer's prompt and tokens so far.
  struct Text {
    BlockHash request_root;
    ClearGeneration generation;
    std::vector<BlockHash> names;  // The names of its first full blocks.

    // For a small model.
    std::vector<KvMark> marks;     // The request's member mark, if it has one.
    std::optional<SequenceId> id;  // Set from Open until Close.
    uint32_t guessed_rows = 0;     // Computed after the committed tokens.

    // For a small model in windows.
    static constexpr uint32_t kNoWindow = UINT32_MAX;
    uint32_t window = kNoWindow;
    uint32_t first_token = 0;

    // For a head.
    SequenceId in_model{};
    OwnBlocks own;
    // The numbers of blocks after which later hits may end; empty: the stores get nothing.
    std::vector<uint32_t> saved_ends;
    uint32_t marked_blocks = UINT32_MAX;  // These two are as in Choice.
    uint32_t shared_blocks = UINT32_MAX;
    BlockHash next_name;  // That of the block after `names`, if the planned step fills it.
    std::shared_ptr<const void> loading;  // Each load from the stores has a copy until it ends.
  };

  // In the draft's own tokens.
  struct Unread {
    uint32_t computed = 0;
    uint32_t rows = 0;  // Those after them that need no logits.
  };

  virtual ~DraftSource() = default;

  virtual void AdvanceTo(TimeUs now) = 0;
  // Called when a choice has begun to run, and then before and after each of its steps is planned.
  virtual void Begin(Text& text, const Choice& choice) {}
  virtual void Follow(Text& text, const Choice& choice) {}

  // How many tokens the draft can guess now. nullopt: none for the rest of the answer. In each step,
  // the methods up to Guess are called only after this one has returned more than 0.
  virtual std::optional<uint32_t> MaxGuesses(Text& text, std::span<const TokenId> known) = 0;
  // How many Runs it takes on average to guess one of the model's tokens.
  virtual double RoundsPerGuess(const Text& text) const { return 1; }
  // With fewer unread rows, the Run of the first guess reads them too.
  virtual uint32_t first_round_rows() const { return kFirstRoundRows; }
  virtual Unread UnreadOf(Text& text, std::span<const TokenId> known) = 0;
  // Keeps the computed tokens for the text, until Close.
  virtual void Open(Text& text, std::span<const TokenId> known) {}

  // These two add rows to the next Run, at most once for each text. False if the draft lacks the
  // memory or a token; the caller then closes the text. The tokens must stay valid until Run.
  // AddKnown adds up to `max_rows` unread tokens, with logits if they end `known`.
  [[nodiscard]] virtual bool AddKnown(Text& text, std::span<const TokenId> known,
                                      uint32_t max_rows) = 0;
  // REQUIRES: all known tokens and all guesses but the last were computed.
  [[nodiscard]] virtual bool AddGuess(Text& text, std::span<const TokenId> known,
                                      std::span<const TokenId> guesses) = 0;
  // Computes what was added. Returns the number of rows.
  virtual uint32_t Run() = 0;
  // Continues `guesses` after a Run, to which the text was added with logits as number `index`. The
  // last guesses may change, and their number may stay the same.
  virtual void Guess(Text& text, uint32_t index, const Sequence& sequence, Guesses* guesses) = 0;

  // The first guesses have become known tokens, and are followed by another known token.
  virtual void Accept(Text& text, std::span<const TokenId> right) {}
  virtual void Close(Text& text) = 0;

  // Forgets all texts under a request's root. REQUIRES for DropRoot: none of them is open.
  virtual void DropRoot(const BlockHash& request_root) {}
  // As DropRoot, but keeps the open texts, and looks at all cached blocks.
  virtual void Clear(const BlockHash& request_root) {}
  // Forgets the texts that Clear has kept, as far as they are closed now.
  virtual void EvictCleared(const BlockHash& request_root) {}

  virtual KvUsage usage() const = 0;
  // Guesses so far that were made without a part of their text.
  virtual uint64_t incomplete_guesses() const { return 0; }
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_
