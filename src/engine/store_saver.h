// StoreSaver: decides which blocks are offered to the stores.
//
// When a sequence stops running, its new blocks are listed. Later plans offer them, as many at a time
// as there are buffers and time for, if they are still cached. So nothing waits for a store.
//
// It does no I/O: it adds commands to the plan.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORE_SAVER_H_
#define KVASIR_ENGINE_STORE_SAVER_H_

#include <cstddef>
#include <cstdint>
#include <deque>
#include <vector>

#include "base/clock.h"
#include "engine/store_commands.h"
#include "kv/kv_cache.h"

namespace kvasir {

class StoreSaver {
 public:
  // The references must outlive it. Its commands are appended to `commands`.
  StoreSaver(size_t store_count, const KvCache& kv, StoreCommands& commands)
      : kv_(kv), commands_(commands), unsaved_(store_count) {}

  // Lists the blocks of an open sequence from `first` on, which it computed.
  void Save(SequenceId id, const BlockHash& root, uint32_t first, TimeUs now);

  // Takes the blocks under a root off the lists.
  void DropRoot(const BlockHash& root);
  // Offers at most `max_offers` listed blocks. The commands name blocks of the cache as it is now.
  void Offer(uint32_t max_offers);

  bool saving() const;                                   // Blocks are listed.
  uint64_t lost_blocks() const { return lost_blocks_; }  // Listed, but never offered.

 private:
  struct UnsavedBlock {
    BlockHash root;
    BlockHash run;
    BlockHash name;
    uint32_t index = 0;
    uint32_t next_group = 0;  // Groups before this one were offered.
    TimeUs used_at = 0;
  };

  void DropLeastUsed(std::deque<UnsavedBlock>& unsaved);
  bool OfferFirst(size_t store, uint32_t max_offers);

  const KvCache& kv_;
  StoreCommands& commands_;
  std::vector<std::deque<UnsavedBlock>> unsaved_;  // [store]
  uint64_t lost_blocks_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORE_SAVER_H_
