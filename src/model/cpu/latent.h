// CpuLatent: the projections before and after multi-head latent attention (MLA). LatentShape in
// model/layers/attention.h has the formulas.
//
// MLA caches one compressed vector for each token, and this code never expands it. Instead, Project
// absorbs the keys' up-projection into the queries, and Expand applies the values' up-projection to
// the results. Between the two, CpuAttention computes ordinary attention with one KV head.
// Thread: all workers call Project and Expand together (CpuStep).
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
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Writes the queries [rows, q_width] and the keys [rows, head_dim] for `input`, both before RoPE.
  // These widths are those of `shape`, the operation of the sublayer `part`, which has the weights.
  // `input` is the normalized residual stream (CpuStream::Normalize).
  void Project(int worker, const Attention& shape, const BoundPart& part, const Activations& input,
               float* queries, float* keys);
  // Returns the input of the output projection, which is valid until the next Project. `attended`
  // is the result of attention, [rows, shape.attended_width()].
  Activations Expand(int worker, const Attention& shape, const BoundPart& part, float* attended);

 private:
  // One matrix multiplication for each head. `matrix` has the heads' matrices one below the other.
  // `in` is [rows, head_count, in_head_stride], and `out` is [rows, head_count, out_head_stride].
  struct HeadProducts {
    const PackedMatrix& matrix;
    uint32_t head_count;
    float* in;
    uint32_t in_head_stride;
    float* out;
    uint32_t out_head_stride;
  };
  struct WorkerBuffers {
    float* head = nullptr;        // [kRowsAtOnce, inputs of one head]
    std::byte* head_q = nullptr;  // Its int8 form.
  };
  static constexpr uint32_t kRowsAtOnce = 32;  // The most rows of one matrix multiplication.

  // Shares the products among the workers, and ends with a barrier. Calls finish(row, head) as soon
  // as that head of the row is computed.
  template <typename Finish>
  void MultiplyHeads(int worker, StepPhase phase, const HeadProducts& products, Finish finish);

  const ModelConfig& config_;
  CpuStep& step_;
  const uint32_t head_inputs_;   // The most inputs of a head's product; 0 if no layer is latent.
  float* compressed_ = nullptr;  // [rows, q_rank] The queries before their up-projection.
  // [rows, heads * (key_dim + rope.dim)] queries, and later [rows, heads * value_dim] results.
  float* heads_ = nullptr;
  std::byte* quantized_ = nullptr;  // The int8 form of compressed_, and later of the results.
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_LATENT_H_
