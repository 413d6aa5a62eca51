// PrefixLoad: one attempt to bring blocks of a prompt from one store into the cache.
//
// The blocks are asked for run by run, and are appended to a held sequence in the prompt's order.
// With recurrent layers, the state at their end is loaded first (engine/stores/state_load.h), because
// the KV before it is of no use without it.
//
// It does no I/O: it adds commands to the plan, and gets the replies and the time as arguments.
// Invariant: a reply to an earlier attempt is dropped, so it never lands in the wrong block.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_STORES_PREFIX_LOAD_H_
#define KVASIR_ENGINE_STORES_PREFIX_LOAD_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/blocks_in_flight.h"
#include "engine/stores/state_load.h"
#include "engine/stores/store_commands.h"
#include "engine/stores/store_prices.h"
#include "kv/kv_cache.h"
#include "request/store_skips.h"

namespace kvasir {

class PrefixLoad {
 public:
  struct Options {
    size_t store = 0;
    // The ticket of the lookup that found these blocks. By it, a sharded store knows which of its
    // nodes have answered.
    uint64_t ticket = 0;
    uint64_t state_ticket = 0;  // As StateLoad::Options::ticket.
    SequenceId held{};          // From KvCache::Hold. The load begins at its end.
    uint32_t cached = 0;        // The blocks that would be reused without this load.
    uint32_t end = 0;
    uint32_t max_load_blocks = 1;  // As in StoreSetup.
    TimeUs began = 0;
    TimeUs deadline = kNever;
    bool is_extra = false;  // It runs beside loads that are stuck, so its time predicts nothing.
  };
  // Starts at once. The references must outlive it.
  PrefixLoad(Choice& choice, const Options& options, KvCache& kv, BlocksInFlight& in_flight,
             StoreCommands& commands);

  // Takes the replies of its store that are meant for it.
  void Take(StoreReplies& replies, TimeUs now);
  // Inserts what has arrived, until `byte_budget` is used up. Returns nullopt while the load goes
  // on, kNone when it is whole, and otherwise the reason for its end.
  std::optional<StoreSkip> Insert(uint64_t* byte_budget, TimeUs now);
  // Withdraws the blocks that have not come, and tells `prices` how fast the others came. Call it
  // once, when the load has ended or is not wanted any more.
  void Stop(StorePrices& prices, TimeUs now);

  uint32_t next_block() const { return next_block_; }  // The first that was not inserted.
  uint32_t end() const { return options_.end; }
  bool is_extra() const { return options_.is_extra; }
  // The time of its start, its last reply or its last insertion, whichever is latest.
  TimeUs heard_at() const { return heard_at_; }
  uint64_t loaded_tokens() const { return loaded_tokens_; }
  bool lacks_state() const { return state_ != nullptr && !state_->complete(); }
  bool state_is_missing() const { return state_ != nullptr && state_->missing(); }
  // Whether the inserted blocks came faster than they would have been computed.
  bool KeptUp(const StorePrices& prices) const;

 private:
  void RequestRuns();
  void TimeReplies(const StoreReplies& replies, TimeUs now);
  std::optional<StoreSkip> InsertState(uint64_t* byte_budget, TimeUs now);
  std::optional<StoreSkip> InsertRuns(uint64_t* byte_budget);
  bool InsertBlock(StoreLoad& load, uint32_t* next);

  Choice& choice_;
  const Options options_;
  KvCache& kv_;
  BlocksInFlight& in_flight_;
  StoreCommands& commands_;
  const uint32_t first_block_;
  uint32_t next_block_;
  TimeUs heard_at_;
  // The time that the store has taken, without that in which its replies waited for the engine.
  TimeUs store_us_ = 0;
  uint64_t bytes_ = 0;
  uint64_t loaded_tokens_ = 0;
  std::vector<StoreLoad> arrived_;
  std::unique_ptr<StateLoad> state_;  // nullptr without recurrent layers.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_PREFIX_LOAD_H_
