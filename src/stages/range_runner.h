// RangeRunner: computes a range of a model's layers, and keeps their slice of every KV block.
//
// In pipeline parallelism, the server has one for the first layers, and each stage has one for its
// own. All of them use the KV groups and block numbers of the whole model. Here, `whole` is always
// the KV layout of the whole model.
// Thread: one at a time.
#ifndef KVASIR_STAGES_RANGE_RUNNER_H_
#define KVASIR_STAGES_RANGE_RUNNER_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "model/cpu/runner.h"
#include "stages/messages.h"

namespace kvasir {

// Finds the bytes of some layers in a block of the whole model. That is the form in which the KV
// stores (src/store) keep a block.
class KvSlicer {
 public:
  struct Slice {
    size_t offset = 0;      // In the whole block.
    size_t bytes = 0;       // 0 if these layers have nothing in that section of the block.
    size_t own_offset = 0;  // In the smaller block, or recurrent state, that has only these layers.
  };

  KvSlicer(const ModelConfig& config, const KvLayout& whole, LayerRange layers);
  // REQUIRES: id.group < whole.stored_group_count().
  Slice Of(const stages::SliceId& id) const;

 private:
  std::vector<Slice> kv_;          // By KV group.
  std::vector<Slice> index_keys_;  // By KV group; only sparse attention has them.
  Slice state_;                    // Within a whole recurrent state.
  // The stores keep a state as several pieces of a block's size.
  size_t piece_bytes_ = 0;
  uint32_t piece_count_ = 0;
};

class RangeRunner {
 public:
  // The layers are those of `weights`. It and `team` must outlive the runner. `sizes` says how many
  // blocks and states to allocate, and how large a step may be; its kv_types are not read. Fails
  // with kResourceExhausted if the memory cannot be had. REQUIRES: `whole` passes
  // KvLayout::Validate, and sizes.block_counts has an entry for each of its groups.
  static StatusOr<std::unique_ptr<RangeRunner>> Create(const ModelConfig& config,
                                                       const Weights& weights,
                                                       const KvLayout& whole,
                                                       const stages::Allocate& sizes,
                                                       WorkerTeam& team);
  // The KV and working memory that such a runner takes once all of its blocks are in use.
  static StatusOr<uint64_t> BytesFor(const ModelConfig& config, const Weights& weights,
                                     const KvLayout& whole, const stages::Allocate& sizes,
                                     WorkerTeam& team);

  // Steps run through its RunLayers and RunHead.
  CpuModelRunner& cpu() const { return *cpu_; }
  // Carries out the whole model's `copies` on this range's slices.
  void CopyKv(std::span<const KvCopy> copies);
  // This range's slice of a block, in its KV memory. It is empty if the range has nothing there.
  // REQUIRES: the block exists.
  std::span<std::byte> SliceOf(const stages::SliceId& id) const;

 private:
  RangeRunner(const KvLayout& whole, KvSlicer slicer, std::unique_ptr<CpuModelRunner> cpu);

  const KvLayout whole_;
  const KvSlicer slicer_;
  const std::unique_ptr<CpuModelRunner> cpu_;
  std::vector<KvCopy> own_copies_;  // CopyKv's buffer for the copies that concern these layers.
};

// Measures the tokens/s with which `team` prefills the first layer that a stage can have
// (MinServerLayersOf). It loads that layer for a moment with the options `loading`. Only the ratios
// between machines mean something. If the model has no further layer, there are no ranges to
// choose, and it returns 1 without measuring.
StatusOr<double> MeasureSpeed(const GgufFile& file, const ModelConfig& config,
                              WeightsLoadOptions loading, WorkerTeam& team);

}  // namespace kvasir

#endif  // KVASIR_STAGES_RANGE_RUNNER_H_
