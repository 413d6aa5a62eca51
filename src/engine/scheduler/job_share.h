// The tenth of the engine that a job's rows, which are flex requests, keep beside chats.
//
// JobTurn gets a row a place and memory, against the chats of its own client. JobTime gets running
// rows a part of the steps, against the chats of all keys.
//
// Thread: engine thread. Nothing allocates after construction.
#ifndef KVASIR_ENGINE_SCHEDULER_JOB_SHARE_H_
#define KVASIR_ENGINE_SCHEDULER_JOB_SHARE_H_

#include <cstdint>
#include <span>
#include <vector>

#include "engine/scheduler/active_request.h"

namespace kvasir {

// One client's account of computed tokens. While its job is behind its share, one of the job's rows
// has the turn: the oldest with a place, or else the oldest.
class JobTurn {
 public:
  // Sets has_jobs_turn in all these choices.
  static void Assign(std::span<Choice* const> running, std::span<Choice* const> queued);
  void NoteComputed(const Choice& choice, uint32_t tokens);

 private:
  void Consider(const Choice& choice);
  void Settle();

  int64_t credit_ = 0;  // In tokens of chats.
  bool lasts_ = false;
  const Choice* first_row_ = nullptr;  // Valid within Assign.
  bool has_waiting_chat_ = false;
};

// The engine's account of predicted time. Rows are *deferred* while a more urgent chat runs.
class JobTime {
 public:
  explicit JobTime(uint32_t max_batch) { deferred_.reserve(max_batch); }

  // Sets is_deferred in all these choices.
  void Defer(std::span<Choice* const> running);
  // In the order in which they get time: keys in rotation, and then by precedence.
  std::span<Choice* const> deferred() const { return deferred_; }
  double credit_us() const { return credit_us_; }
  // These two book parts of the planned step.
  void NoteChats(double us);
  void NoteJob(double us);
  void Reset() { credit_us_ = 0; }

 private:
  std::vector<Choice*> deferred_;
  double credit_us_ = 0;
  uint64_t step_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_JOB_SHARE_H_
