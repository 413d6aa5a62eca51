// HeadMemory: what a draft head keeps of the texts that the model has computed.
//
// It has no cache of its own. Block i of the head belongs to block i of the model's KV group 0, and
// is copied and overwritten with it. So it is shared, evicted and kept private as that one is.
//
// A slot of an MTP layer holds the KV of its token together with the hidden state before that token.
// So a block depends only on the tokens that its name covers, and not on the head's other blocks. The
// next block needs the hidden state of its last token, which is kept with it. Within a block, a sequence
// finds that state among its newest ones. An assistant has no KV, and keeps only those.
// Thread: one.
#ifndef KVASIR_MODEL_DRAFT_HEAD_MEMORY_H_
#define KVASIR_MODEL_DRAFT_HEAD_MEMORY_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/ids.h"
#include "base/status.h"
#include "kv/kv_view.h"
#include "model/gpu/kv_memory.h"
#include "model/kv_memory.h"

namespace kvasir {

class HeadMemory {
 public:
  // A step verifies at most so many rows of a sequence, and the next may go on after any of them.
  static constexpr uint32_t kNewestStates = 16;
  static constexpr uint32_t kGuessBlocks = 2;  // For the rows of a sequence's guesses.

  struct Options {
    std::optional<KvLayout> layout;  // The head's, if it keeps KV.
    uint32_t block_tokens = 0;
    uint32_t width = 0;          // Floats of a hidden state.
    uint32_t block_count = 0;    // In the model's group 0.
    uint32_t max_sequences = 0;  // Ids of sequences are below it.

    size_t block_bytes() const;
    uint64_t bytes() const;  // All of the memory.
  };
  struct Block {
    uint64_t lineage = 0;      // Equal in a block and its copies.
    uint32_t slots = 0;        // The first so many slots have the head's KV.
    bool lacks_state = false;  // Slot 0 was computed without the hidden state before it.
    bool saved = false;        // The stores were given a run of blocks that ends with this one.
  };

  // The KV lies on `device`, unless that is null.
  static StatusOr<HeadMemory> Allocate(const Options& options, gpu::Device* device = nullptr);

  const Options& options() const { return options_; }
  bool keeps_kv() const { return options_.layout.has_value(); }
  // If it does, one of these two is set.
  const std::shared_ptr<KvMemory>& kv() const { return kv_; }
  const std::shared_ptr<GpuKvMemory>& gpu_kv() const { return gpu_kv_; }
  Block& block(BlockId id) { return blocks_[Index(id)]; }
  const Block& block(BlockId id) const { return blocks_[Index(id)]; }
  bool IsFull(BlockId id) const { return block(id).slots == options_.block_tokens; }
  BlockId GuessBlock(SequenceId sequence, uint32_t i) const {
    return BlockId{options_.block_count + Index(sequence) * kGuessBlocks + i};
  }

  // A step has computed the positions from `start` on, and these are their hidden states.
  // `knew_state`: the head had the one before them.
  void Add(const KvView& view, uint32_t start, std::span<const float> states, bool knew_state);
  // The hidden state of the token at `position`; empty if it is not known. With `is_own`, the
  // sequence or the one from which it was forked has just computed it.
  std::span<const float> StateAt(const KvView& view, uint32_t position, bool is_own) const;

  // The model's block has become a copy of another, or has got bytes from a store.
  void Copy(BlockId from, BlockId to);
  void Forget(BlockId id) { block(id) = {++last_lineage_}; }
  // Follows the model's group 0. The blocks of guesses may be lost. REQUIRES: the head keeps KV.
  void Shrink(const KvShrink& shrink);

  // A full block as options().block_bytes() bytes.
  void Read(BlockId id, std::span<std::byte> to) const;
  void Write(BlockId id, std::span<const std::byte> from);

 private:
  struct Newest {
    uint64_t lineage = 0;  // That of its block.
    uint32_t position = UINT32_MAX;
  };

  std::span<float> StateRow(size_t index) const {
    return {reinterpret_cast<float*>(states_.data()) + index * options_.width, options_.width};
  }
  std::span<float> LastState(BlockId id) const {
    return StateRow(newest_.size() + (kv_ != nullptr ? kv_->place(0, id) : Index(id)));
  }

  Options options_;
  std::shared_ptr<KvMemory> kv_;
  std::shared_ptr<GpuKvMemory> gpu_kv_;
  std::vector<Block> blocks_;
  std::vector<Newest> newest_;  // [max_sequences][position % kNewestStates]
  HugeBuffer states_;           // Those of newest_, then one for each block if there is KV.
  uint64_t last_lineage_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_HEAD_MEMORY_H_
