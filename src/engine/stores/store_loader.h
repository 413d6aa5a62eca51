// StoreLoader: decides what is loaded from the stores for the prompts in the queue.
//
// Before a queued choice starts, the stores are asked what they have of its prompt beyond the cached
// part. If loading that is expected to be faster than computing it, the choice waits for it. Loaded
// blocks become ordinary cached blocks. A second sequence, opened with KvCache::Hold, protects them
// from eviction until the waiting choice starts.
//
// A hole is a stretch of blocks that no store has. If loading what follows it pays, the choice runs
// only to the end of the hole (Result::pause_at), and then asks again.
//
// StoreAsker asks, StoreAnswers finds the best stretch and the holes, StorePrices predicts the times,
// and PrefixLoad loads. If a load fails, the next best stretch or state is tried. TailLoad adds the
// partial block that follows the full ones.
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
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/blocks_in_flight.h"
#include "engine/scheduler/step_cost.h"
#include "engine/stores/prefix_load.h"
#include "engine/stores/store_asker.h"
#include "engine/stores/store_commands.h"
#include "engine/stores/store_prices.h"
#include "engine/stores/tail_load.h"
#include "kv/kv_cache.h"
#include "request/store_skips.h"

namespace kvasir {

class StoreLoader {
 public:
  // Prompts that are loaded at the same time. The KvCache needs room for as many extra sequences.
  // While loads wait for a slow node, further prompts load in the sequences of their own places.
  static constexpr uint32_t kMaxLoading = 4;

  struct Result {
    StoredTokens tokens;    // What was loaded.
    StoreSkips skips{};     // Why no more was.
    uint32_t pause_at = 0;  // The block at which a hole ends; 0: there is none.
    uint32_t fork_at = 0;   // The block at which the prompt leaves the stored KV; 0: none.
  };

  // The loads and lookups that a step would delay, since replies are taken only between steps.
  struct Outlook {
    bool expects_reply = false;  // A reply is expected so soon that waiting for it pays.
    bool loads = false;          // A store is sending KV, at whatever speed.
  };

  // All references must outlive it. Its commands are appended to `commands`. Asking and loading
  // may each take `extra_wait_us` longer than computing would.
  StoreLoader(const StoreSetup& setup, TimeUs extra_wait_us, KvCache& kv, const StepCost& cost,
              BlocksInFlight& in_flight, StoreCommands& commands);

  // Takes the stores' replies, adds the blocks that arrived to the cache, and gives up
  // loads that are late. It adds only so many at once that a step is not held up.
  void Advance(StoreNews& news, bool requests_run, TimeUs now);

  // Asks the stores for the KV of a queued choice, unless the cache lacks so little of it that
  // asking is not worth the wait. Call End before the choice's tokens change.
  void Begin(Choice& choice, TimeUs now);
  bool Began(const Choice& choice) const { return Find(choice) != nullptr; }
  // Starts the choice's next load if the stores' answers allow that. Returns whether the choice
  // should go on waiting. If so, call it again in the next plan.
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

  // Without `with_flex`, the loads of flex requests are left out.
  Outlook OutlookAt(TimeUs now, bool with_flex) const;
  bool has_stores() const { return prices_.store_count() > 0; }
  bool busy() const;                                   // It expects replies.
  void ListHeld(std::vector<SequenceId>* held) const;  // The sequences opened with Hold.
  const StoreSpeed& speed(size_t store) const { return prices_.speed(store); }

 private:
  // The search for one choice's KV, and its loading. It is choosing a store, loading, or done.
  struct Restore {
    Choice& choice;
    StoreQuestion question;
    TimeUs choosing_since = kNever;  // kNever unless it is choosing a store.
    TimeUs heard_at = 0;             // The time of its last lookup or progress.
    double stake_us = 0;             // The time to compute what it may load.
    std::unique_ptr<PrefixLoad> load = nullptr;
    std::unique_ptr<TailLoad> tail = nullptr;
    size_t source = 0;                              // The store of the latest load.
    uint32_t tries = 0;                             // Attempts to load.
    std::optional<SequenceId> held = std::nullopt;  // Protects the loaded blocks from eviction.
    bool lacked_memory = false;
    StoreSkips tail_skips = {};
    StoredTokens tokens = {};  // These three as in Result.
    uint32_t pause_at = 0;
    uint32_t fork_at = 0;

    bool waits() const { return choosing_since != kNever || load != nullptr || tail != nullptr; }
  };

  Restore* Find(const Choice& choice) const;
  uint32_t CountCached(const KvPrompt& prompt) const;
  uint32_t StoresForLoneTail(uint32_t block, TimeUs now) const;
  void AskForTail(Restore& restore, uint32_t block, uint32_t stores, TimeUs blocks_due_at);
  void InsertTail(Restore& restore, TimeUs now);
  void Choose(Restore& restore, TimeUs now);
  void ChooseComputing(Restore& restore, uint32_t cached);
  std::optional<SequenceId> Hold(Restore& restore, uint32_t end);
  void TakeReplies(size_t store, StoreReplies& replies, TimeUs now);
  void EndLoad(Restore& restore, StoreSkip why, TimeUs now);
  std::unique_ptr<PrefixLoad> StopLoading(Restore& restore, TimeUs now);
  Result Release(Restore& restore, TimeUs now);

  KvCache& kv_;
  BlocksInFlight& in_flight_;
  StoreCommands& commands_;
  const uint32_t block_tokens_;
  const uint32_t max_load_blocks_;
  const uint32_t tail_stores_;
  const uint64_t step_bytes_;  // Those of StoreSetup::step_blocks.
  StorePrices prices_;
  StoreAsker asker_;
  std::vector<std::unique_ptr<Restore>> restores_;  // In the order of Begin.
  uint64_t next_ticket_ = 1;
  uint32_t loading_ = 0;
  bool requests_run_ = false;        // As of the last Advance.
  bool awaits_slow_member_ = false;  // Likewise.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_LOADER_H_
