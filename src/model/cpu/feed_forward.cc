#include "model/cpu/feed_forward.h"

namespace kvasir {

CpuFeedForward::CpuFeedForward(const ModelConfig& config, const Weights& weights, CpuStep& step,
                               CpuStream& stream)
    : step_(step),
      stream_(stream),
      max_width_(config.Largest<FeedForward>(&FeedForward::width)),
      float_inputs_(weights.has_float_matrices()),
      own_(step.worker_count()) {}

void CpuFeedForward::LayOut(ScratchLayout& scratch) {
  const uint32_t rows = step_.limits().max_rows;
  activated_ = scratch.Take<float>(float_inputs_ ? size_t{rows} * max_width_ : 0);
  activated_q_ = scratch.Take<std::byte>(ActivationBytes(rows, max_width_));
}

void CpuFeedForward::LayOutWorker(int worker, ScratchLayout& scratch) {
  own_[static_cast<size_t>(worker)].LayOut(step_.limits().max_rows, scratch);
}

void CpuFeedForward::Run(int worker, const FeedForward& network, const BoundPart& part,
                         const Activations& input) {
  const Slice node = step_.team().NodeOf(worker);
  const Slice blocks = node.Of(network.width / kActivationBlock);
  const uint32_t grain = CpuGateUp::BlocksPerTask(blocks.size(), input.rows, node.size());
  CpuGateUp::Network matrices = {network.activation, part.matrix(FeedForward::kGate),
                                 part.matrix(FeedForward::kUp)};
  const CpuStep::Product products[] = {{&matrices.gate, nullptr, 0}, {&matrices.up, nullptr, 0}};
  matrices.adapters = step_.Shrink(worker, StepPhase::kGateUp, input, products);
  const uint32_t units = blocks.size() * RowBlocks(input.rows, input.cols);
  const PackedMatrix& down = part.matrix(FeedForward::kDown);
  const CpuAdapters& adapters = step_.adapters();
  float* const floats =
      !float_inputs_ && adapters.Changes(down) ? adapters.activated() : activated_;
  const Activations activated = {step_.rows(), network.width, floats, activated_q_};
  const Activations output = activated.OnlyFor(down);
  const auto compute = [&](uint32_t begin, uint32_t end) {
    ForRowBlocks(blocks.size(), begin, end, [&](uint32_t row_block, uint32_t from, uint32_t to) {
      step_.moved(worker).weights += own_[static_cast<size_t>(worker)].Compute(
          matrices, input, {row_block, blocks.begin + from, blocks.begin + to}, output, floats);
    });
  };
  step_.ShareAmong(node, worker, StepPhase::kGateUp, units, grain, compute);
  stream_.AddProduct(worker, StepPhase::kDown, down, activated);
}

}  // namespace kvasir
