// BlockStore: KV blocks outside the KV cache: in this machine's memory if a GPU computes, on the local
// disk, or on other machines.
//
// Blocks never change and are named by their content (kv/block_hash.h). So a store may lose a block
// at any time, and processes that share a store need not agree on anything. A store never returns a
// wrong or damaged block (store/block_codec.h): such a block counts as missing.
//
// Every call returns at once. A store works on threads of its own, and the caller fetches its
// replies with Poll.
// Thread: one thread calls Find, Load, WouldQueue, AwaitsSlowMember, Recall, Offer, Erase,
//         NoteMissedCopies and Poll; any may call the others.
#ifndef KVASIR_STORE_BLOCK_STORE_H_
#define KVASIR_STORE_BLOCK_STORE_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "store/block_buffers.h"
#include "store/block_codec.h"

namespace kvasir {

// A run is the blocks [16 * i, 16 * i + 16) of a prefix. Stores that consist of several machines
// keep the blocks of a run together.
inline constexpr uint32_t kRunBlocks = 16;
// The reply to a clear waits this long for the stores.
inline constexpr TimeUs kMaxDropWaitUs = 2'000'000;

// Asks which blocks of a prefix are held, and marks them as used. The store answers for every name,
// also after one that it lacks.
struct StoreFind {
  uint64_t ticket = 0;           // Comes back in the reply; 0: no reply is wanted.
  BlockHash root;                // The first name of the chain: model, KV format and tenant.
  std::vector<BlockHash> names;  // Consecutive blocks of the prefix, from the start of a run on.
  uint32_t group_count = 1;
  // The names before this one only say which run it is. A store may leave them out of its answer.
  uint32_t first = 0;
  // The last `needed` blocks are computed unless they are found, which takes `patience_us`. A store
  // that has several parts looks for these in more places, and waits no longer than this.
  uint32_t needed = 0;
  TimeUs patience_us = 2'000'000;
  // The answer relies on no listing from before this time, on the steady clock.
  TimeUs fresh_since = 0;
  std::optional<BlockHash> member = {};  // As in StoreOffer.
};

// Asks for blocks of one run.
struct StoreLoad {
  struct Block {
    BlockHash name;
    uint32_t group = 0;
    BlockBuffer buffer;  // Gets the header page and the block.
  };
  uint64_t ticket = 0;
  BlockHash root;
  BlockHash run;              // Name of the run's first block, whether or not it is asked for.
  uint32_t first = 0;         // Index in the prefix of the first block that is asked for.
  std::vector<Block> blocks;  // In the order in which they are needed.
  TimeUs deadline = kNever;   // On the steady clock. Later blocks count as missing.
  uint32_t loaded = 0;        // In the reply: how many of the first ones were loaded.
  TimeUs ended_at = 0;        // In the reply, on the steady clock; 0: not known.
};

// Gives a store a copy of a block. The store may drop the copy. All stores that get the block share
// one buffer, so they must have the same codec and must not write to the buffer.
struct StoreOffer {
  BlockHash root;
  BlockHash run;
  BlockHash name;
  uint32_t index = 0;  // In the prefix, in blocks.
  uint32_t group = 0;
  TimeUs used_at = 0;    // When the request that used the block began.
  BlockBuffer buffer;    // The block is in its bytes from BlockCodec::kHeaderBytes on.
  bool repair = false;   // The block is not new, and the store should have had it.
  bool replace = false;  // What the store has under this name is damaged.
  uint32_t holders = 0;  // From StoreReplies::TooFewCopies; 0: no part of the store has it.
  std::shared_ptr<std::once_flag> sealing = std::make_shared<std::once_flag>();
  // The offer has ended when the store holds neither this nor the buffer. So a store that copies
  // the block keeps the receipt until the copy is written or dropped. It is set if the block is saved.
  std::shared_ptr<std::atomic<bool>> receipt = nullptr;
  // Under a group's root: the own root of the member whose request has the block (root_owners.h).
  std::optional<BlockHash> member = {};

  void NoteSaved() const {
    if (receipt != nullptr) receipt->store(true);
  }
  // The same offer with the same buffer, for another store.
  StoreOffer Share() const;
  // Header and block, followed in the buffer by zeros up to the end of the page. The first call for
  // a buffer seals it, so the engine thread does not. Thread: any.
  std::span<const std::byte> Sealed(const BlockCodec& codec) const;
};

// Deletes blocks of one run that are stored already. A place that is down keeps them.
struct StoreErase {
  BlockHash root;
  BlockHash run;
  std::vector<BlockHash> names;  // In group 0.
};

struct StoreReplies {
  // A block that a store of several parts holds, but not in every part that should have it.
  // A bucket asks in this way for the blocks of packs that it wants to merge.
  struct TooFewCopies {
    uint32_t block = 0;  // Index in StoreFind::names.
    uint32_t group = 0;
    uint32_t holders = 0;  // Bit i is set if the i-th owner of its run has it.
  };
  struct Found {
    uint64_t ticket = 0;
    // [name] Bit g is set if the store holds group g of the block. Ends with the last held block.
    std::vector<uint8_t> groups;
    bool failed = false;  // The store, or a part of it, cannot answer now.
    std::vector<TooFewCopies> too_few_copies = {};
    TimeUs ended_at = 0;  // As in StoreLoad.
    bool late = false;    // A part of the store that may have more has not answered in time.
  };
  std::vector<Found> found;
  std::vector<StoreLoad> loaded;

