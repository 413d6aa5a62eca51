// StoreLoader: decides what is loaded from the stores for the prompts in the queue.
//
// Before a queued choice starts, the stores are asked what they have of its prompt beyond the cached
// part. If loading that is expected to be faster than computing it, the choice waits for it. Loaded
// blocks become ordinary cached blocks. A second sequence, opened with KvCache::Hold, protects them
// from eviction until the waiting choice starts.
//
// A hole is a stretch of blocks that no store has. If loading what follows it pays, the choice runs
// only to the end of the hole (Result::pause_at), and returns to the queue to ask again.
//
// With recurrent layers, a prefix must end at a state. The deepest one is loaded first
// (engine/stores/state_load.h), and then the KV before it. If it is not complete, the one before it is tried.
//
// It does no I/O: it adds commands to the plan, and gets the replies and the time as arguments.
// Invariant: a reply that comes too late is dropped, so it never lands in another request's block.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_LOADER_H_
#define KVASIR_ENGINE_STORES_STORE_LOADER_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/blocks_in_flight.h"
#include "engine/scheduler/step_cost.h"
#include "engine/stores/state_load.h"
#include "engine/stores/store_commands.h"
#include "engine/stores/store_skips.h"
#include "kv/kv_cache.h"

namespace kvasir {

// How fast a store is, as measured.
struct StoreSpeed {
  double latency_us = 500;     // Until it answers a question.
  double us_per_byte = 0.001;  // While it loads.
};

// The end of the longest prefix of at most `most` blocks that a store can complete, given `cached`
// blocks in the cache. `held` is the store's answer, as StoreReplies::Found::groups. With states,
// `cached` ends at a checkpoint, and the cache may have the KV of more: `kv_blocks`.
uint32_t StoredPrefixEnd(const KvLayout& layout, std::span<const uint8_t> held, uint32_t cached,
                         uint32_t most, uint32_t kv_blocks = 0);

class StoreLoader {
 public:
  // Prompts that are loaded at the same time. The KvCache needs room for as many extra sequences.
  static constexpr uint32_t kMaxLoading = 4;

  struct Result {
    StoredTokens tokens;    // What was loaded.
    StoreSkips skips{};     // Why no more was.
    uint32_t pause_at = 0;  // The block at which a hole ends; 0: there is none.
  };

  // All references must outlive it. Its commands are appended to `commands`. Asking and loading
  // may each take `extra_wait_us` longer than computing would.
  StoreLoader(const StoreSetup& setup, TimeUs extra_wait_us, KvCache& kv, const StepCost& cost,
              BlocksInFlight& in_flight, StoreCommands& commands);

  // Takes the stores' replies ([store]), adds the blocks that arrived to the cache, and gives up
  // loads that are late. While requests run it adds only so many that a step is not held up.
  void Advance(std::span<StoreReplies> replies, bool requests_run, TimeUs now);

  // Asks the stores for the KV of a queued choice, unless the cache lacks so little of it that
  // asking is not worth the wait. Call End before the choice's tokens change.
  void Begin(Choice& choice, TimeUs now);
  bool Began(const Choice& choice) const { return Find(choice) != nullptr; }
  // Whether the choice should go on waiting. If so, ask again in the next plan.
  bool Waits(const Choice& choice, TimeUs now);
  // The choice has started, or never will.
  Result End(const Choice& choice, TimeUs now);
  // Whether its load ended for lack of KV memory. REQUIRES: Began.
  bool LackedMemory(const Choice& choice) const { return Find(choice)->lacked_memory; }
  // Ends the load of one waiting choice, and lets the cache evict what is kept for it. False if
  // nothing is kept.
  bool GiveUpMemory(TimeUs now);
  // Ends the searches and loads under a root as misses, and lets the cache evict what they loaded.
  void DropRoot(const BlockHash& root, TimeUs now);

  // The choices between Begin and End, without those that wait for another choice's block.
  size_t CountNotAwaiting() const;
  bool has_stores() const { return !stores_.empty(); }
  bool busy() const;                // It expects replies.
  uint32_t held_sequences() const;  // Opened with Hold.
  const StoreSpeed& speed(size_t store) const { return stores_[store].speed; }

