// CpuExpertRouter: the phase in which each row of a step chooses its experts.
//
// Workers share the router's product by panels and by tiles of rows. With few rows, each then chooses
// for all of them. With many, choosing is a second phase. Thread: as CpuStep.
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
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Every row also chooses the shared expert, if there is one. The result is the worker's own, and
  // the same for all workers.
  const ExpertGroups& Run(int worker, const Experts& experts, const BoundPart& part);

 private:
  static constexpr uint32_t kRowsAtOnce = 12;

  struct WorkerBuffers {
    float* input = nullptr;           // [kRowsAtOnce, d_model]
    std::byte* input_q = nullptr;     // Its int8 form.
    float* logits = nullptr;          // [experts]
    ExpertChoice* choices = nullptr;  // [kRedundantRows, choices of a row]
    ExpertGroups groups;
  };

  void Multiply(int worker, const Experts& experts, const BoundPart& part);
  // What the router reads of rows [begin, end), in the worker's buffer.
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
