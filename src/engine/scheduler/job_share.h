// A job is a set of flex requests, which are called its rows. It gives way to other requests
// (chats), but keeps a tenth of the engine, so that endless chats cannot starve it.
//
// JobTurn secures a place and memory for one row, against the chats of its own client. JobTime
// secures a part of the steps for the running rows, against the chats of all keys.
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

  int64_t credit_ = 0;  // The chats' tokens for which the job has not had its share yet.
  bool lasts_ = false;  // The job has its turn.
  const Choice* first_row_ = nullptr;  // The row that gets the turn. Valid within Assign.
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
  // These two take predicted times of the planned step. The chats' time earns the job credit, and
  // its own time spends it.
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
