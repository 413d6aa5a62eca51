// CpuLayerEmbedding: computes the LayerEmbedding parts of a model (model/layers/layer_embedding.h).
//
// The embeddings of all layers are made once, at the beginning of a step. A part then has three
// phases: the gate, its activation, and the output product. Thread: as CpuStep.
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
  static constexpr StepPhase kNormPhase = StepPhase::kFfnNorm;

  // All references must outlive this object.
  CpuLayerEmbedding(const ModelConfig& config, const Weights& weights, CpuStep& step,
                    CpuStream& stream);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Every worker calls this while the stream holds the embeddings. Does nothing without such parts.
  void Embed(int worker);
  // Adds the part's result for `input` to the stream.
  void Run(int worker, const LayerEmbedding& shape, const BoundPart& part,
           const Activations& input);

 private:
  void MixRow(int worker, uint32_t row);

  const ModelConfig& config_;
  const LayerEmbeddingWeights& weights_;
  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t width_;           // 0: the model has no such parts.
  float* embeddings_ = nullptr;    // [batch rows, layers * width]
  float* gated_ = nullptr;         // [rows, width]
  std::byte* gated_q_ = nullptr;   // Its int8 form.
  std::vector<float*> looked_up_;  // [workers][layers * width] A row of the table.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_LAYER_EMBEDDING_H_
