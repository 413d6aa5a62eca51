// TailLoad: one attempt to bring a tail (kv/tails.h) of a prompt from a store into the cache.
//
// It asks for the tails of all lengths at one block, and loads the longest from the first store that
// has any. Their names form a run of their own, which begins with the name of the block before them.
// All this overlaps the load of the full blocks, and only Insert needs those in the cache.
//
// It does no I/O: it adds commands to the plan, and gets the replies and the time as arguments.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_TAIL_LOAD_H_
#define KVASIR_ENGINE_STORES_TAIL_LOAD_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "engine/stores/store_commands.h"
#include "kv/kv_cache.h"
#include "request/store_skips.h"

namespace kvasir {

class TailLoad {
 public:
  struct Options {
    uint64_t ticket = 0;
    uint32_t block = 0;   // The tail's index in the prompt, in blocks.
    uint32_t stores = 0;  // One bit for each that is asked.
    TimeUs patience_us = 0;
    TimeUs deadline = kNever;  // For the store's load.
  };
  // Asks at once, if a tail could add to what the cache has. The references must outlive it.
  TailLoad(const KvPrompt& prompt, const Options& options, KvCache& kv, StoreCommands& commands);

  // Takes the replies of a store that are meant for it.
  void Take(size_t store, StoreReplies& replies);
  // Inserts the tail if it has arrived. Returns nullopt while it is awaited, for `patience_us` from
  // the first call on. Otherwise kNone, or the reason why a tail may have been missed.
  std::optional<StoreSkip> Insert(const KvPrompt& prompt, TimeUs now);

  uint32_t block() const { return options_.block; }
  // One bit for each store that has yet to answer, or for the one that loads.
  uint32_t stores() const { return stores_; }
  uint32_t loaded_tokens() const { return loaded_tokens_; }

 private:
  void RequestLongest(size_t store, const StoreReplies::Found& found);
  bool Append(const KvPrompt& prompt, StoreLoad& load);

  const Options options_;
  KvCache& kv_;
  StoreCommands& commands_;
  const BlockHash root_;
  const OwnBlocks own_;
  std::vector<BlockHash> names_;  // By the tail's length; [0] is the block before it.
  uint32_t min_rows_ = 0;         // Shorter tails add nothing to the cache.
  uint32_t rows_ = 0;             // The length of the tail that is loaded; 0: none was found yet.
  uint32_t stores_ = 0;
  uint32_t loaded_tokens_ = 0;
  TimeUs gives_up_at_ = kNever;
  std::optional<StoreLoad> arrived_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_TAIL_LOAD_H_
