// MemoryStore: KV blocks in this machine's memory, for a model whose KV cache is in a GPU's memory.
//
// What the cache evicts can be copied back from here, which is far faster than computing it again or
// reading it from the disk. Blocks that are evicted from here are gone; other stores may have copies.
//
// It copies nothing. The GPU writes an offer into memory that the store has lent, and a load gets buffers
// that share the store's memory. This memory is not used for other blocks while they exist.
// Locking memory for a GPU is slow, and may hold up its steps, so the store gets it in pieces as it fills.
// Thread: as BlockStore. It answers at once, and only adds pieces on a thread of its own.
#ifndef KVASIR_STORE_MEMORY_STORE_H_
#define KVASIR_STORE_MEMORY_STORE_H_

#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "base/clock.h"
#include "base/mutex.h"
#include "kv/layout.h"
#include "store/block_codec.h"
#include "store/block_memory.h"
#include "store/block_store.h"
#include "store/node/node_table.h"

namespace kvasir {

class MemoryStore final : public BlockStore {
 public:
  struct Options {
    uint64_t limit_bytes = 0;
    uint64_t piece_bytes = uint64_t{64} << 20;
    AllocateMemory allocate = BlockBuffer::Allocate;
    bool evict_by_uses = false;  // Otherwise the blocks that have been unused longest go first.
  };
  // Fails if the first piece cannot be had. `clock` must outlive the store.
  static StatusOr<std::unique_ptr<MemoryStore>> Create(const KvLayout& layout, Options options,
                                                       const Clock& clock);
  ~MemoryStore() override;

  Kind kind() const override { return Kind::kHost; }
  bool lends_memory() const override { return true; }
  std::optional<BlockBuffer> Lend(uint32_t group) override KV_EXCLUDES(mutex_);
  void Find(StoreFind find) override KV_EXCLUDES(mutex_);
  void Load(StoreLoad load) override KV_EXCLUDES(mutex_);
  void Offer(StoreOffer offer) override KV_EXCLUDES(mutex_);
  void Poll(StoreReplies* replies) override KV_EXCLUDES(mutex_);
  void DropRoot(const BlockHash& root) override KV_EXCLUDES(mutex_);
  StoreNumbers numbers() const override KV_EXCLUDES(mutex_);
  std::string problem() const override { return {}; }

 private:
  MemoryStore(const KvLayout& layout, Options options, BlockMemory memory, const Clock& clock);
  bool WantsPiece() const KV_REQUIRES(mutex_);
  void Grow() KV_EXCLUDES(mutex_);

  const Options options_;
  const BlockCodec codec_;  // Only for names and sizes: the blocks do not leave the process.
  const Clock& clock_;
  BlockMemory memory_;  // The table shares it.

  mutable Mutex mutex_;
  CondVar changed_;
  NodeTable table_ KV_GUARDED_BY(mutex_);
  StoreNumbers counted_ KV_GUARDED_BY(mutex_);
  StoreReplies replies_ KV_GUARDED_BY(mutex_);
  bool is_closing_ KV_GUARDED_BY(mutex_) = false;

  std::thread thread_;  // The last member: it uses all others.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_MEMORY_STORE_H_
