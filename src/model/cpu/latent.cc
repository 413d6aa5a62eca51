#include "model/cpu/latent.h"

#include <algorithm>
#include <span>

#include "kernels/rows/row_ops.h"

namespace kvasir {

CpuLatent::CpuLatent(const ModelConfig& config, CpuStep& step)
    : config_(config),
      step_(step),
      head_inputs_(config.Largest<Attention>([](const Attention& shape) {
        return std::max(shape.latent.kv_rank, shape.latent.key_dim);
      })),
      own_(step.worker_count()) {}

void CpuLatent::LayOut(ScratchLayout& scratch) {
  if (head_inputs_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  const uint32_t q_rank =
      config_.Largest<Attention>([](const Attention& shape) { return shape.latent.q_rank; });
  const uint32_t queries = config_.Largest<Attention>([](const Attention& shape) {
    return shape.head_count * (shape.latent.key_dim + shape.rope.dim);
  });
  const uint32_t results = config_.Largest<Attention>(
      [](const Attention& shape) { return shape.head_count * shape.latent.value_dim; });
  compressed_ = scratch.Take<float>(size_t{rows} * q_rank);
  heads_ = scratch.Take<float>(size_t{rows} * std::max(queries, results));
  quantized_ = scratch.Take<std::byte>(ActivationBytes(rows, std::max(q_rank, results)));
}

void CpuLatent::LayOutWorker(int worker, ScratchLayout& scratch) {
  if (head_inputs_ == 0) return;
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.head = scratch.Take<float>(size_t{kRowsAtOnce} * head_inputs_);
  own.head_q = scratch.Take<std::byte>(ActivationBytes(kRowsAtOnce, head_inputs_));
}

template <typename Finish>
void CpuLatent::MultiplyHeads(int worker, StepPhase phase, const HeadProducts& products,
                              Finish finish) {
  const WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  const uint32_t heads = products.head_count;
  const uint32_t runs = (step_.rows() + kRowsAtOnce - 1) / kRowsAtOnce;
  PackedMatrix matrix = products.matrix;
  matrix.rows /= heads;
  const size_t head_bytes = PackedBytes(matrix);
  const Slice node = step_.team().NodeOf(worker);
  const Slice own_heads = node.Of(heads);
  step_.ShareAmong(
      node, worker, phase, own_heads.size() * runs, 1, [&](uint32_t begin, uint32_t end) {
        for (uint32_t unit = begin; unit < end; ++unit) {
          const uint32_t head = own_heads.begin + unit / runs;
          const uint32_t first = unit % runs * kRowsAtOnce;
          const Activations input = Activations{std::min(kRowsAtOnce, step_.rows() - first),
                                                matrix.cols, own.head, own.head_q}
                                        .OnlyFor(matrix);
          for (uint32_t i = 0; i < input.rows; ++i) {
            const float* const from =
                RowOf(products.in, (first + i) * heads + head, products.in_head_stride);
            std::copy_n(from, input.cols, RowOf(own.head, i, input.cols));
            QuantizeRow({from, input.cols}, i, input);
          }
          matrix.bytes = products.matrix.bytes + head * head_bytes;
          MatMulPanels(matrix, input, 0, matrix.panel_count(), Store::kAssign,
                       RowOf(products.out, first * heads + head, products.out_head_stride),
                       size_t{heads} * products.out_head_stride);
          if (first == 0) step_.moved(worker).weights += head_bytes;
          for (uint32_t i = 0; i < input.rows; ++i) finish(first + i, head);
        }
      });
}

void CpuLatent::Project(int worker, const Attention& shape, const BoundPart& part,
                        const Activations& input, float* queries, float* keys) {
  const LatentShape& latent = shape.latent;
  const bool compresses = latent.q_rank != 0;
  const uint32_t query_dim = latent.key_dim + shape.rope.dim;
  const CpuStep::Product to_heads = {&part.matrix(compresses ? Attention::kQUp : Attention::kQ),
                                     heads_, shape.head_count * query_dim};
  const CpuStep::Product to_rank = {&part.matrix(Attention::kQDown), compressed_, latent.q_rank};
  const CpuStep::Product first[] = {{&part.matrix(Attention::kKvDown), keys, shape.head_dim},
                                    compresses ? to_rank : to_heads};
  step_.Multiply(worker, StepPhase::kQkv, input, first);
  const Activations compressed =
      Activations{input.rows, latent.q_rank, compressed_, quantized_}.OnlyFor(*to_heads.matrix);
  step_.ShareRows(worker, StepPhase::kQkv, input.rows, [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const std::span<float> kv(RowOf(keys, row, shape.head_dim), latent.kv_rank);
      RmsNorm(kv, part.vector(Attention::kKvDownNorm), LatentShape::kNormEps, kv);
      if (!compresses) continue;
      const std::span<float> q(RowOf(compressed_, row, latent.q_rank), latent.q_rank);
      RmsNorm(q, part.vector(Attention::kQDownNorm), LatentShape::kNormEps, q);
      QuantizeRow(q, row, compressed);
    }
  });
  if (compresses) step_.Multiply(worker, StepPhase::kQkv, compressed, {&to_heads, 1});
  const HeadProducts products = {
      part.matrix(Attention::kKUp), shape.head_count, heads_, query_dim, queries, shape.head_dim};
  MultiplyHeads(worker, StepPhase::kQkv, products, [&](uint32_t row, uint32_t head) {
    const uint32_t index = row * shape.head_count + head;
    std::copy_n(RowOf(heads_, index, query_dim) + latent.key_dim, shape.rope.dim,
                RowOf(queries, index, shape.head_dim) + shape.rope_begin());
  });
}

Activations CpuLatent::Expand(int worker, const Attention& shape, const BoundPart& part,
                              float* attended) {
  const uint32_t dim = shape.latent.value_dim;
  const Activations results = {step_.rows(), shape.head_count * dim, heads_, quantized_};
  const HeadProducts products = {part.matrix(Attention::kVUp), shape.head_count, attended,
                                 shape.latent.kv_rank,         heads_,           dim};
  MultiplyHeads(worker, StepPhase::kOutput, products, [&](uint32_t row, uint32_t head) {
    QuantizeBlocks({RowOf(heads_, row * shape.head_count + head, dim), dim}, row,
                   head * dim / kActivationBlock, results);
  });
  return results;
}

}  // namespace kvasir
