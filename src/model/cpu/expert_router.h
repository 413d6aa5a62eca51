// CpuExpertRouter: the router of a mixture of experts, which chooses the experts for each row
// (token).
//
// First the workers share the matrix multiplication that gives the router's logits. If the step has
// few rows, each worker then chooses the experts of all rows itself, which saves a barrier.
// Otherwise they share the rows in a second phase.
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_EXPERT_ROUTER_H_
#define KVASIR_MODEL_CPU_EXPERT_ROUTER_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "kernels/rows/routing.h"
#include "model/config/model_config.h"
#include "model/cpu/expert_groups.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuExpertRouter {
 public:
  // `step` and `stream` must outlive this object.
  CpuExpertRouter(const ModelConfig& config, CpuStep& step, CpuStream& stream);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Returns the rows sorted by their experts. Every row also chooses the shared expert, if there is
  // one. Each worker gets its own copy of the same result, which is valid until its next Run.
  // `experts` is the operation of the sublayer `part`, which has the weights. The router reads its
  // input from the residual stream. REQUIRES: CpuStream::Normalize was called for `part`, so the
  // stream has the preceding sublayer's result.
  const ExpertGroups& Run(int worker, const Experts& experts, const BoundPart& part);

 private:
  static constexpr uint32_t kRowsAtOnce = 12;  // The most rows of one matrix multiplication.

  struct WorkerBuffers {
    float* input = nullptr;           // [kRowsAtOnce, d_model]
    std::byte* input_q = nullptr;     // Its int8 form.
    float* logits = nullptr;          // [experts]
    ExpertChoice* choices = nullptr;  // [CpuStep::kRedundantRows, choices of a row] For few rows.
    ExpertGroups groups;
  };

  void Multiply(int worker, const Experts& experts, const BoundPart& part);
  // Normalizes the rows [begin, end) of the residual stream into the worker's buffer.
  Activations Input(int worker, const Experts& experts, const BoundPart& part, uint32_t begin,
                    uint32_t end);
  void Choose(int worker, const Experts& experts, const BoundPart& part, uint32_t row,
              ExpertChoice* choices) const;

  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t d_model_;
  const uint32_t max_experts_;       // With the shared one.
  const uint32_t max_choices_;       // For one row.
  float* logits_ = nullptr;          // [rows, max_experts_]
  ExpertChoice* choices_ = nullptr;  // [rows, choices of a row]
  std::vector<WorkerBuffers> own_;   // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_EXPERT_ROUTER_H_
