// CpuLatent: the products before and after latent attention (LatentShape, model/layers/attention.h).
//
// Between them, CpuAttention treats it as attention with one KV head. Thread: as CpuStep.
#ifndef KVASIR_MODEL_CPU_LATENT_H_
#define KVASIR_MODEL_CPU_LATENT_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/step.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuLatent {
 public:
  // Both references must outlive this object. It takes no scratch memory if no layer is latent.
  CpuLatent(const ModelConfig& config, CpuStep& step);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Writes the queries [rows, q_width] and the keys [rows, head_dim] for `input`, both before RoPE.
  void Project(int worker, const Attention& shape, const BoundPart& part, const Activations& input,
               float* queries, float* keys);
  // The input of the output product, from the weighted sums [rows, attended_width].
  Activations Expand(int worker, const Attention& shape, const BoundPart& part, float* attended);

 private:
  // One product for each head. `matrix` has the heads' rows in turn; head h of a row reads from
  // `in` + h * in_head on, and writes from `out` + h * out_head on.
  struct HeadProducts {
    const PackedMatrix& matrix;
    uint32_t head_count;
    float* in;
    uint32_t in_head;
    float* out;
    uint32_t out_head;
  };
  struct WorkerBuffers {
    float* head = nullptr;        // [kRowsAtOnce, inputs of one head]
    std::byte* head_q = nullptr;  // Its int8 form.
  };
  static constexpr uint32_t kRowsAtOnce = 32;

  // A phase. Calls finish(row, head) after each product.
  template <typename Finish>
  void MultiplyHeads(int worker, StepPhase phase, const HeadProducts& products, Finish finish);

  const ModelConfig& config_;
  CpuStep& step_;
  const uint32_t head_inputs_;   // The most inputs of a head's product; 0 if no layer is latent.
  float* compressed_ = nullptr;  // [rows, q_rank]
  // [rows, heads * (key_dim + rope.dim)] queries, and later [rows, heads * value_dim] results.
  float* heads_ = nullptr;
  std::byte* quantized_ = nullptr;  // The int8 form of compressed_, and later of the results.
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_LATENT_H_
