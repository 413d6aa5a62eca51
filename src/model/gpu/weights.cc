#include "model/gpu/weights.h"

#include <algorithm>
#include <variant>

#include "gpu/matrices.h"
#include "model/scratch_layout.h"

namespace kvasir {
namespace {

std::vector<std::vector<PackedMatrix>> MultipliedStacks(const ModelConfig& config,
                                                        const Weights& weights) {
  std::vector<std::vector<PackedMatrix>> stacks;
  for (const BoundPart& part : weights.Bind(config)) {
    for (std::vector<PackedMatrix>& stack : StacksOf(part)) stacks.push_back(std::move(stack));
  }
  stacks.push_back({weights.head()});
  return stacks;
}

// Calls place(the stack's first matrix, neighbours of one format in it, their matrix in `layout`).
template <typename Place>
void LayOutMatrices(const ModelConfig& config, const Weights& weights, ScratchLayout& layout,
                    Place place) {
  std::vector<std::vector<PackedMatrix>> stacks = MultipliedStacks(config, weights);
  if (!config.tied_head) stacks.push_back({weights.token_embedding()});
  for (const std::vector<PackedMatrix>& stack : stacks) {
    for (auto begin = stack.begin(), end = begin; begin != stack.end(); begin = end) {
      while (end != stack.end() && end->format == begin->format) ++end;
      const std::span<const PackedMatrix> parts(begin, end);
      const size_t bytes = gpu::MatrixBytes(gpu::StackOf(parts, nullptr));
      place(stack.front(), parts, gpu::StackOf(parts, layout.Take<std::byte>(bytes)));
    }
  }
}

}  // namespace

std::vector<std::vector<PackedMatrix>> StacksOf(const BoundPart& part) {
  if (std::holds_alternative<Attention>(part.part.operation)) {
    return {{part.matrix(Attention::kQ), part.matrix(Attention::kK), part.matrix(Attention::kV)},
            {part.matrix(Attention::kOutput)}};
  }
  return {{part.matrix(FeedForward::kGate), part.matrix(FeedForward::kUp)},
          {part.matrix(FeedForward::kDown)}};
}

std::vector<PackedMatrix> FirstOfEachFormat(const ModelConfig& config, const Weights& weights) {
  std::vector<PackedMatrix> firsts;
  for (const std::vector<PackedMatrix>& stack : MultipliedStacks(config, weights)) {
    for (const PackedMatrix& matrix : stack) {
      if (std::ranges::count(firsts, matrix.format, &PackedMatrix::format) == 0)
        firsts.push_back(matrix);
    }
  }
  return firsts;
}

size_t GpuWeights::Bytes(const ModelConfig& config, const Weights& weights) {
  ScratchLayout layout(nullptr, gpu::kAlignment);
  LayOutMatrices(config, weights, layout, [](auto&&...) {});
  layout.Take<float>(config.d_model);  // The last norm.
  for (const BoundPart& part : weights.Bind(config)) {
    for (const TensorUse& use : part.part.Tensors(part.layer, config.d_model)) {
      if (use.is_vector()) layout.Take<float>(size_t{use.cols} * use.vector_count);
    }
  }
  return layout.used() + gpu::kSlackBytes;
}

StatusOr<GpuWeights> GpuWeights::Send(const ModelConfig& config, const Weights& weights,
                                      gpu::Device& device) {
  GpuWeights sent;
  std::vector<WeightFormat> formats = {weights.token_embedding().format};
  for (const PackedMatrix& matrix : FirstOfEachFormat(config, weights))
    formats.push_back(matrix.format);
  KV_ASSIGN_OR_RETURN(sent.memory_, device.Allocate(Bytes(config, weights)));
  KV_ASSIGN_OR_RETURN(gpu::MatrixSender sender, gpu::MatrixSender::Create(device, formats));
  ScratchLayout layout(sent.memory_.data(), gpu::kAlignment);
  LayOutMatrices(
      config, weights, layout,
      [&](const PackedMatrix& first, std::span<const PackedMatrix> parts, const gpu::Matrix& to) {
        sender.Send(parts, to);
        sent.stacks_[first.bytes].push_back(to);
      });
  const auto send_vector = [&](std::span<const float> vector) {
    float* const to = layout.Take<float>(vector.size());
    device.Copy(to, vector.data(), vector.size_bytes());
    sent.vectors_[vector.data()] = to;
  };
  send_vector(weights.output_norm());
  for (const BoundPart& part : weights.Bind(config))
    std::ranges::for_each(part.weights.vectors, send_vector);
  device.Synchronize();
  weights.CheckIntact();
  return sent;
}

}  // namespace kvasir
