// CpuExperts: computes the mixture-of-experts sublayers ("parts") of a model.
// model/layers/experts.h has the formulas.
//
// All experts go through three phases together, with a barrier after each:
//   1. The router sorts the step's rows (tokens) into groups, by expert (expert_groups.h).
//   2. The gate and up projections. A worker first gathers the rows of a group into its own buffer.
//   3. The down projection. A worker takes some output columns of all experts, and adds them up.
// Weights of the type R8 multiply rotated inputs, so they need a phase for that before the third.
//
// With few rows and many workers, phase 3 would leave each worker too few columns to read the
// weights fast. The columns are then cut into wide strips, and several workers share the experts of
// a strip. The worker that finishes a strip adds up its results.
//
// Invariant: one worker adds all results for a column, in the order of the experts. So a row's bits
// depend neither on the workers nor on the other rows.
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_EXPERTS_H_
#define KVASIR_MODEL_CPU_EXPERTS_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/expert_groups.h"
#include "model/cpu/expert_router.h"
#include "model/cpu/gate_up.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuExperts {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;  // Profiles count the norm here.

  // `step` and `stream` must outlive this object.
  CpuExperts(const ModelConfig& config, const Weights& weights, CpuStep& step, CpuStream& stream);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Adds the part's result for `input` to the residual stream. `experts` is the operation of
  // `part`, which has the weights. `input` is the normalized residual stream
  // (CpuStream::Normalize).
  void Run(int worker, const Experts& experts, const BoundPart& part, const Activations& input);

 private:
  using Group = ExpertGroups::Group;

  // Rows in the three forms of Activations. A form that no expert's weights need is null.
  struct Buffer {
    float* values = nullptr;
    std::byte* quantized = nullptr;
    std::byte* rotated = nullptr;

    Activations Shaped(uint32_t rows, uint32_t cols) const {
      return {rows, cols, values, quantized, rotated};
    }
  };
  struct WorkerBuffers {
    Buffer gathered;  // [rows of a group, d_model]
    CpuGateUp gate_up;
    float* product = nullptr;  // [rows of a group, columns of a task] One expert's down projection.
    float* sums = nullptr;     // [rows, columns of a task] The weighted sum over the experts.
  };
  struct alignas(64) StripProgress {
    // The finished work, as DownCost counts it; 0 between phases.
    std::atomic<uint32_t> done_cost{0};
  };
  // The arguments that the private methods share while one worker computes one part.
  struct Job {
    int worker;
    const WorkerBuffers& own;
    const Experts& experts;
    const BoundPart& part;
    const ExpertGroups& groups;
  };

  Buffer TakeInput(size_t rows, ScratchLayout& scratch) const;
  Activations NormalizeForRouted(int worker, const BoundPart& part);
  // Phase 2. ShareBlocks calls body(group, begin, end) for ranges of blocks of 32 columns. If
  // experts are paged in from a file, RequestFrom reads ahead from the group `first` on, and Verify
  // checks them.
  template <typename Body>
  void ShareBlocks(const Job& job, Body body);
  void GateUp(const Job& job, const Activations& routed_input, const Activations& shared_input);
  void RequestFrom(const Job& job, const Group& first);
  void Verify(const PackedMatrix& matrix) const;
  // Phase 3. DownInPieces and DownPiece compute it in strips.
  Buffer ActivatedOf(const Experts& experts, const Group& group) const;
  Activations DownInput(const Job& job, const Group& group) const;
  void RotateActivated(const Job& job);
  void Down(const Job& job);
  void DownColumns(const Job& job, uint32_t first_col, uint32_t cols);
  void DownInPieces(const Job& job, Slice node);
  // Computes the share `cost` of a strip, whose total is the sum of DownCost over all groups.
  void DownPiece(const Job& job, uint32_t first_col, uint32_t cols, Slice cost);
  // An estimate of the time that the group's down projection takes, relative to other groups.
  uint32_t DownCost(const Job& job, const Group& group) const;
  PackedMatrix DownMatrix(const Job& job, const Group& group, uint32_t first_col,
                          uint32_t cols) const;
  void MultiplyDown(const Job& job, const Group& group, const PackedMatrix& down, float* out,
                    uint32_t stride);
  template <typename ProductOf>
  void AddProducts(const Job& job, uint32_t first_col, uint32_t cols, uint32_t stride,
                   ProductOf product_of);
  void AddBranches(const Job& job);

  CpuStep& step_;
  CpuStream& stream_;
  CpuExpertRouter router_;
  const uint32_t d_model_;
  const float norm_eps_;
  // The sum of the widths of one row's experts, at most; 0 if the model has no experts.
  const uint32_t max_active_width_;
  const uint32_t max_choices_;  // Experts for one row, including the shared one.
  // Some part has two branches with their own norms: the routed experts, and a dense network.
  const bool has_branches_;
  const bool float_inputs_;    // Some expert's weights multiply floats.
  const bool block_inputs_;    // Some multiply int8 in blocks of 32.
  const bool rotated_inputs_;  // Some multiply rotated int8.
  // The output of phase 2: the groups in order, each [rows, its expert's width].
  Buffer activated_;
  // These three are [rows, d_model], and exist only if has_branches_.
  Buffer routed_input_;
  float* routed_result_ = nullptr;
  float* dense_result_ = nullptr;
  float* products_ = nullptr;  // [rows of all groups, d_model] The down projections, with strips.
  // Indexed by the strip's first column / 32, because strips begin at multiples of 32.
  std::vector<StripProgress> strips_;
  std::vector<WorkerBuffers> own_;            // [workers]
  const std::optional<ExpertPaging> paging_;  // Set if experts are paged in from a file.
  std::vector<std::atomic<bool>> requested_;  // [experts] This part has asked the disk for it.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_EXPERTS_H_
