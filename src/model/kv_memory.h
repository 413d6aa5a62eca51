// KvMemory: the bytes of the KV blocks, which a KvCache knows by number only.
//
// One allocation per group, [block_count][block_bytes], mapped at once; a page costs memory when it
// is first written. Staged layouts have the newest keys of each sequence beside them. Layouts with
// states have slots for states, and the newest inputs of each sequence.
// Thread: only Shrink changes addresses. Which thread may write to a block follows from the step.
#ifndef KVASIR_MODEL_KV_MEMORY_H_
#define KVASIR_MODEL_KV_MEMORY_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/check.h"
#include "base/huge_buffer.h"
#include "base/ids.h"
#include "base/numa.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "kv/kv_view.h"
#include "kv/layout.h"
#include "model/config/model_config.h"
#include "model/layer_range.h"

namespace kvasir {

// The KV groups that a model needs (GroupKvLayers), and the sizes of its states. A model that r8 does
// not cover (UncoveredAttention) gets f16 in its place.
KvLayout KvLayoutFor(const ModelConfig& config, uint32_t block_tokens, KvTypes types = {});

// What some layers keep of the model's valid layout `whole`. Every group keeps its number, even if
// it has no layer left. So block tables mean the same in both layouts.
KvLayout KvLayoutOfRange(const ModelConfig& config, const KvLayout& whole, LayerRange layers);

class KvMemory {
 public:
  // Allocates the given number of blocks in each group, for sequences whose ids are below
  // `max_sequences`. If the layout has states: `state_count` slots, or with 0 one for each sequence.
  // kInvalidArgument if the layout is wrong, kResourceExhausted if the memory cannot be mapped.
  static StatusOr<KvMemory> Allocate(const KvLayout& layout, std::span<const uint32_t> block_counts,
                                     uint32_t max_sequences, uint32_t state_count = 0);
  // The same for the result of KvLayoutOfRange, which Validate would refuse if a group is empty.
  static StatusOr<KvMemory> AllocateRange(const KvLayout& layout,
                                          std::span<const uint32_t> block_counts,
                                          uint32_t max_sequences, uint32_t state_count = 0);

  // Spreads the pages over these nodes, since any worker may read any block. Call it before use.
  void Interleave(std::span<const NumaNode> nodes) const;

  const KvLayout& layout() const { return layout_; }

  // 64-byte aligned. REQUIRES: a block of this group.
  std::byte* block(uint32_t group, BlockId id) const {
    return groups_[group].blocks.data() + place(group, id) * groups_[group].block_bytes;
  }
  std::byte* pool(uint32_t group) const { return groups_[group].blocks.data(); }  // Its place 0.
  size_t place(uint32_t group, BlockId id) const {                                // As in KvShrink.
    KV_CHECK_LT(Index(id), groups_[group].places.size());
    return groups_[group].places[Index(id)];
  }
  // The newest keys of a sequence in one group. REQUIRES: a staged layout.
  std::byte* newest_keys(uint32_t group, SequenceId sequence) const {
    KV_CHECK_LT(Index(sequence), max_sequences_);
    return groups_[group].newest_keys.data() +
           size_t{Index(sequence)} * layout_.newest_keys_bytes(group);
  }

  // A state, and the inputs since a sequence's state (StateView). REQUIRES: a layout with states.
  std::byte* state(BlockId slot) const { return block(layout_.state_group(), slot); }
  std::byte* newest_inputs(uint32_t inputs) const {
    return block(layout_.inputs_pool(), BlockId{inputs});
  }

  // Copies a whole block out, or in. In the group of states, that is a piece (KvLayout::StatePiece).
  // Here and below, an idle `team` shares large copies.
  void Read(uint32_t group, BlockId id, std::span<std::byte> to, WorkerTeam* team = nullptr) const;
  void Write(uint32_t group, BlockId id, std::span<const std::byte> from,
             WorkerTeam* team = nullptr) const;

  // Carries out the copies in their order.
  void Copy(std::span<const KvCopy> copies, WorkerTeam* team = nullptr) const;
  void Shrink(const KvShrink& shrink, WorkerTeam* team = nullptr);
  // Faults in the places [begin, end) of group 0. The system may take their pages back until they
  // are written. REQUIRES: no place from `begin` on is in use.
  void Prepare(uint32_t begin, uint32_t end) const;

 private:
  struct Group {
    std::vector<uint32_t> places;  // [block]
    size_t block_bytes = 0;
    HugeBuffer blocks;
    HugeBuffer newest_keys;  // [max_sequences][newest_keys_bytes]
  };

  Status AddGroup(uint32_t block_count, size_t block_bytes);
  std::byte* StoredBlock(uint32_t group, BlockId id, size_t bytes) const;

  KvLayout layout_;
  uint32_t max_sequences_ = 0;
  std::vector<Group> groups_;  // By KvShrink::pool.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_KV_MEMORY_H_
