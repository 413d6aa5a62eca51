// StoreClient: carries out the scheduler's commands to the stores, and collects their replies.
//
// It has what the scheduler must not touch: the stores, the buffers through which blocks pass, and
// the runner's KV memory. It never waits for any of them.
//
// Invariant: only this class, on the engine thread, starts copies between buffers and the KV memory,
//            and only between two steps.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_CLIENT_H_
#define KVASIR_ENGINE_STORES_STORE_CLIENT_H_

#include <atomic>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/step_cost.h"
#include "engine/stores/split_lookups.h"
#include "engine/stores/store_commands.h"
#include "kv/kv_cache.h"
#include "kv/prefix_search.h"
#include "model/runner.h"
#include "request/request.h"
#include "store/block_store.h"

namespace kvasir {

// Asks the stores how much of a prompt they have. The search ends when its owner drops it.
struct StoreSearch {
  uint64_t ticket = 0;
  uint32_t blocks = 0;  // How many the prompt has.
  TimeUs deadline = 0;
  TimeUs grace_us = 0;  // For stores of this machine, as in StorePrices.
  std::vector<std::optional<std::vector<uint8_t>>> answers;  // [store] as StoreReplies::Found.
};

class StoreClient {
 public:
  // All must outlive it. Without stores it does nothing, and `buffers` may be nullptr.
  StoreClient(std::vector<BlockStore*> stores, std::shared_ptr<BlockBuffers> buffers,
              ModelRunner& runner);
  ~StoreClient();

  StoreSetup setup() const;  // For the scheduler.

  // The argument of the next Plan.
  StoreNews& Collect();
  // Moves the commands out and starts them. REQUIRES: they were planned with the last news.
  void CarryOut(StoreCommands& commands);
  // As BlockStore::Flush.
  void Flush();
  // Offers none of the blocks under a root that are still being copied out.
  void DropRoot(const BlockHash& root);
  // Whether the runner still copies. If so, call Collect soon, even if nothing runs.
  bool copying() const { return !offers_.empty() || !in_transfer_.empty(); }

  // Faults in a little more of the KV memory that the first load will fill, for an idle engine.
  // False if nothing is left to do. `is_unused`: the engine has had no request yet.
  bool PrepareKv(const KvCache& kv, bool is_unused);

  // Asks how much the stores have from the beginning of a prompt on. Loads nothing. The stores count
  // it as a use. They have as long as computing the prompt takes, and at least a quarter second.
  std::shared_ptr<StoreSearch> Search(const KvPrompt& prompt, const StepCost& cost, TimeUs now);
  // The answer; nullopt: ask again after the next Collect.
  std::optional<StoredTokens> ResultOf(const StoreSearch& search, TimeUs now) const;

  const std::vector<BlockStore*>& stores() const { return stores_; }

 private:
  struct Copy {
    BlockBuffer buffer;
    std::shared_ptr<std::once_flag> sealing;
  };
  // The offer has ended when the store has let go of these two parts of its StoreOffer.
  struct Offered {
    CopyKey key;
    BlockHash root;
    std::weak_ptr<const void> buffer;
    std::shared_ptr<std::atomic<bool>> receipt;
  };
  // The copies for one store.
  struct Copies {
    std::unordered_map<CopyKey, Copy, HashOfCopyKey> kept;
    std::vector<Offered> offered;
  };

  struct LoadInFlight {
    size_t store = 0;
    uint64_t ticket = 0;
    size_t buffer_count = 0;
    uint64_t bytes = 0;
    std::weak_ptr<const void> buffers;  // Expires when the load is copied in or dropped.
  };
  // A copy that the runner may not have ended.
  struct Transfer {
    BlockBuffer buffer;
    uint32_t group = 0;
    uint32_t tail_rows = 0;  // As in StoreCommands::CopyOut.
  };
  struct WaitingOffer {
    uint64_t after_copies = 0;  // It waits until so many copies have ended, among them its own.
    BlockStore* store = nullptr;
    StoreOffer offer;
    std::shared_ptr<const void>
        owner;  // A store that lends keeps the buffer, so its offer ends with this.
  };

  uint32_t StepBlocks() const;  // As in StoreSetup.
  void AnswerSearches(size_t store, std::span<const StoreReplies::Found> replies);
  void CopyOut(const StoreCommands::CopyOut& copy);
  void Offer(const StoreCommands::Offer& offer);
  uint32_t SavingBuffersLeft(size_t for_saving);
  void StartLoads();
  bool FitsWindow(size_t store) const;
  bool FitsShare(const StoreCommands::Load& next, uint32_t spare) const;
  bool StartLoad(StoreCommands::Load& next, uint32_t spare);
  bool EndCopies();
  std::span<std::byte> KvBytes(const BlockBuffer& buffer, uint32_t group) const;

  const std::vector<BlockStore*> stores_;
  std::vector<SplitLookups> lookups_;  // [store]
  const std::shared_ptr<BlockBuffers> buffers_;
  ModelRunner& runner_;
  const KvLayout& layout_;
  StoreNews news_;
  std::deque<StoreCommands::Load> loads_;          // They wait for buffers.
  std::vector<Copies> copies_;                     // [store]
  std::vector<std::weak_ptr<const void>> copied_;  // One for each buffer with a copy.
  std::deque<Transfer> in_transfer_;               // In the order of their copies.
  uint64_t ended_copies_ = 0;
  std::deque<WaitingOffer> offers_;
  std::vector<LoadInFlight> in_flight_;
  uint64_t stored_bytes_ = 0;  // What the stores had at the start, as far as PrepareKv cares.
  uint32_t prepared_blocks_ = 0;
  std::vector<std::weak_ptr<StoreSearch>> searches_;
  uint64_t next_ticket_ = uint64_t{1} << 62;  // Far from the scheduler's tickets.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_CLIENT_H_
