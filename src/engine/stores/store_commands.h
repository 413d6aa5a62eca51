// What the scheduler asks of the stores, and what it hears from them, as values.
//
// The scheduler gets StoreNews as an argument of Plan and returns StoreCommands in the plan.
// StoreClient (engine/stores/store_client.h) collects the first and carries out the second. Stores are
// named by their index in the engine's list.
#ifndef KVASIR_ENGINE_STORES_STORE_COMMANDS_H_
#define KVASIR_ENGINE_STORES_STORE_COMMANDS_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "engine/stores/own_blocks.h"
#include "kv/block_hash.h"
#include "store/block_store.h"

namespace kvasir {

// Names one group of a block while it is saved.
struct CopyKey {
  BlockHash name;
  uint32_t group = 0;
  friend bool operator==(const CopyKey&, const CopyKey&) = default;
};
struct HashOfCopyKey {
  size_t operator()(const CopyKey& key) const { return HashOfName()(key.name) + key.group; }
};

// Takes a new measurement of a store or a copy into its moving average.
inline void Average(double* average, double value) { *average += 0.3 * (value - *average); }

// The stores that the scheduler plans with. The first of equally fast ones is preferred.
struct StoreSetup {
  std::vector<BlockStore::Kind> kinds;    // [store]
  uint32_t max_load_blocks = kRunBlocks;  // A larger load might never get all its buffers.
  uint32_t tail_stores = 0;               // One bit for each that keeps tails (kv/tails.h).
  uint32_t lending_stores =
      0;  // One bit for each that needs no buffers (BlockStore::lends_memory).
  // For a GPU: the blocks that a step may fill. It loads as many beside a step, and the host's memory gets
  // those of a few steps before their eviction. 0: a CPU.
  uint32_t step_blocks = 0;
};

// Carried out in the order of the members. Each `root` is the one in memory. Behind a named prompt, the
// store has a block under `own_root` instead.
struct StoreCommands {
  // Copies a block out of the KV memory. The copy is kept for each store until an Offer or Discard.
  struct CopyOut {
    CopyKey key;
    BlockId from{};
    uint32_t stores = 0;     // One bit for each store that gets the copy.
    uint32_t tail_rows = 0;  // If not 0, the copy's later rows are zeroed.
  };
  // Copies a loaded block into the KV memory.
  struct CopyIn {
    uint32_t group = 0;
    BlockId to{};
    BlockBuffer from;
  };
  // Gives a store the copy that is kept for it. The other fields are those of StoreOffer.
  struct Offer {
    size_t store = 0;
    BlockHash root;
    BlockHash run;
    BlockHash name;
    uint32_t index = 0;
    uint32_t group = 0;
    TimeUs used_at = 0;
    bool repair = false;
    uint32_t holders = 0;
    std::optional<BlockHash> member = {};
    std::optional<BlockHash> own_root = {};
  };
  struct Discard {
    size_t store = 0;
    CopyKey key;
  };
  struct Find {
    size_t store = 0;
    StoreFind find;
    OwnBlocks own = {};  // It counts from the first name.
  };
  // A load that has no buffers yet. It starts when they are free.
  struct Load {
    struct Block {
      BlockHash name;
      uint32_t group = 0;
    };
    size_t store = 0;
    StoreLoad load;  // Without its blocks.
    std::vector<Block> blocks;
    std::optional<BlockHash> own_root = {};
  };

  std::vector<Discard> discards;
  std::vector<CopyOut> copies_out;
  std::vector<CopyIn> copies_in;
  std::vector<Offer> offers;
  std::vector<size_t> lost;  // For each block that a store lacks and will not get: that store.
  std::vector<Find> finds;
  std::vector<uint64_t> stopped;  // Tickets whose earlier loads need not start any more.
  std::vector<Load> loads;

  void Clear() {
    discards.clear();
    copies_out.clear();
    lost.clear();
    copies_in.clear();
    offers.clear();
    finds.clear();
    loads.clear();
    stopped.clear();
  }
};

// What has happened since the last plan.
struct StoreNews {
  struct Saving {
    uint32_t room = 0;                    // So many more copies may be kept for the store.
    std::vector<CopyKey> ended;           // Offers that it has written or dropped.
    std::vector<BlockHash> dropped = {};  // The roots of those that it has dropped.
    std::optional<uint64_t> spare_bytes;  // As in BlockStore, after the offers of `ended`.
  };
  std::vector<StoreReplies> replies;  // [store]; may be empty. Plan moves the replies out.
  std::vector<Saving> saving;         // [store]; as many as `replies`.
  uint32_t free_buffers = 0;          // For copies out of the KV memory.
  bool awaits_slow_member = false;    // In any store; see BlockStore::AwaitsSlowMember.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_COMMANDS_H_