  void Clear() {
    found.clear();
    loaded.clear();
  }
  // Notes when the replies were complete. The engine may see them a whole step later.
  void Stamp(TimeUs now) {
    for (Found& each : found) each.ended_at = now;
    for (StoreLoad& each : loaded) each.ended_at = now;
  }
  void MoveTo(StoreReplies* to) {
    for (Found& each : found) to->found.push_back(std::move(each));
    for (StoreLoad& each : loaded) to->loaded.push_back(std::move(each));
    Clear();
  }
};

// Totals since the store was opened, and what it holds now.
struct StoreNumbers {
  uint64_t blocks = 0;       // Held now; 0 if the store cannot say.
  uint64_t bytes = 0;        // Held now; 0 if the store cannot say.
  uint64_t limit_bytes = 0;  // 0: this process does not know the limit.
  uint64_t loaded_blocks = 0;
  uint64_t loaded_bytes = 0;
  uint64_t missing_blocks = 0;  // Asked for, and not there or too late.
  uint64_t damaged_blocks = 0;  // Their content was wrong; removed.
  uint64_t stored_blocks = 0;
  uint64_t written_bytes = 0;
  uint64_t dropped_blocks = 0;  // Offered and not stored.
  uint64_t evicted_blocks = 0;
  uint64_t repaired_blocks = 0;  // Copied here because the store lacked them when they were used.
  uint64_t pending_drops = 0;    // Dropped roots whose blocks may still be there.
  uint64_t missed_copies = 0;    // In a store of several parts: copies that were not made.
  std::string_view transport;    // For a store on another machine: "tcp", "tls" or "rdma".

  // For a bucket: all attempts by their kind, and those that have failed.
  std::map<std::string_view, uint64_t> requests = {};
  uint64_t failed_requests = 0;
  // For a Redis Cluster: whether each master is much slower than the others, by its address.
  std::map<std::string, bool> is_master_slow = {};
};

// A place that may still have blocks of a dropped root.
struct UnconfirmedDrop {
  std::string address;  // Or directory.
  std::string reason;   // Empty: nothing has failed, and the store is still at work.
  bool will_retry = true;
  bool is_recorded = true;  // Otherwise the retries end with this process.
};

// The search of one place for blocks under ownerless roots (root_owners.h).
struct OwnerlessSearch {
  enum class Result : uint8_t { kRunning, kNone, kSome, kFailed };

  explicit OwnerlessSearch(std::string place) : address(std::move(place)) {}

  const std::string address;  // Or directory.
  std::atomic<Result> result{Result::kRunning};
};

// One of the stores that a store consists of.
struct StoreMember {
  std::string address;
  StoreNumbers numbers;
  std::string problem;
  bool is_slow = false;        // Compared with the other members.
  TimeUs load_us = 0;          // The total time in which it had loads in flight.
  uint64_t hedged_blocks = 0;  // Asked of another member because this one was slow.
};

class BlockStore {
 public:
  // kHost: the memory of the machine that the GPU is in.
  enum class Kind : uint8_t { kHost, kDisk, kRemote };

  virtual ~BlockStore() = default;
  virtual Kind kind() const = 0;
  // Whether each request costs money. Such a store is not used for partial blocks.
  virtual bool is_bucket() const { return false; }
  virtual bool is_read_only() const { return false; }
  // Whether loads of different runs may be served by different machines.
  virtual bool is_sharded() const { return false; }
  // Its directory, or its URLs without their logins. Empty if it does not outlive this process.
  virtual std::string address() const { return ""; }

  // If so, loads need no buffers, and each offer must have one from Lend, or an empty one if that had none.
  virtual bool lends_memory() const { return false; }
  virtual std::optional<BlockBuffer> Lend(uint32_t group) { return std::nullopt; }

  virtual void Find(StoreFind find) = 0;
  virtual void Load(StoreLoad load) = 0;
  // Whether each member that has the load's run is slow, or has other loads in flight.
  virtual bool WouldQueue(const StoreLoad& load) const { return false; }
  // Whether a load in flight waits for a member that is much slower than the others.
  virtual bool AwaitsSlowMember() const { return false; }
  // Asks a store on another machine to end the load with this ticket now, as at its deadline.
  virtual void Recall(uint64_t ticket) {}
  virtual void Offer(StoreOffer offer) = 0;
  // A caller waits for its offers, so the store does not hold them back for larger writes.
  virtual void Flush() {}
  // For values that clients delete. The host's memory has none of those.
  virtual void Erase(StoreErase erase) {}
  // So many copies of blocks were not made. A storage node is told, for `kvasir cluster status`.
  virtual void NoteMissedCopies(uint64_t count) {}
  // Adds the replies that came since the last call.
  virtual void Poll(StoreReplies* replies) = 0;

  // Deletes all blocks under a root, soon. They are not found or loaded any more, even if the place
  // that has them is down now and comes back. With a key, so are those that were saved without one.
  virtual void DropRoot(const BlockHash& root) = 0;
  // The places that have not yet confirmed the last DropRoot of this root.
  virtual std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const { return {}; }
  // Begins a search in each place that outlives this process.
  virtual std::vector<std::shared_ptr<const OwnerlessSearch>> SearchOwnerless() { return {}; }
  // Whether the store has ever failed, so that it may lack blocks that it was offered. If it pauses
  // between two attempts to connect, this also ends the pause.
  virtual bool Recover() { return false; }
  // How much more KV of batch jobs it takes; nullopt if it has no budget for that. It takes no lock.
  virtual std::optional<uint64_t> spare_bytes() const { return std::nullopt; }
  virtual StoreNumbers numbers() const = 0;
  // Why the store does not work now; empty if it works.
  virtual std::string problem() const = 0;
  // The stores that this one consists of. Empty if it is a single one.
  virtual std::vector<StoreMember> members() const { return {}; }
};

}  // namespace kvasir

#endif  // KVASIR_STORE_BLOCK_STORE_H_
