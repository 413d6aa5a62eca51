// GpuKvTables: tells the kernels of a step where the KV of its rows lies.
//
// Each sequence's block tables stay on the device, behind the step's input. The host keeps a copy, and
// sends only what has changed. Thread: the runner's.
#ifndef KVASIR_MODEL_GPU_KV_TABLES_H_
#define KVASIR_MODEL_GPU_KV_TABLES_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "gpu/attention_params.h"
#include "model/batch.h"
#include "model/gpu/kv_memory.h"
#include "model/gpu/step.h"

namespace kvasir {

class GpuKvTables {
 public:
  // Both references must outlive this object.
  GpuKvTables(GpuKvMemory& kv, GpuStep& step);
  // Before the step's input is allocated: no sequence will be longer than this.
  void Reserve(uint32_t positions);

  const KvLayout& layout() const { return kv_.layout(); }
  gpu::LayerKv KvOf(uint32_t layer) const;
  // With staged keys: the units that a step completes, and how many a step of so many rows can have.
  const gpu::InputList* complete_units() const { return input_.device(units_place_); }
  uint32_t MostCompleteUnits(uint32_t rows) const { return std::min(rows, kv_.max_passed_units()); }

  // Fills the step's rows, and adds the changes of the tables to its input. Rows beyond the batch get
  // no position. REQUIRES: the batch's sequences have different ids.
  void Plan(const Batch& batch, std::span<gpu::StepRow> rows);
  // After the input is sent: applies those changes.
  void Launch() const;

 private:
  uint32_t UpdateTables(const BatchSequence& sequence);
  uint32_t StageKeys(const BatchSequence& sequence, uint32_t table);

  GpuKvMemory& kv_;
  const GpuStep& step_;
  GpuStepInput& input_;
  const gpu::Kernel<gpu::PatchParams> patch_;
  const GpuStepInput::Place<gpu::InputList> units_place_;

  uint32_t table_blocks_ = 0;
  std::vector<BlockId> tables_;  // [sequences][groups][table_blocks_], as on the device.
  std::vector<gpu::WordRun> changes_;
  gpu::InputList sent_changes_ = {};
  std::vector<gpu::CompleteUnit> passed_units_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_KV_TABLES_H_
