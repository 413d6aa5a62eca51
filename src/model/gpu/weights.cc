#include "model/gpu/weights.h"

#include <algorithm>
#include <variant>

#include "gpu/matrices.h"
#include "model/recurrent_phases.h"
#include "model/scratch_layout.h"
#include "model/state_plan.h"

namespace kvasir {
namespace {

// Lists the stacks of a part, by its kind.
class StackList {
 public:
  StackList(const BoundPart& part, uint32_t d_model, std::vector<HostStack>& stacks)
      : part_(part), d_model_(d_model), stacks_(stacks) {}

  void operator()(const Attention& /*kind*/) const {
    Add({Attention::kQ, Attention::kK, Attention::kV, Attention::kGate});
    Add({Attention::kOutput});
  }
  void operator()(const FeedForward& /*kind*/) const {
    Add({FeedForward::kGate, FeedForward::kUp});
    Add({FeedForward::kDown});
  }
  void operator()(const LayerEmbedding& /*kind*/) const {
    Add({LayerEmbedding::kGate});
    Add({LayerEmbedding::kOutput});
  }
  void operator()(const Experts& experts) const {
    Add({Experts::kRouter, Experts::kSharedWeight});
    const Experts::Matrices shared = experts.MatricesOf(experts.shared_expert(), d_model_);
    Add({shared.gate.role, shared.up.role});
    Add({shared.down.role});
    HostStack first = {{}, experts.routing.count}, second = first;
    for (uint32_t expert = 0; expert < experts.routing.count; ++expert) {
      const auto [gate, up, down] = experts.MatricesOf(expert, d_model_);
      if (HasGate(experts.activation)) first.matrices.push_back(RowsOf(gate));
      first.matrices.push_back(RowsOf(up));
      second.matrices.push_back(RowsOf(down));
    }
    stacks_.insert(stacks_.end(), {first, second});
  }
  template <typename Kind>
  void operator()(const Kind& /*kind*/) const {
    if constexpr (Recurrent<Kind>) {
      Add({kInputRoles<Kind>.begin(), kInputRoles<Kind>.end()});
      Add({Kind::kOutput});
    }
  }

 private:
  // Matrices that the part lacks are left out.
  void Add(const std::vector<uint32_t>& roles) const {
    HostStack stack;
    for (const uint32_t role : roles) {
      if (part_.matrix(role).rows != 0) stack.matrices.push_back(part_.matrix(role));
    }
    if (!stack.matrices.empty()) stacks_.push_back(std::move(stack));
  }
  PackedMatrix RowsOf(const Experts::Slice& slice) const {
    const PackedMatrix& all = part_.matrix(slice.role);
    return MatrixRows(all, all.bytes == nullptr ? 0 : slice.first_row,
                      slice.rows);  // An outline has no bytes.
  }

