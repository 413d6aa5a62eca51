// StoreClient: brings KV from the stores into the cache, and gives the stores what was computed.
//
// Before a queued sequence starts, the stores are asked what they have of its prompt beyond the
// cached part. If loading that is expected to be faster than computing it, the sequence waits for
// it. Loaded blocks become ordinary cached blocks. A second sequence, opened with KvCache::Hold,
// protects them from eviction until the waiting one starts.
//
// When a sequence ends, its new blocks are listed. They are copied out between later steps, while
// they are still cached, so that nothing waits for a store.
//
// Invariant: only this class, on the engine thread, starts copies of stored bytes into the KV memory,
//            and only between two steps. A reply that comes too late is dropped.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_STORE_CLIENT_H_
#define KVASIR_ENGINE_STORE_CLIENT_H_

#include <array>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "engine/request.h"
#include "engine/step_cost.h"
#include "kv/kv_cache.h"
#include "model/runner.h"
#include "store/block_store.h"

namespace kvasir {

// How fast a store is, as measured.
struct StoreSpeed {
  double latency_us = 500;     // Until it answers a question.
  double us_per_byte = 0.001;  // While it loads.
};

// One prompt that waits for its stored KV.
enum class RestoreId : uint64_t {};

// Asks the stores how much of a prompt they have. The search ends when its owner drops it.
struct StoreSearch {
  uint64_t ticket = 0;
  uint32_t blocks = 0;  // How many the prompt has.
  TimeUs deadline = 0;
  std::vector<std::optional<std::vector<uint8_t>>> answers;  // [store] as StoreReplies::Found.
};

class StoreClient {
 public:
  // Prompts that are loaded at the same time. The KvCache needs room for as many extra sequences.
  static constexpr uint32_t kMaxLoading = 4;

  // All must outlive it. The first of equally fast stores is preferred.
  StoreClient(std::vector<BlockStore*> stores, std::shared_ptr<BlockBuffers> buffers, KvCache& kv,
              ModelRunner& runner, const Clock& clock);
  ~StoreClient();

  // Asks the stores for the KV of a prompt. nullopt if the cache lacks so little of it that asking
  // is not worth the wait. REQUIRES: the memory behind `prompt` stays valid until End.
  std::optional<RestoreId> Begin(const KvPrompt& prompt, const StepCost& cost, TimeUs now);
  // Whether the sequence should go on waiting. If so, ask again in the next plan.
  bool Waits(RestoreId id, const StepCost& cost, TimeUs now);
  // The sequence has been opened, or never will be. Returns what was loaded for it.
  StoredTokens End(RestoreId id);
  // Lets the cache evict what is kept for one waiting sequence. False if nothing is kept.
  bool GiveUpMemory();

  // Asks how much the stores have from the beginning of a prompt on. Loads nothing. The stores count
  // it as a use.
  std::shared_ptr<StoreSearch> Search(const KvPrompt& prompt, TimeUs now);
  // The answer; nullopt: ask again after the next MoveBlocks.
  std::optional<StoredTokens> ResultOf(const StoreSearch& search, TimeUs now) const;

  // Call it when a sequence ends. Lists its blocks from `first` on, which it computed, for saving.
  void Save(SequenceId id, const BlockHash& root, uint32_t first);

  // Takes the stores' replies and copies blocks in and out. Call it between two steps; while
  // requests run it takes little time.
  void MoveBlocks(TimeUs now, bool requests_run);
  // When MoveBlocks should be called at the latest, though nothing runs.
  TimeUs NextWakeUp(TimeUs now) const;

  bool saving() const;              // Blocks still have to be given to the stores.
  uint32_t held_sequences() const;  // Opened with Hold.
  uint64_t unsaved_blocks() const { return unsaved_blocks_; }  // Lost before a store got them.
  size_t store_count() const { return stores_.size(); }
  const StoreSpeed& speed(size_t store) const { return stores_[store].speed; }

 private:
  struct UnsavedBlock {
    BlockHash root;
    BlockHash run;
    BlockHash name;
    uint32_t index = 0;
    uint32_t next_group = 0;  // Groups before this one were copied.
    TimeUs used_at = 0;
  };
  struct Store {
    BlockStore* store = nullptr;
    StoreSpeed speed;
    TimeUs silent_until = 0;  // It did not answer in time, and is not asked before this time.
    TimeUs pause_us = 0;      // Grows with each time that it does not answer.
    std::deque<UnsavedBlock> unsaved;
  };
  enum class State : uint8_t { kAsking, kLoading, kDone };
  struct Restore {
    RestoreId id{};
    KvPrompt prompt;
    State state = State::kAsking;
    TimeUs began = 0;     // When the look-up began; later, when loading began.
    TimeUs deadline = 0;  // For asking, then for loading.
    uint32_t tries = 0;   // Attempts to load.
    std::vector<std::optional<std::vector<uint8_t>>> answers;  // [store] as StoreReplies::Found.
    size_t source = 0;                                         // The store that loads.
    uint32_t next_load = 0;   // Index of the next block to ask for,
    uint32_t next_block = 0;  // of the next one to insert,
    uint32_t end = 0;         // and where both end.
    uint64_t bytes = 0;       // Inserted.
    std::vector<StoreLoad> arrived;
    std::optional<SequenceId> held;
    StoredTokens tokens;
  };
  // What a store could load of a prompt.
  struct Offer {
    size_t source = 0;
    uint32_t end = 0;
    double compute_us = 0;
    double gain_us = 0;
  };

  Restore* Find(uint64_t ticket);
  void TryToLoad(Restore& restore, const StepCost& cost, TimeUs now);
  bool LoadsForAnother(const Restore& restore, uint32_t block) const;
  Offer BestOffer(const Restore& restore, uint32_t cached, const StepCost& cost) const;
  void AskStore(Store& store, uint64_t ticket, const BlockHash& root,
                std::span<const BlockHash> names) const;
  uint32_t UsableEnd(const std::vector<uint8_t>& groups, uint32_t cached, uint32_t most) const;
  uint64_t BytesOf(uint32_t begin, uint32_t end) const;
  bool Needs(uint32_t group, uint32_t block, uint32_t end) const;
  void TakeReplies(Store& store, size_t index, TimeUs now);
  void RequestRuns(Restore& restore);
  void InsertArrived(Restore& restore, uint64_t* byte_budget);
  bool InsertBlock(Restore& restore, const StoreLoad& load, uint32_t* next);
  void StopLoading(Restore& restore, TimeUs now);
  void CopyOut(Store& store, double* time_us);
  void DropLeastUsed(Store& store);
  bool EndCopies();

  std::vector<Store> stores_;
  const std::shared_ptr<BlockBuffers> buffers_;
  KvCache& kv_;
  ModelRunner& runner_;
  const Clock& clock_;
  const uint32_t block_tokens_;
  uint64_t next_id_ = 1;
  std::vector<std::unique_ptr<Restore>> restores_;  // In the order of Begin.
  std::vector<std::weak_ptr<StoreSearch>> searches_;
  uint32_t loading_ = 0;
  TimeUs moved_at_ = 0;      // The last MoveBlocks.
  double copy_time_us_ = 0;  // Time budget left for copying blocks out.
  uint64_t unsaved_blocks_ = 0;
  // Buffers that the runner may still use: of blocks for the stores, and of loaded blocks.
  std::vector<std::pair<BlockStore*, StoreOffer>> copied_out_;
  std::vector<StoreLoad> copied_in_;
  StoreReplies replies_;          // Scratch of TakeReplies.
  std::vector<BlockHash> names_;  // Scratch of Save.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORE_CLIENT_H_
