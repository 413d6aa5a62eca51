// GpuAttention: launches the kernels of the Attention parts (model/layers/attention.h), which also
// store their KV.
#ifndef KVASIR_MODEL_GPU_ATTENTION_H_
#define KVASIR_MODEL_GPU_ATTENTION_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "model/batch.h"
#include "model/gpu/attention_kernels.h"
#include "model/gpu/attention_pieces.h"
#include "model/gpu/kv_memory.h"
#include "model/gpu/step.h"
#include "model/position_table.h"
#include "model/scratch_layout.h"
#include "model/step_counters.h"
#include "model/weights.h"

namespace kvasir {

// The rows whose attention a layer computes. The last one needs only those with logits.
enum class AttendedRows : uint8_t { kAll, kWithLogits };

class GpuAttention {
 public:
  // The settings that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"head_count",
                                                   "kv_head_count",
                                                   "head_dim",
                                                   "window",
                                                   "rope_dim",
                                                   "rope_pairing",
                                                   "rope_base",
                                                   "rope_factor",
                                                   "yarn_original_context",
                                                   "yarn_beta_fast",
                                                   "yarn_beta_slow",
                                                   "rope_divisors",
                                                   "rope_magnitude",
                                                   "attention_scale",
                                                   "attention_cap",
                                                   "qk_norm",
                                                   "qkv_bias",
                                                   "fused_qkv",
                                                   "query_growth_rate",
                                                   "query_growth_period"};

  // Both references must outlive this object.
  GpuAttention(const GpuKvMemory& kv, GpuStep& step);
  void LayOut(ScratchLayout& layout);
  // Fills the table of RoPE's angles, for positions below `positions`. It takes TableBytes.
  Status Allocate(uint32_t positions);
  size_t TableBytes(uint32_t positions) const;

  // Divides the step's attention into pieces, and adds them to its input. `rows` are the step's.
  void Plan(const Batch& batch, std::span<const gpu::StepRow> rows);
  // Whether the plan has tiles of kManyRows, and whether one of so many rows can have them.
  bool HasManyRows(AttendedRows which) const;
  bool CanHaveManyRows(uint32_t rows) const;

  // Stores the KV of the heads in the step's projected(), and prepares their queries.
  void LaunchHeads(uint32_t rows, const Attention& shape, const BoundPart& part) const;
  // Attends, and multiplies the result. The launches suit any plan for up to `rows` rows, but
  // without `has_many_rows` only one that has no such tiles.
  void LaunchResult(AttendedRows which, uint32_t rows, bool has_many_rows, const Attention& shape,
                    const BoundPart& part) const;

  // Adds the bytes of KV that the kernels of all layers read and write by their construction.
  void Count(const Batch& batch, StepCounters& counters) const;

 private:
  // Where the kernels find a plan: the pieces by TileKind, and the states of the rows.
  struct PlanLists {
    gpu::InputList pieces[2];
    gpu::InputList states;
  };
  struct PlacedPlan {
    GpuStepInput::Place<PlanLists> lists;
    uint64_t read_units = 0;  // In the last step, for each KV head.
  };
  // The layers that have the same kernels and pieces.
  struct Shape {
    const Attention& attention;
    uint32_t kv_group;
    AttentionKernels kernels;
    AttentionPieces pieces;
    PlacedPlan plans[2];  // By AttendedRows.
  };

  uint32_t FindOrAddShape(const Attention& attention, uint32_t kv_group);
  void PlanRows(AttendedRows which, const Batch& batch, std::span<const gpu::StepRow> rows,
                Shape& shape);
  gpu::AttentionSite SiteOf(const Attention& shape, uint32_t layer) const;

  const GpuKvMemory& kv_;
  GpuStep& step_;
  const PositionTable positions_;
  std::vector<Shape> shapes_;
  std::vector<uint32_t> shape_of_layer_;
  uint32_t last_layer_ = 0;  // That has attention.

  uint8_t* queries_ = nullptr;
  gpu::States states_ = {};
  gpu::Device::Memory position_table_;
  uint32_t position_count_ = 0;

  std::vector<uint32_t> order_;  // Of the step's sequences.
  std::vector<AttendedRun> runs_, ordered_runs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_H_
