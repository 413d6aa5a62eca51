// GpuKvMemory: the KV blocks and recurrent states on a device, and their copies.
//
// They have the CPU's bytes, so one can be computed on either and used on the other. Copies to and
// from the host go through the device's second queue, while steps run. A step waits for that queue, on
// the device, only if it uses a block that is being loaded, or writes to one that is being saved.
// Thread: that of the device.
#ifndef KVASIR_MODEL_GPU_KV_MEMORY_H_
#define KVASIR_MODEL_GPU_KV_MEMORY_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/attention_params.h"
#include "gpu/device.h"
#include "kv/layout.h"
#include "kv/sizing.h"
#include "model/batch.h"
#include "model/runner.h"
#include "model/state_plan.h"

namespace kvasir {

class GpuKvMemory {
 public:
  // `max_sequences` is one more than the largest SequenceId. `device` must outlive the memory.
  GpuKvMemory(KvLayout layout, uint32_t max_sequences, const StepLimits& limits,
              gpu::Device& device);
  ~GpuKvMemory();
  GpuKvMemory(const GpuKvMemory&) = delete;
  GpuKvMemory& operator=(const GpuKvMemory&) = delete;
  // `block_counts` is by group. Counts of states that are 0 mean one for each sequence.
  Status Allocate(std::span<const uint32_t> block_counts, StateCounts states);
  // What it takes beside the blocks and states.
  size_t staged_bytes() const {
    return size_t{max_sequences_ + max_passed_units_} * layout_.newest_keys_bytes();
  }

  const KvLayout& layout() const { return layout_; }
  uint32_t max_sequences() const { return max_sequences_; }
  // The first group has no window, so no sequence is longer than this.
  uint64_t held_tokens() const { return pools_.front().copies.size() * layout_.block_tokens; }
  gpu::LayerKv KvOf(uint32_t layer) const;  // Without its table_offset.
  StatePools state_pools() const {
    return {pools_[layout_.state_group()].blocks, pools_[layout_.inputs_pool()].blocks};
  }

  // Staged keys are units of f16 keys. Each SequenceId has one for its newest keys, and then follow
  // those that one step passes.
  uint32_t max_passed_units() const { return max_passed_units_; }
  void CopyStagedKeys(uint32_t from, uint32_t to);

  // Kernels that are launched after this call see all earlier copies of the batch's blocks.
  void WaitForCopiesOf(const Batch& batch);
  void EndStep() { main_has_copies_ = false; }  // After the first queue has become empty.

  // As in ModelRunner.
  void Copy(std::span<const KvCopy> copies);
  void Read(uint32_t group, BlockId block, std::span<std::byte> to);
  void Write(uint32_t group, BlockId block, std::span<const std::byte> from);
  size_t UnfinishedCopies();
  // These copy a block of group 0 before they return. REQUIRES: Read and Write are never called.
  void ReadAtOnce(BlockId block, std::span<std::byte> to);
  void WriteAtOnce(BlockId block, std::span<const std::byte> from);

 private:
  // Copies in the second queue are numbered from 1 on.
  struct LastCopies {
    uint64_t load = 0, any = 0;
  };
  struct Pool {
    std::byte* blocks = nullptr;
    size_t block_bytes = 0;
    std::vector<LastCopies> copies;  // [blocks]
    std::byte* staged = nullptr;
    size_t staged_bytes = 0;  // Size of one unit in all layers.
  };

  // The newest copy that must end before a block is read, or written.
  uint64_t Hindrance(uint32_t pool, BlockId block, bool writes) const;
  uint64_t HindranceOf(const BatchSequence& sequence) const;
  void WaitFor(uint64_t copy);
  std::byte* StartCopy(uint32_t group, BlockId block, size_t bytes, bool loads);

  const KvLayout layout_;
  gpu::Device& device_;
  const uint32_t max_sequences_;
  const uint32_t max_passed_units_;

  gpu::Device::Memory memory_;
  std::vector<Pool> pools_;  // The groups; with states, then those and the newest inputs.
  // Numbers of copies: the last one; the last load; the last that is known to have ended; the last that
  // the first queue waits for; and the last before the device's mark.
  uint64_t started_ = 0, last_load_ = 0, ended_ = 0, awaited_ = 0, marked_ = 0;
  gpu::Device::Mark mark_;
  bool main_has_copies_ = false;  // The second queue must wait for them.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_KV_MEMORY_H_
