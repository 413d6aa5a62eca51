// CpuExperts: computes the Experts parts of a model (model/layers/experts.h).
//
// Three phases, which all experts share: the router, gate and up, then down. R8 adds one before down,
// which rotates its input. For gate and up a worker copies the rows of a group (cpu/expert_groups.h)
// into its own cache. For down it takes some columns of all experts, and adds their results in the
// order of the experts. With few rows and many workers it takes wider pieces of a few experts, and the
// last worker of a strip of columns adds them in that order. So no sum crosses workers, and a row's
// bits do not depend on the other rows.
// Thread: as CpuStep.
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
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;

  // `step` and `stream` must outlive this object.
  CpuExperts(const ModelConfig& config, const Weights& weights, CpuStep& step, CpuStream& stream);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Adds the part's result for `input` to the stream.
  void Run(int worker, const Experts& experts, const BoundPart& part, const Activations& input);

 private:
  using Group = ExpertGroups::Group;

  // Rows in the forms that the experts need; the others are null.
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
    float* product = nullptr;  // [rows of a group, columns of a claim]
    float* sums = nullptr;     // [rows, columns of a claim]
  };
  struct alignas(64) StripProgress {
    std::atomic<uint32_t> done_cost{0};  // 0 between phases.
  };
  // One worker's view of the part that is being computed.
  struct Job {
    int worker;
    const WorkerBuffers& own;
    const Experts& experts;
    const BoundPart& part;
    const ExpertGroups& groups;
  };

  Buffer TakeInput(size_t rows, ScratchLayout& scratch) const;
  Activations NormalizeForRouted(int worker, const BoundPart& part);
  template <typename Body>
  void ShareBlocks(const Job& job, Body body);
  void GateUp(const Job& job, const Activations& routed_input, const Activations& shared_input);
  void RequestFrom(const Job& job, const Group& first);
  void Verify(const PackedMatrix& matrix) const;
  Buffer ActivatedOf(const Experts& experts, const Group& group) const;
  Activations DownInput(const Job& job, const Group& group) const;
  void RotateActivated(const Job& job);
  void Down(const Job& job);
  void DownColumns(const Job& job, uint32_t first_col, uint32_t cols);
  void DownInPieces(const Job& job, Slice node);
  void DownPiece(const Job& job, uint32_t first_col, uint32_t cols, Slice cost);
  uint32_t DownCost(const Job& job, const Group& group) const;
  PackedMatrix DownMatrix(const Job& job, const Group& group, uint32_t first_col,
                          uint32_t cols) const;
  void MultiplyDown(const Job& job, const Group& group, const PackedMatrix& down, float* out,
                    uint32_t stride);
  template <typename ProductOf>
  void AddProducts(const Job& job, uint32_t first_col, uint32_t cols, uint32_t stride,
                   ProductOf product_of);
  void JoinBranches(const Job& job);

  CpuStep& step_;
  CpuStream& stream_;
  CpuExpertRouter router_;
  const uint32_t d_model_;
  const float norm_eps_;
  const uint32_t max_active_width_;  // 0: the model has no experts.
  const uint32_t max_choices_;       // Experts for one row, including the shared one.
  const bool has_branches_;          // Some experts are beside a dense network.
  const bool float_inputs_;          // Which forms some expert multiplies.
  const bool block_inputs_;
  const bool rotated_inputs_;
  Buffer activated_;                   // The groups in order, each [rows, its expert's width].
  Buffer routed_input_;                // [rows, d_model], if has_branches_
  float* routed_result_ = nullptr;     // likewise
  float* dense_result_ = nullptr;      // likewise
  float* products_ = nullptr;          // [sorted choices of a few rows, d_model]
  std::vector<StripProgress> strips_;  // By the strip's first block of columns.
  std::vector<WorkerBuffers> own_;     // [workers]
  const std::optional<ExpertPaging> paging_;
  std::vector<std::atomic<bool>> requested_;  // [experts] in this part, if paging_
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_EXPERTS_H_
