// SplitLookups: asks one store about a prefix whose blocks lie under two roots (own_blocks.h).
//
// It sends a lookup for each root, and joins the two answers, so the scheduler sees only one of each.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_SPLIT_LOOKUPS_H_
#define KVASIR_ENGINE_STORES_SPLIT_LOOKUPS_H_

#include <cstdint>
#include <map>
#include <optional>

#include "engine/stores/own_blocks.h"
#include "store/block_store.h"

namespace kvasir {

class SplitLookups {
 public:
  // The store must outlive it.
  explicit SplitLookups(BlockStore* store) : store_(store) {}

  // These three are those of BlockStore. `own` counts from the first name of `find`.
  void Find(StoreFind find, const OwnBlocks& own);
  void Load(StoreLoad load, const std::optional<BlockHash>& own_root);
  void Poll(StoreReplies* replies);

 private:
  struct Awaited {
    uint32_t first_own = 0;
    std::optional<StoreReplies::Found> half = {};  // The answer that has come first.
  };

  // Makes `found` the whole answer. False if its other half is still to come.
  bool Complete(StoreReplies::Found& found);

  BlockStore* store_;
  std::map<uint64_t, Awaited> awaited_;  // By ticket.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_SPLIT_LOOKUPS_H_
