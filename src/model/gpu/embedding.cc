#include "model/gpu/embedding.h"

#include <algorithm>

#include "gpu/matrices.h"
#include "model/image_rows.h"

namespace kvasir {

GpuEmbedding::GpuEmbedding(const Weights& weights, const GpuFeedForward& feed_forward,
                           GpuStep& step)
    : weights_(weights), feed_forward_(feed_forward), step_(step), width_(step.config().d_model) {
  gpu::EmbedKernel(step.device(), weights.token_embedding().format);
  if (step.config().images.has_grid()) step.Require<AddRows>();  // Only those have deep images.
  if (step.config().embedding_norm) step.Require<NormalizeInPlace>();
  if (weights.layer_embedding().table.rows == 0) return;
  gpu::EmbedKernel(step.device(), weights.layer_embedding().table.format);
  step.Require<MixLayerEmbeddings>();
}

void GpuEmbedding::LayOut(ScratchLayout& layout) {
  by_layer_ =
      layout.Take<float>(size_t{step_.limits().max_rows} * weights_.layer_embedding().table.cols);
}

Status GpuEmbedding::Allocate() {
  KV_ASSIGN_OR_RETURN(image_rows_,
                      HugeBuffer::Allocate(sizeof(float) * step_.limits().max_rows * width_));
  return OkStatus();
}

void GpuEmbedding::LookUp(const PackedMatrix& table, uint32_t rows, float scale, float* to) const {
  const gpu::Matrix& sent = step_.weights().stack(table).matrices.front();
  step_.device().Launch(gpu::EmbedKernel(step_.device(), table.format), {rows, sent.slabs, 1, 0},
                        {sent, &step_.input().device_rows()->token,
                         sizeof(gpu::StepRow) / sizeof(uint32_t), scale, to});
}

void GpuEmbedding::Begin(const Batch& batch, uint32_t rows) {
  const ModelConfig& config = step_.config();
  const auto scale = static_cast<float>(config.embedding_scale);
  const GpuStream stream = {StepRowSet::kAll, rows};
  float* const x = step_.x(StepRowSet::kAll);
  LookUp(weights_.token_embedding(), rows, config.embedding_norm ? 1 : scale, x);
  if (config.embedding_norm)
    step_.ForRows(stream, NormalizeInPlace{x, width_, width_, nullptr, config.norm_eps, scale});
  if (ImageDepth(batch) > 0) SendImageRows(batch, 0, x);
  if (weights_.layer_embedding().table.rows != 0) EmbedLayers(stream);
}

void GpuEmbedding::EmbedLayers(GpuStream stream) const {
  const ModelConfig& config = step_.config();
  const auto& [table, projection, norm] = weights_.layer_embedding();
  const GpuWeights::Stack& stack = step_.weights().stack(projection);
  const gpu::Activations x = step_.ActivationsFor(stack, stream.rows);
  step_.Normalize(stream, /*norm=*/{}, x);
  step_.Multiply(stack, x, by_layer_);
  LookUp(table, stream.rows, 1, step_.projected());
  const auto width = static_cast<uint32_t>(norm.size());
  step_.ForRows(stream,
                MixLayerEmbeddings{by_layer_, step_.projected(), table.cols, table.cols / width,
                                   width, width_, step_.weights().vector(norm), config.norm_eps});
}

void GpuEmbedding::Launch(GpuStream& stream, const LayerEmbedding& shape,
                          const BoundPart& part) const {
  gpu::ActivateParams params = {};
  params.gate_stride = step_.Project(stream, part, LayerEmbedding::kGate).outputs;
  params.gates = step_.projected();
  params.ups = by_layer_ + size_t{part.layer} * shape.width;
  params.up_stride = weights_.layer_embedding().table.cols;
  params.up_rows = step_.sources(stream.which);
  params.activation = Activation::kGeluTanh;
  const GpuWeights::Stack& output = step_.weights().stack(part.matrix(LayerEmbedding::kOutput));
  step_.Multiply(output, feed_forward_.Activate(params, output, stream.rows), step_.result());
}

uint32_t GpuEmbedding::ImageDepth(const Batch& batch) const {
  size_t floats = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    for (const BatchImage& image : sequence.images) {
      if (image.end() <= sequence.start || image.begin >= sequence.start + sequence.tokens.size())
        continue;
      floats = std::max(floats, image.values.size() / image.rows);
    }
  }
  return static_cast<uint32_t>(floats / width_);
}

// Neighbouring rows go in one copy. The first vectors replace only their own rows. Later ones are added
// to all rows, so the others get -0, which changes no sum.
void GpuEmbedding::SendImageRows(const Batch& batch, uint32_t depth, float* to) {
  float* const staged = reinterpret_cast<float*>(image_rows_.data());
  size_t begin = 0, end = 0;  // The floats that are staged, and not sent yet.
  const auto send = [&] {
    step_.device().Copy(to + begin, staged + begin, (end - begin) * sizeof(float));
  };
  for (const BatchSequence& sequence : batch.sequences) {
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i, end += width_) {
      const std::span<const float> image = ImageRowAt(sequence.images, sequence.start + i);
      if (size_t{depth} * width_ < image.size()) {
        std::copy_n(&image[size_t{depth} * width_], width_, staged + end);
      } else if (depth > 0) {
        std::fill_n(staged + end, width_, -0.0F);
      } else {
        send();
        begin = end + width_;
      }
    }
  }
  send();
}

void GpuEmbedding::AddImageRows(const Batch& batch, uint32_t layer, GpuStream& stream) {
  // On the CPU, a result that needs no norm or scale has joined the stream by now.
  if (AllPartsAddPlainly(step_.config()))
    step_.Normalize(stream, /*norm=*/{}, {.rows = stream.rows, .columns = width_});
  step_.device().Synchronize();  // The last rows must have left the host.
  SendImageRows(batch, layer + 1, step_.projected());
  step_.ForRows(stream, AddRows{step_.x(StepRowSet::kAll), step_.projected(), width_});
}

}  // namespace kvasir
