#include "model/cpu/expert_router.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "kernels/rows/row_ops.h"

namespace kvasir {
namespace {

uint32_t ExpertsWithShared(const Experts& experts) { return experts.routing.count + 1; }

uint32_t ChoicesOfRow(const Experts& experts) {
  return experts.routing.used + (experts.shared_width != 0 ? 1 : 0);
}

}  // namespace

CpuExpertRouter::CpuExpertRouter(const ModelConfig& config, CpuStep& step, CpuStream& stream)
    : step_(step),
      stream_(stream),
      d_model_(config.d_model),
      max_experts_(config.Largest<Experts>(ExpertsWithShared)),
      max_choices_(config.Largest<Experts>(ChoicesOfRow)),
      own_(step.worker_count()) {}

void CpuExpertRouter::LayOut(ScratchLayout& scratch) {
  const size_t rows = step_.limits().max_rows;
  logits_ = scratch.Take<float>(rows * max_experts_);
  choices_ = scratch.Take<ExpertChoice>(rows * max_choices_);
}

void CpuExpertRouter::LayOutWorker(int worker, ScratchLayout& scratch) {
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.input = scratch.Take<float>(size_t{kRowsAtOnce} * d_model_);
  own.input_q = scratch.Take<std::byte>(ActivationBytes(kRowsAtOnce, d_model_));
  own.logits = scratch.Take<float>(max_experts_);
  own.choices = scratch.Take<ExpertChoice>(size_t{CpuStep::kRedundantRows} * max_choices_);
  own.groups.LayOut(size_t{step_.limits().max_rows} * max_choices_, max_experts_, scratch);
}

const ExpertGroups& CpuExpertRouter::Run(int worker, const Experts& experts,
                                         const BoundPart& part) {
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  const uint32_t rows = step_.rows();
  const uint32_t per_row = ChoicesOfRow(experts);
  Multiply(worker, experts, part);
  const bool few = rows <= CpuStep::kRedundantRows;
  ExpertChoice* const choices = few ? own.choices : choices_;
  const auto choose = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      Choose(worker, experts, part, row, choices + size_t{row} * per_row);
    }
  };
  if (few) {
    choose(0, rows);
  } else {
    step_.ShareRows(worker, StepPhase::kRoute, rows, choose);
  }
  own.groups.Sort({choices, size_t{rows} * per_row}, per_row, ExpertsWithShared(experts));
  return own.groups;
}

// A unit is a panel for a tile of rows. A worker's tasks are neighbours, so it seldom normalizes
// another tile. Routers have few panels, so a large team gets smaller tiles.
void CpuExpertRouter::Multiply(int worker, const Experts& experts, const BoundPart& part) {
  constexpr uint32_t kMinTileRows = 4;
  const auto products_from = [&](uint32_t row) {
    float* const out = RowOf(logits_, row, max_experts_);
    return std::array<CpuStep::Product, 2>{
        {{&part.matrix(Experts::kRouter), out, max_experts_},
         {&part.matrix(Experts::kSharedWeight), out + experts.shared_expert(), max_experts_}}};
  };
  const Slice node = step_.team().NodeOf(worker);
  const uint32_t panels = CpuStep::PanelCount(node, products_from(0));
  const uint32_t rows = step_.rows();
  const uint32_t tiles =
      std::max((rows + kRowsAtOnce - 1) / kRowsAtOnce,
               std::min(node.size() / std::max(panels, 1u), rows / kMinTileRows));
  const uint32_t grain = PanelGrain(products_from(0).front().matrix->format, panels * tiles,
                                    rows / tiles, static_cast<int>(node.size()));
  uint32_t normalized = tiles;
  Activations input;
  const auto multiply = [&](uint32_t tile, uint32_t from, uint32_t to) {
    const Slice own = Slice{tile, tile + 1, tiles}.Of(rows);
    if (std::exchange(normalized, tile) != tile) {
      input = Input(worker, experts, part, own.begin, own.end);
    }
    const size_t bytes =
        CpuStep::MultiplyPanels(node, input, products_from(own.begin), 0, from, to);
    if (tile == 0) step_.moved(worker).weights += bytes;
  };
  step_.ShareAmong(
      node, worker, StepPhase::kRoute, panels * tiles, grain,
      [&](uint32_t begin, uint32_t end) { ForRowBlocks(panels, begin, end, multiply); });
}

Activations CpuExpertRouter::Input(int worker, const Experts& experts, const BoundPart& part,
                                   uint32_t begin, uint32_t end) {
  const WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  const Activations input = {end - begin, d_model_, own.input, own.input_q};
  const std::span<const float> norm =
      part.vector(experts.beside_dense ? uint32_t{Experts::kRouterNorm} : kNormRole);
  const bool quantizes = IsQuantized(part.matrix(Experts::kRouter).format) ||
                         IsQuantized(part.matrix(Experts::kSharedWeight).format);
  for (uint32_t row = begin; row < end; ++row) {
    const std::span<float> normed = stream_.NormalizeRow(worker, row, /*before=*/nullptr, norm);
    if (experts.beside_dense) Scale(normed, 1.0f / std::sqrt(static_cast<float>(d_model_)));
    std::copy(normed.begin(), normed.end(), RowOf(own.input, row - begin, d_model_));
    if (quantizes) QuantizeRow(normed, row - begin, input);
  }
  return input;
}

void CpuExpertRouter::Choose(int worker, const Experts& experts, const BoundPart& part,
                             uint32_t row, ExpertChoice* choices) const {
  // Other workers may read this row of logits_ too, so the bias is added to a copy.
  const float* const product = RowOf(logits_, row, max_experts_);
  const std::span<float> logits(own_[static_cast<size_t>(worker)].logits, experts.routing.count);
  std::copy_n(product, logits.size(), logits.begin());
  if (experts.biases) Add(logits, part.vector(Experts::kRouterBias));
  const std::span<ExpertChoice> routed(choices, experts.routing.used);
  ChooseExperts(experts.routing, logits, part.vector(Experts::kChoiceBias), routed);
  if (experts.scales_results()) {
    const std::span<const float> scales = part.vector(Experts::kExpertScales);
    for (ExpertChoice& choice : routed) choice.weight *= scales[choice.expert];
  }
  if (experts.shared_width != 0) {
    const uint32_t shared = experts.shared_expert();
    choices[routed.size()] = {shared, experts.shared_gate ? SigmoidScore(product[shared]) : 1.0f};
  }
}

}  // namespace kvasir
