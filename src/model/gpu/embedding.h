// GpuEmbedding: launches the kernels that begin a step's residual stream, and those of the
// LayerEmbedding parts (model/layers/layer_embedding.h). It also sends the rows of images.
#ifndef KVASIR_MODEL_GPU_EMBEDDING_H_
#define KVASIR_MODEL_GPU_EMBEDDING_H_

#include <cstdint>
#include <string_view>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "model/batch.h"
#include "model/gpu/feed_forward.h"
#include "model/gpu/step.h"

namespace kvasir {

class GpuEmbedding {
 public:
  // The settings of LayerEmbedding that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"layer_embedding_width"};

  // All references must outlive this object.
  GpuEmbedding(const Weights& weights, const GpuFeedForward& feed_forward, GpuStep& step);
  void LayOut(ScratchLayout& layout);
  Status Allocate();

  // These launches depend on the batch, so no graph has them.
  void Begin(const Batch& batch, uint32_t rows);
  // The vectors that the batch's images have for each row: one to begin with, and one for each of the
  // first layers. AddImageRows adds those of a layer after it. REQUIRES: the stream has all rows.
  uint32_t ImageDepth(const Batch& batch) const;
  void AddImageRows(const Batch& batch, uint32_t layer, GpuStream& stream);

  void Launch(GpuStream& stream, const LayerEmbedding& shape, const BoundPart& part) const;

 private:
  void LookUp(const PackedMatrix& table, uint32_t rows, float scale, float* to) const;
  void EmbedLayers(GpuStream stream) const;
  void SendImageRows(const Batch& batch, uint32_t depth, float* to);

  const Weights& weights_;
  const GpuFeedForward& feed_forward_;
  GpuStep& step_;
  const uint32_t width_;
  float* by_layer_ = nullptr;  // [rows][layers][width]
  HugeBuffer image_rows_;      // [rows][d_model], on the host.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_EMBEDDING_H_
