#include "model/cpu/layer_embedding.h"

#include <span>

#include "kernels/rows/row_ops.h"
#include "model/cpu/row_ops.h"

namespace kvasir {

CpuLayerEmbedding::CpuLayerEmbedding(const ModelConfig& config, const Weights& weights,
                                     CpuStep& step, CpuStream& stream)
    : config_(config),
      weights_(weights.layer_embedding()),
      step_(step),
      stream_(stream),
      width_(config.Largest<LayerEmbedding>(&LayerEmbedding::width)),
      looked_up_(step.worker_count()) {}

void CpuLayerEmbedding::LayOut(ScratchLayout& scratch) {
  if (width_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  embeddings_ = scratch.Take<float>(size_t{rows} * weights_.table.cols);
  gated_ = scratch.Take<float>(size_t{rows} * width_);
  gated_q_ = scratch.Take<std::byte>(ActivationBytes(rows, width_));
}

void CpuLayerEmbedding::LayOutWorker(int worker, ScratchLayout& scratch) {
  looked_up_[static_cast<size_t>(worker)] = scratch.Take<float>(weights_.table.cols);
}

void CpuLayerEmbedding::Embed(int worker) {
  if (width_ == 0) return;
  const Activations input = stream_.Normalize(worker, StepPhase::kEmbed, nullptr, {});
  const CpuStep::Product product = {&weights_.projection, embeddings_, weights_.table.cols};
  step_.Multiply(worker, StepPhase::kEmbed, input, {&product, 1});
  step_.ShareRows(worker, StepPhase::kEmbed, input.rows, [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) MixRow(worker, row);
  });
}

// Joins a row's projections with its token's row of the table.
void CpuLayerEmbedding::MixRow(int worker, uint32_t row) {
  const PackedMatrix& table = weights_.table;
  const std::span<float> looked_up(looked_up_[static_cast<size_t>(worker)], table.cols);
  const auto token = static_cast<uint32_t>(Index(step_.token(row)));
  UnpackRow(table, step_.image_row(row).empty() ? token : config_.images.padding_token, looked_up);
  step_.moved(worker).weights += PackedPanelBytes(table) / kPanelRows;
  const MixLayerEmbeddings mix = {embeddings_,          looked_up.data(), /*looked_up_stride=*/0,
                                  table.cols / width_,  width_,           config_.d_model,
                                  weights_.norm.data(), config_.norm_eps};
  mix.Run(CpuRowOps{step_.moved(worker)}, row, {0, table.cols});
}

void CpuLayerEmbedding::Run(int worker, const LayerEmbedding& /*shape*/, const BoundPart& part,
                            const Activations& input) {
  const CpuStep::Product gate = {&part.matrix(LayerEmbedding::kGate), gated_, width_};
  step_.Multiply(worker, StepPhase::kGateUp, input, {&gate, 1});
  const Activations gated = {input.rows, width_, gated_, gated_q_};
  step_.ShareRows(worker, StepPhase::kGateUp, input.rows, [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const std::span<float> values(RowOf(gated_, row, width_), width_);
      float* const all = RowOf(embeddings_, step_.place(row).batch_row, weights_.table.cols);
      GatedActivation(Activation::kGeluTanh, values, {RowOf(all, part.layer, width_), width_},
                      values);
      QuantizeRow(values, row, gated);
    }
  });
  stream_.AddProduct(worker, StepPhase::kDown, part.matrix(LayerEmbedding::kOutput), gated);
}

}  // namespace kvasir
