// EngineSnapshot: all that an engine tells other threads about its state. Values.
#ifndef KVASIR_REQUEST_SNAPSHOT_H_
#define KVASIR_REQUEST_SNAPSHOT_H_

#include <array>
#include <cstddef>
#include <cstdint>

#include "base/clock.h"
#include "base/mutex.h"
#include "kv/kv_counters.h"
#include "request/scheduler_counters.h"

namespace kvasir {

// How fast a store is, as measured.
struct StoreSpeed {
  double latency_us = 500;     // Until it answers a question.
  double us_per_byte = 0.001;  // While it loads.
};

// Tokens count as in ImageTokens.
struct ImageCounters {
  uint64_t encoded_tokens = 0;
  uint64_t loaded_tokens = 0;
  uint64_t cached_bytes = 0;  // Rows in memory now.
  TimeUs encoder_us = 0;
};

// The totals of a draft model.
struct DraftCounters {
  uint64_t computed_tokens = 0;  // Rows of the draft: prompts, answers and guesses.
  uint64_t guesses = 0;
  uint64_t right_guesses = 0;
  uint64_t rests = 0;               // Steps of streams alone in which guessing would not have paid.
  uint64_t dropped_answers = 0;     // Answers that have found no free window.
  uint64_t incomplete_guesses = 0;  // A head lacked its KV of some cached tokens.
};

// Where the time of all steps went.
struct StepTimes {
  TimeUs draft_us = 0;
  TimeUs model_us = 0;
  TimeUs grammar_us = 0;   // The first phase of StepSampler: one worker for each grammar.
  TimeUs sampling_us = 0;  // Its second phase.
  TimeUs serial_us = 0;    // The engine thread alone: commands, planning, committing, delivering.
};

// A consistent picture for metrics and pages, renewed after every step. Trivially copyable, as
// Published needs it.
struct EngineSnapshot {
  SchedulerCounters scheduler;
  double utilization = 0;  // That of `scheduler`, at the time at which the snapshot was read.
  KvCounters kv;
  KvUsage kv_usage;
  struct Group {
    uint32_t blocks = 0;
    uint32_t free_blocks = 0;
    uint32_t evictable_blocks = 0;
  };
  std::array<Group, kMaxKvGroups> groups{};
  uint32_t group_count = 0;
  // For a model with recurrent layers; otherwise zeros.
  struct States {
    Group slots;
    uint64_t bytes = 0;     // The size of one slot.
    uint32_t distance = 0;  // As KvLayout::checkpoint_distance.
    uint64_t evictions = 0;
    CheckpointCounters checkpoints;
    uint64_t saved_bytes = 0;  // As StoreSaver::saved_state_bytes.
  };
  States states;
  uint32_t workers = 1;  // Threads that compute the next step.
  uint32_t max_workers = 1;
  uint64_t last_step_rows = 0;
  TimeUs last_step_us = 0;
  StepTimes times;
  DraftCounters draft;
  KvUsage draft_kv_usage;  // Zeros without a draft model.
  double macs_per_us = 0;  // From StepCost, like depth_cost.
  double depth_cost = 0;
  static constexpr size_t kMaxStores = 4;             // Others are not measured.
  std::array<StoreSpeed, kMaxStores> store_speeds{};  // By Engine::stores().
  uint64_t unsaved_blocks = 0;                        // Lost before a store got them.
  uint64_t unsaved_values = 0;
  ImageCounters images;
  LockWaits lock_waits;  // How long the engine thread waited for locks.
};

}  // namespace kvasir

#endif  // KVASIR_REQUEST_SNAPSHOT_H_
