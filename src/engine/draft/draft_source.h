// DraftSource: what computes a DraftModel's guesses: a small model (window_source.h), or a head of the
// model itself (head_source.h).
//
// A source keeps its own state for each running answer, under the id of its sequence in the model's cache.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_

#include <cstdint>
#include <optional>

#include "base/clock.h"
#include "base/ids.h"
#include "engine/draft/guesses.h"
#include "engine/scheduler/active_request.h"
#include "kv/block_hash.h"
#include "kv/kv_cache.h"

namespace kvasir {

class DraftSource {
 public:
  // Text that the draft must read before it can guess, in its own tokens.
  struct Unread {
    uint32_t computed = 0;  // The tokens before it.
    uint32_t rows = 0;
  };

  virtual ~DraftSource() = default;

  // Called when an answer has begun to run, and then before and after each of its steps is planned.
  virtual void Begin(const Choice& answer, TimeUs now) {}
  virtual void Follow(const Choice& answer) {}
  // Called when it no longer runs. Its Choice may have been destroyed.
  virtual void End(SequenceId answer, TimeUs now) = 0;
  // From now on, the running answers under a request's root save nothing.
  virtual void Clear(const BlockHash& request_root) {}

  // How many tokens the draft can guess now. nullopt: other answers have all of its memory. In each step,
  // the methods up to Guess are called only after this one has returned more than 0.
  virtual std::optional<uint32_t> MaxGuesses(const Choice& answer) = 0;
  // How many Runs it takes on average to guess one of the model's tokens.
  virtual double RoundsPerGuess(const Choice& answer) const { return 1; }
  virtual Unread UnreadOf(const Choice& answer) const { return {}; }
  // Computes the first unread rows, at most `max_rows`. Returns their number.
  virtual uint32_t Read(const Choice& answer, uint32_t max_rows) { return 0; }

  // Lets the next Run compute what follows `guesses`. The tokens must stay valid until then.
  // REQUIRES: nothing is unread, and the answer is not added yet.
  virtual void Add(const Choice& answer, const Guesses& guesses) = 0;
  // Returns the number of rows.
  virtual uint32_t Run() = 0;
  // Continues `guesses` after a Run, to which the answer was added as number `index`. The last guesses
  // may change, and their number may stay the same.
  virtual void Guess(const Choice& answer, uint32_t index, Guesses* guesses) = 0;

  virtual KvUsage usage() const = 0;
  // Guesses so far that were made without a part of their text.
  virtual uint64_t incomplete_guesses() const { return 0; }
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_SOURCE_H_
