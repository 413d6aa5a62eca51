// GpuKvMemory: the KV blocks on a device, their copies, and where the KV of a step's rows lies.
//
// Blocks have the CPU's bytes, so one can be computed on either and used on the other. They are
// copied in the device's second queue, while steps run. A step that uses a block which is still being
// copied waits, on the device, until all copies have ended. Other steps do not wait.
// Thread: the runner's.
#ifndef KVASIR_MODEL_GPU_KV_MEMORY_H_
#define KVASIR_MODEL_GPU_KV_MEMORY_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/attention_params.h"
#include "gpu/device.h"
#include "kv/layout.h"
#include "model/batch.h"
#include "model/gpu/step.h"

namespace kvasir {

class GpuKvMemory {
 public:
  // `max_sequences` is one more than the largest SequenceId. `layout` and `step` must outlive it.
  GpuKvMemory(const KvLayout& layout, uint32_t max_sequences, GpuStep& step);
  Status Allocate(std::span<const uint32_t> block_counts);
  // What it takes beside the blocks.
  size_t staged_bytes() const {
    return size_t{max_sequences_ + max_passed_units_} * layout_.newest_keys_bytes();
  }

  const KvLayout& layout() const { return layout_; }
  gpu::LayerKv KvOf(uint32_t layer) const;

  // Fills the step's rows and adds their block tables to its input. Rows beyond the batch get no
  // position. The step's kernels then see all earlier copies of their blocks.
  void BeginStep(const Batch& batch, std::span<gpu::StepRow> rows);
  // After the step's kernels have ended.
  void EndStep();
  // With staged keys: the units that a step completes, and how many a step of so many rows can have.
  const gpu::InputList* complete_units() const { return input_.device(units_place_); }
  uint32_t MostCompleteUnits(uint32_t rows) const { return std::min(rows, max_passed_units_); }

  // As in ModelRunner.
  void Copy(std::span<const KvCopy> copies);
  void Read(uint32_t group, BlockId block, std::span<std::byte> to);
  void Write(uint32_t group, BlockId block, std::span<const std::byte> from);
  size_t UnfinishedCopies();

 private:
  struct Group {
    std::byte* blocks = nullptr;
    size_t block_bytes = 0;
    // Staged keys: an f16 unit for each SequenceId (its newest keys), then those that a step passes.
    std::byte* staged = nullptr;
    size_t staged_bytes = 0;    // Size of one unit in all layers.
    std::vector<bool> copying;  // [blocks] Read or Write may still use it.
  };

  uint32_t AddTable(const BatchSequence& sequence, uint32_t group);
  uint32_t StageKeys(const BatchSequence& sequence);
  void CopyStagedKeys(uint32_t from, uint32_t to);
  void ForgetCopies();

  const KvLayout& layout_;
  gpu::Device& device_;
  GpuStepInput& input_;
  const uint32_t max_sequences_;
  const uint32_t max_passed_units_;  // Of staged keys, in one step.
  const GpuStepInput::Place<gpu::InputList> units_place_;

  gpu::Device::Memory memory_;
  std::vector<Group> groups_;
  std::vector<gpu::CompleteUnit> passed_units_;
  bool has_copies_ = false;    // Some block is marked as copying.
  bool needs_copies_ = false;  // The next step uses KV whose copy may not have ended.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_KV_MEMORY_H_
