// MemoryStore: KV blocks in this machine's memory, for a model whose KV cache is in a GPU's memory.
//
// What the cache evicts can be copied back from here, which is far faster than computing it again or
// reading it from the disk. Blocks that are evicted from here are gone; other stores may have copies.
//
// Load copies nothing: it replaces the caller's buffers by buffers that share the store's memory.
// This memory is not used for other blocks while they exist.
// Thread: as BlockStore. A low-priority thread has the table of blocks and copies offers into it.
#ifndef KVASIR_STORE_MEMORY_STORE_H_
#define KVASIR_STORE_MEMORY_STORE_H_

#include <deque>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <variant>

#include "base/clock.h"
#include "base/mutex.h"
#include "kv/layout.h"
#include "store/block_codec.h"
#include "store/block_memory.h"
#include "store/block_store.h"
#include "store/node/node_table.h"
#include "store/store_mailbox.h"

namespace kvasir {

class MemoryStore final : public BlockStore {
 public:
  // With `evict_by_uses`, evicts the least used blocks first, otherwise those that have been unused
  // longest. `clock` must outlive the store.
  MemoryStore(const KvLayout& layout, BlockMemory memory, bool evict_by_uses, const Clock& clock);
  ~MemoryStore() override;

  Kind kind() const override { return Kind::kHost; }
  void Find(StoreFind find) override { mailbox_.Post(std::move(find)); }
  void Load(StoreLoad load) override { mailbox_.Post(std::move(load)); }
  void Offer(StoreOffer offer) override { mailbox_.Post(std::move(offer)); }
  void Poll(StoreReplies* replies) override { mailbox_.Poll(replies); }
  void DropRoot(const BlockHash& root) override;
  StoreNumbers numbers() const override;
  std::string problem() const override { return {}; }

 private:
  struct Drop {
    BlockHash root;
  };
  using Job = std::variant<Drop, StoreFind, StoreLoad, StoreOffer>;
  struct Queue {
    std::deque<Job> jobs;           // Requests wait for these.
    std::deque<StoreOffer> offers;  // No request waits for these.

    void Add(Job job) { jobs.push_back(std::move(job)); }
    void Add(StoreOffer offer) { offers.push_back(std::move(offer)); }
    std::optional<Job> Next();
    bool MustFinish() const { return false; }
  };

  void Work();
  void Do(const Drop& drop) { table_.EraseRoot(drop.root); }
  void Do(const StoreFind& find);
  void Do(StoreLoad load);
  void Do(const StoreOffer& offer);

  const BlockCodec codec_;  // Only for names and sizes: the blocks do not leave the process.
  const Clock& clock_;
  // Only thread_ uses these three.
  NodeTable table_;
  StoreNumbers counted_;
  StoreReplies new_replies_;

  StoreMailbox<Queue> mailbox_;
  mutable Mutex mutex_;
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);

  std::thread thread_;  // The last member: it uses all others.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_MEMORY_STORE_H_
