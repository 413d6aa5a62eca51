// StoreClient: carries out the scheduler's commands to the stores, and collects their replies.
//
// It has what the scheduler must not touch: the stores, the buffers through which blocks pass, the
// runner's KV memory, and a clock that tells how long copying takes. It never waits for any of them.
//
// Invariant: only this class, on the engine thread, starts copies between buffers and the KV memory,
//            and only between two steps.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_STORE_CLIENT_H_
#define KVASIR_ENGINE_STORE_CLIENT_H_

#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "engine/request.h"
#include "engine/store_commands.h"
#include "kv/prefix_search.h"
#include "model/runner.h"
#include "store/block_store.h"

namespace kvasir {

// Asks the stores how much of a prompt they have. The search ends when its owner drops it.
struct StoreSearch {
  uint64_t ticket = 0;
  uint32_t blocks = 0;  // How many the prompt has.
  TimeUs deadline = 0;
  std::vector<std::optional<std::vector<uint8_t>>> answers;  // [store] as StoreReplies::Found.
};

class StoreClient {
 public:
  // All must outlive it. Without stores it does nothing, and `buffers` may be nullptr.
  StoreClient(std::vector<BlockStore*> stores, std::shared_ptr<BlockBuffers> buffers,
              ModelRunner& runner, const Clock& clock);
  ~StoreClient();

  StoreSetup setup() const;  // For the scheduler.

  // The argument of the next Plan. `saving` says whether the scheduler has blocks to offer. While
  // requests run, the news allow only so many offers that copying takes little of the time.
  StoreNews& Collect(bool saving, bool requests_run, TimeUs now);
  // Moves the commands out and starts them. REQUIRES: they were planned with the last news.
  void CarryOut(StoreCommands& commands);
  // Offers none of the blocks under a root that are still being copied out.
  void DropRoot(const BlockHash& root);
  // Whether the runner still copies. If so, call Collect soon, even if nothing runs.
  bool copying() const { return !copied_out_.empty() || !copied_in_.empty(); }

  // Asks how much the stores have from the beginning of a prompt on. Loads nothing. The stores count
  // it as a use.
  std::shared_ptr<StoreSearch> Search(const KvPrompt& prompt, TimeUs now);
  // The answer; nullopt: ask again after the next Collect.
  std::optional<StoredTokens> ResultOf(const StoreSearch& search, TimeUs now) const;

  const std::vector<BlockStore*>& stores() const { return stores_; }

 private:
  void AnswerSearches(size_t store, std::span<const StoreReplies::Found> replies);
  void ReserveBuffers();
  void CopyOut(std::span<const StoreCommands::Offer> offers);
  void StartLoads();
  bool EndCopies();
  std::span<std::byte> KvBytes(const BlockBuffer& buffer, uint32_t group) const;

  const std::vector<BlockStore*> stores_;
  const std::shared_ptr<BlockBuffers> buffers_;
  ModelRunner& runner_;
  const KvLayout& layout_;
  const Clock& clock_;
  StoreNews news_;
  std::deque<StoreCommands::Load> loads_;  // They wait for buffers.
  std::vector<BlockBuffer> reserved_;      // From Collect to CarryOut: for the plan's offers.
  TimeUs collected_at_ = 0;
  double copy_credit_us_ = 0;  // Time left for copying blocks out.
  double copy_us_ = 500;       // Copying one block out takes this long, as measured.
  // Buffers that the runner may still use: of blocks for the stores, and of loaded blocks.
  std::vector<std::pair<BlockStore*, StoreOffer>> copied_out_;  // nullptr: dropped.
  std::vector<BlockBuffer> copied_in_;
  std::vector<std::weak_ptr<StoreSearch>> searches_;
  uint64_t next_ticket_ = uint64_t{1} << 62;  // Far from the scheduler's tickets.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORE_CLIENT_H_
