// What the scheduler asks of the stores, and what it hears from them, as values.
//
// The scheduler gets StoreNews as an argument of Plan and returns StoreCommands in the plan.
// StoreClient (engine/store_client.h) collects the first and carries out the second. Stores are
// named by their index in the engine's list.
#ifndef KVASIR_ENGINE_STORE_COMMANDS_H_
#define KVASIR_ENGINE_STORE_COMMANDS_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/clock.h"
#include "base/ids.h"
#include "kv/block_hash.h"
#include "store/block_store.h"

namespace kvasir {

// The longest wait for a store to say what it has.
inline constexpr TimeUs kMaxFindUs = 250'000;

// Takes a new measurement of a store or a copy into its moving average.
inline void Average(double* average, double value) { *average += 0.3 * (value - *average); }

// The stores that the scheduler plans with. The first of equally fast ones is preferred.
struct StoreSetup {
  std::vector<BlockStore::Kind> kinds;    // [store]
  uint32_t max_load_blocks = kRunBlocks;  // In one load, so that its buffers can be had.
};

// Carried out in the order of the members.
struct StoreCommands {
  // Copies a loaded block into the KV memory.
  struct CopyIn {
    uint32_t group = 0;
    BlockId to{};
    BlockBuffer from;
  };
  // Copies a block out of the KV memory, and offers the copy to a store. The fields after `from`
  // are those of StoreOffer.
  struct Offer {
    size_t store = 0;
    BlockId from{};
    BlockHash root;
    BlockHash run;
    BlockHash name;
    uint32_t index = 0;
    uint32_t group = 0;
    TimeUs used_at = 0;
  };
  struct Find {
    size_t store = 0;
    StoreFind find;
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
  };

  std::vector<CopyIn> copies_in;
  std::vector<Offer> offers;
  std::vector<Find> finds;
  std::vector<uint64_t> stopped;  // Tickets whose earlier loads need not start any more.
  std::vector<Load> loads;

  void Clear() {
    copies_in.clear();
    offers.clear();
    finds.clear();
    loads.clear();
    stopped.clear();
  }
};

// What has happened since the last plan.
struct StoreNews {
  std::vector<StoreReplies> replies;  // [store]; may be empty. Plan moves the replies out.
  uint32_t max_offers = 0;            // There are buffers and time for so many offers now.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORE_COMMANDS_H_
