// CpuLayerEmbedding: computes per-layer embeddings (Gemma 4 E2B), with which each layer gets its
// own embedding of the token. model/layers/layer_embedding.h has the formulas.
//
// Embed makes the embeddings of all layers once, at the beginning of a step. Each layer then has a
// sublayer ("part") with three phases: the gate's projection, its activation times the layer's
// embedding, and the output projection.
// Thread: all workers call Embed and Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_LAYER_EMBEDDING_H_
#define KVASIR_MODEL_CPU_LAYER_EMBEDDING_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuLayerEmbedding {
 public:
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;  // Profiles count the norm here.

  // All references must outlive this object.
  CpuLayerEmbedding(const ModelConfig& config, const Weights& weights, CpuStep& step,
                    CpuStream& stream);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Does nothing if the model has no such parts. REQUIRES: the residual stream holds the token
  // embeddings, so CpuStream::EmbedRow has run in this step, and no layer has.
  void Embed(int worker);
  // Adds the part's result for `input` to the residual stream. `shape` is the operation of `part`,
  // which has the weights. `input` is the normalized residual stream (CpuStream::Normalize).
  // REQUIRES: Embed was called in this step.
  void Run(int worker, const LayerEmbedding& shape, const BoundPart& part,
           const Activations& input);

 private:
  void MixRow(int worker, uint32_t row);

  const ModelConfig& config_;
  const LayerEmbeddingWeights& weights_;
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t width_;           // The width of one layer's embedding; 0 if the model has none.
  float* embeddings_ = nullptr;    // [rows, layers * width] Indexed by RowPlace::batch_row.
  float* gated_ = nullptr;         // [rows, width] The input of the output projection.
  std::byte* gated_q_ = nullptr;   // Its int8 form.
  std::vector<float*> looked_up_;  // [workers][layers * width] One token's entry in the table.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_LAYER_EMBEDDING_H_
