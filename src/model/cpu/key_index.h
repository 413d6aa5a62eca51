// CpuKeyIndex: the indexer of sparse attention, which chooses the tokens that each row (token) of a
// step attends to. model/layers/key_index.h has the formulas.
//
// Every four tokens form a group with one index key. A row scores the keys of the complete groups
// before it, and sees the best groups and its own unfinished one. An early row has so few groups
// that it sees all tokens, and need not choose.
//
// Three phases, with a barrier after each, project the queries and keys, store the keys of
// completed groups in their KV blocks, and save the unfinished group. Two more phases score and
// choose. These two repeat for a few rows at a time, which bounds the memory for scores.
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_KEY_INDEX_H_
#define KVASIR_MODEL_CPU_KEY_INDEX_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/attention/attention.h"
#include "model/config/model_config.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/kv_memory.h"
#include "model/position_table.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuKeyIndex {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kNorm;  // Profiles count the norm here.

  // `states` keeps each sequence's unfinished group between steps. All references must outlive this
  // object.
  CpuKeyIndex(const ModelConfig& config, const KvMemory& kv, CpuStep& step, StateStaging& states);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // One thread calls this in each step, after CpuStep::Begin and before the workers start.
  void Plan();
  // Stores the index keys, and chooses the groups for the layer's attention, which runs next. It
  // adds nothing to the residual stream. `index` is the operation of `part`, which has the weights.
  // `input` is the normalized residual stream (CpuStream::Normalize).
  void Run(int worker, const KeyIndex& index, const BoundPart& part, const Activations& input);

  // The numbers of the groups that a row sees after the last Run, in order:
  // Attention::chosen_groups of them, and then its unfinished one. Returns null if the row sees all
  // tokens.
  const uint32_t* GroupsOf(uint32_t row) const {
    return Chooses(row) ? ListOf(row).data() : nullptr;
  }

 private:
  // The arguments that the private methods share while one worker computes one layer's index.
  struct Site {
    int worker;
    const KeyIndex& index;
    const BoundPart& part;
    const StateSite& state;
    uint32_t kv_group;  // The layer's group in the KV cache, which is not a group of tokens.
    size_t offset;      // Where the layer's index keys begin in a KV block.
  };

  // The row's own token counts too, and may complete a group.
  uint32_t CompleteGroups(uint32_t row) const {
    return (step_.place(row).position + 1) / kGroupTokens;
  }
  bool Chooses(uint32_t row) const {
    return step_.place(row).position >= DenseTokens(chosen_count_);
  }
  // The groups that the row has chosen, followed by its unfinished one.
  std::span<uint32_t> ListOf(uint32_t row) const {
    return {lists_ + size_t{row} * (chosen_count_ + 1), chosen_count_ + 1};
  }
  std::byte* KeyOf(const Site& site, uint32_t row, uint32_t group) const;
  void PrepareHeads(const Site& site, KeyIndex::Role norm, uint32_t row, uint32_t position,
                    std::span<float> heads) const;
  void StoreKey(const Site& site, uint32_t row);
  void Score(const Site& site, uint32_t row, uint32_t first_group, float* scores);
  void Choose(const Site& site, std::span<const uint32_t> rows);

  const ModelConfig& config_;
  const KvMemory& kv_;
  CpuStep& step_;
  StateStaging& states_;
  const PositionTable positions_;
  // Groups that a row chooses; 0 if the model has no sparse attention.
  const uint32_t chosen_count_;
  const uint32_t max_groups_;       // In the longest context.
  const uint32_t rows_at_once_;     // Rows that score and choose at a time.
  std::vector<uint32_t> choosing_;  // The rows that choose.
  float* queries_ = nullptr;        // [rows, heads * dim]
  float* scores_ = nullptr;         // [rows_at_once_, max_groups_]
  uint32_t* lists_ = nullptr;       // [rows, chosen_count_ + 1]
  std::vector<float*> angles_;      // [workers] The RoPE angles of one position.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_KEY_INDEX_H_