 private:
  struct Store {
    BlockStore::Kind kind{};
    StoreSpeed speed;
    TimeUs silent_until = 0;  // It did not answer in time, and is not asked before this time,
                              // unless it answers something.
    GrowingPause pause{1'000'000, 60'000'000};
    uint64_t late_ticket = 0;  // The question that it did not answer in time,
    TimeUs late_since = 0;     // and when that was asked.
  };
  enum class State : uint8_t { kAsking, kLoading, kDone };
  // The search for one choice's KV, and its loading.
  struct Restore {
    Choice* choice = nullptr;
    State state = State::kDone;
    // The loads have the ticket of the question, so that a store knows which of its parts answered.
    uint64_t ticket = 0;
    TimeUs asked_at = 0;
    TimeUs began = 0;          // When loading began, or the wait for it.
    TimeUs arrived_at = 0;     // When the latest load ended.
    TimeUs deadline = 0;       // For asking, then for loading.
    uint32_t most = 0;         // The blocks that may be loaded.
    uint32_t first_block = 0;  // Where the present load began.
    uint32_t tries = 0;        // Attempts to load.
    bool lacked_memory = false;
    std::vector<std::optional<std::vector<uint8_t>>> answers;  // [store] as StoreReplies::Found.
    size_t source = 0;                                         // The store that loads.
    uint32_t next_block = 0;  // The blocks [next_block, end) are still wanted.
    uint32_t end = 0;
    uint64_t bytes = 0;  // Loaded so far.
    std::vector<StoreLoad> arrived;
    std::optional<SequenceId> held;
    // With states: the cache's hit and its KV when the store was chosen, and the state's load.
    uint32_t hit_blocks = 0;
    uint32_t kv_blocks = 0;
    std::unique_ptr<StateLoad> state_load;
    Result result;
  };
  // What a store could load of a prompt.
  struct Candidate {
    size_t source = 0;
    uint32_t end = 0;
    double compute_us = 0;  // With the extra wait.
    double gain_us = 0;
  };

  Restore* Find(const Choice& choice) const;
  double ComputeUs(uint32_t begin, uint32_t end) const;
  uint64_t BytesOf(uint32_t begin, uint32_t end) const;
  void Skip(Restore& restore, size_t store, StoreSkip why) const;
  bool HasAnswers(Restore& restore, uint32_t cached, TimeUs now);
  Candidate CandidateOf(const Restore& restore, size_t store, uint32_t cached) const;
  Candidate BestCandidate(const Restore& restore, uint32_t cached) const;
  uint32_t EndOfHole(const Restore& restore, uint32_t cached) const;
  void StopAsking(Restore& restore, uint32_t cached);
  void TakeAnswer(size_t store, StoreReplies::Found& found, TimeUs now);
  void EndLoad(Restore& restore, StoreSkip why, TimeUs now);
  void TryToLoad(Restore& restore, TimeUs now);
  bool Hold(Restore& restore, const Candidate& best);
  void RequestState(Restore& restore);
  void InsertState(Restore& restore, uint64_t* byte_budget, TimeUs now);
  void RequestRuns(const Restore& restore);
  void TakeReplies(size_t store, StoreReplies& replies, TimeUs now);
  void InsertArrived(Restore& restore, uint64_t* byte_budget, TimeUs now);
  bool InsertBlock(Restore& restore, StoreLoad& load, uint32_t* next);
  void StopLoading(Restore& restore, TimeUs now);
  void Release(Restore& restore, TimeUs now);

  KvCache& kv_;
  const StepCost& cost_;
  BlocksInFlight& in_flight_;
  StoreCommands& commands_;
  const double extra_wait_us_;
  const uint32_t block_tokens_;
  const uint32_t max_load_blocks_;
  std::vector<Store> stores_;
  std::vector<std::unique_ptr<Restore>> restores_;  // In the order of Begin.
  uint64_t next_ticket_ = 1;
  uint32_t loading_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_LOADER_H_
