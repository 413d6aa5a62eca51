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
#include "model/gpu/kv_tables.h"
#include "model/gpu/step.h"
#include "model/position_table.h"
#include "model/scratch_layout.h"
#include "model/step_counters.h"
#include "model/weights.h"

namespace kvasir {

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
                                                   "query_growth_period",
                                                   "smooth_query_growth",
                                                   "yarn_without_rounding",
                                                   "qk_norm_across_heads",
                                                   "v_norm",
                                                   "v_from_k",
                                                   "output_bias",
                                                   "sinks",
                                                   "gate_matrix",
                                                   "gate_of_heads",
                                                   "gate_in_queries",
                                                   "kv_of_layer"};

  // `parts` are all of the model. They and the references must outlive this object.
  GpuAttention(std::span<const BoundPart> parts, const GpuKvTables& kv, GpuStep& step);
  void LayOut(ScratchLayout& layout);
  // Fills the table of RoPE's angles, for positions below `positions`. It takes TableBytes.
  Status Allocate(uint32_t positions);
  size_t TableBytes(uint32_t positions) const;

  // Divides the step's attention into pieces, and adds them to its input. `rows` are the step's.
  void Plan(const Batch& batch, std::span<const gpu::StepRow> rows);
  // Whether the plan has tiles of kManyRows, and whether one of so many rows can have them.
  bool HasManyRows(StepRowSet which) const;
  bool CanHaveManyRows(uint32_t rows) const;

  // The launches suit any plan for up to the stream's rows.
  void Launch(GpuStream& stream, const Attention& shape, const BoundPart& part) const {
    LaunchHeads(stream, shape, part);
    LaunchResult(stream, shape, part);
  }
  // Its first half stores the KV and prepares the queries. The second one attends, and multiplies the
  // result. Its stream may have fewer rows, if that still gathers x.
  void LaunchHeads(GpuStream& stream, const Attention& shape, const BoundPart& part) const;
  void LaunchResult(const GpuStream& stream, const Attention& shape, const BoundPart& part) const;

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
    bool is_in_tail;      // Some of its layers attend only with the rows that have logits.
    PlacedPlan plans[2];  // By StepRowSet.
  };

  uint32_t FindOrAddShape(const Attention& attention, uint32_t kv_group);
  void PlanRows(StepRowSet which, const Batch& batch, std::span<const gpu::StepRow> rows,
                Shape& shape);
  gpu::CollectParams::Gates GatesOf(const GpuStream& stream, const Attention& shape,
                                    const BoundPart& part) const;
  gpu::AttentionSite SiteOf(const Attention& shape, uint32_t layer) const;

  const GpuKvTables& kv_;
  GpuStep& step_;
  const PositionTable positions_;
  std::vector<Shape> shapes_;
  std::vector<uint32_t> shape_of_layer_;
  uint32_t first_tail_layer_ = UINT32_MAX;

  uint8_t* queries_ = nullptr;
  gpu::States states_ = {};
  gpu::Device::Memory position_table_;
  uint32_t position_count_ = 0;

  std::vector<uint32_t> order_;  // Of the step's sequences.
  std::vector<AttendedRun> runs_, ordered_runs_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_H_