  const BoundPart& part_;
  const uint32_t d_model_;
  std::vector<HostStack>& stacks_;
};

// A layer that repeats another has the same tensors.
std::vector<BoundPart> PartsWithOwnTensors(const ModelConfig& config, const Weights& weights) {
  std::vector<BoundPart> own;
  for (const BoundPart& part : weights.Bind(config)) {
    if (part.part.tensor_layer.value_or(part.layer) == part.layer) own.push_back(part);
  }
  return own;
}

// With the tables in which rows are looked up.
std::vector<HostStack> AllStacks(const ModelConfig& config, const Weights& weights) {
  std::vector<HostStack> stacks = MultipliedStacks(config, weights);
  if (!config.tied_head) stacks.push_back({{weights.token_embedding()}});
  if (const PackedMatrix& table = weights.layer_embedding().table; table.rows != 0)
    stacks.push_back({{table}});
  return stacks;
}

// Calls place(a matrix in `layout`, the index of its first member in the stack, the number of members).
template <typename Place>
void LayOutStack(const HostStack& stack, ScratchLayout& layout, Place place) {
  const std::span<const PackedMatrix> members = stack.of(0);
  for (size_t begin = 0, end = 0; begin < members.size(); begin = end) {
    while (end < members.size() && members[end].format == members[begin].format) ++end;
    const std::span<const PackedMatrix> parts = members.subspan(begin, end - begin);
    const size_t bytes = gpu::MatrixBytes(gpu::StackOf(parts, nullptr));
    gpu::Matrix matrix =
        gpu::StackOf(parts, layout.Take<std::byte>(bytes * std::max(stack.expert_count, 1U)));
    matrix.expert_bytes = bytes;
    place(matrix, begin, parts.size());
  }
}

}  // namespace

std::span<const PackedMatrix> HostStack::of(uint32_t expert) const {
  const size_t count = matrices.size() / std::max(expert_count, 1U);
  return std::span(matrices).subspan(expert * count, count);
}

uint32_t HostStack::outputs() const {
  uint32_t panels = 0;
  for (const PackedMatrix& matrix : of(0)) panels += matrix.panel_count();
  return panels * kPanelRows;
}

std::vector<HostStack> MultipliedStacks(const ModelConfig& config, const Weights& weights) {
  std::vector<HostStack> stacks;
  for (const BoundPart& part : PartsWithOwnTensors(config, weights)) {
    std::visit(StackList(part, config.d_model, stacks), part.part.operation);
  }
  if (const PackedMatrix& matrix = weights.layer_embedding().projection; matrix.rows != 0)
    stacks.push_back({{matrix}});
  stacks.push_back({{weights.head()}});
  return stacks;
}

std::vector<PackedMatrix> FirstOfEachFormat(const ModelConfig& config, const Weights& weights) {
  std::vector<PackedMatrix> firsts;
  for (const HostStack& stack : MultipliedStacks(config, weights)) {
    for (const PackedMatrix& matrix : stack.of(0)) {
      if (std::ranges::count(firsts, matrix.format, &PackedMatrix::format) == 0)
        firsts.push_back(matrix);
    }
  }
  return firsts;
}

size_t GpuWeights::Bytes(const ModelConfig& config, const Weights& weights) {
  ScratchLayout layout(nullptr, gpu::kAlignment);
  for (const HostStack& stack : AllStacks(config, weights))
    LayOutStack(stack, layout, [](auto&&...) {});
  layout.Take<float>(config.d_model);  // The last norm.
  layout.Take<float>(config.Largest<LayerEmbedding>(&LayerEmbedding::width));
  for (const BoundPart& part : PartsWithOwnTensors(config, weights)) {
    for (const TensorUse& use : part.part.Tensors(part.layer, config.d_model)) {
      if (use.is_vector()) layout.Take<float>(size_t{use.cols} * use.vector_count);
    }
  }
  return layout.used() + gpu::kSlackBytes;
}

StatusOr<GpuWeights> GpuWeights::Send(const ModelConfig& config, const Weights& weights,
                                      gpu::Device& device) {
  const std::vector<HostStack> stacks = AllStacks(config, weights);
  std::vector<WeightFormat> formats;
  for (const HostStack& stack : stacks) {
    for (const PackedMatrix& matrix : stack.of(0)) formats.push_back(matrix.format);
  }
  GpuWeights sent;
  KV_ASSIGN_OR_RETURN(sent.memory_, device.Allocate(Bytes(config, weights)));
  KV_ASSIGN_OR_RETURN(gpu::MatrixSender sender, gpu::MatrixSender::Create(device, formats));
  ScratchLayout layout(sent.memory_.data(), gpu::kAlignment);
  for (const HostStack& stack : stacks) {
    for (const PackedMatrix& member : stack.of(0))
      sent.indices_[member.bytes] = sent.stacks_.size();
    for (const PackedMatrix& member : stack.matrices) {
      if (stack.expert_count != 0 && weights.paging().has_value())
        weights.paging()->verify({member.bytes, PackedBytes(member)});
    }
    Stack& own = sent.stacks_.emplace_back(Stack{{}, stack.outputs()});
    LayOutStack(stack, layout, [&](gpu::Matrix to, size_t first, size_t count) {
      own.matrices.push_back(to);
      for (uint32_t expert = 0; expert < std::max(stack.expert_count, 1U); ++expert) {
        sender.Send(stack.of(expert).subspan(first, count), to);
        to.codes += to.expert_bytes;
        to.scales += to.expert_bytes;
      }
    });
  }
  const auto send = [&](std::span<const float> own, std::span<const float> values) {
    float* const to = layout.Take<float>(values.size());
    device.Copy(to, values.data(), values.size_bytes());
    sent.vectors_[own.data()] = to;
  };
  for (const std::span<const float> norm : {weights.output_norm(), weights.layer_embedding().norm})
    send(norm, norm);
  for (const BoundPart& part : PartsWithOwnTensors(config, weights)) {
    const std::vector<float> by_tap = ConvolutionByTap(part);
    for (const std::span<const float> own : part.weights.vectors) {
      if (!own.empty()) send(own, own.data() == ConvolutionOf(part).data() ? by_tap : own);
    }
    device.Synchronize();
  }
  weights.CheckIntact();
  return sent;
}

}  // namespace kvasir
