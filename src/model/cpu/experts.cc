#include "model/cpu/experts.h"

#include <algorithm>
#include <bit>
#include <span>
#include <variant>

#include "kernels/rows/row_ops.h"
#include "model/cpu/row_ops.h"

namespace kvasir {
namespace {

// The columns of a task of down, at most. A worker's sums for all rows of a prompt must stay in its
// second-level cache; with few rows, wider tasks read the weights in longer runs.
constexpr uint32_t kFewRowsDownFloats = 16384;
constexpr uint32_t kPromptDownCols = 128;
constexpr uint32_t MaxDownCols(uint32_t rows) {
  return std::clamp(std::bit_floor(kFewRowsDownFloats / rows), kPromptDownCols, 1024U);
}

// Narrow tasks read each expert in runs that are too short for the memory. Up to kPieceRows rows
// and kNarrowCols columns for each worker, down is cut into strips instead, and these by experts.
// Wider strips would leave their last worker more to add while the others wait.
constexpr uint32_t kPieceRows = 8, kNarrowCols = 128;
constexpr uint32_t kStripCols = 512, kPieceCols = 4 * kPanelRows;

size_t MaxDownFloats(uint32_t rows) {
  return std::max<size_t>(size_t{rows} * MaxDownCols(rows), kFewRowsDownFloats);
}

// The relative time of a block of gate and up. Reading its weights takes as long as two rows.
constexpr uint32_t BlockCost(uint32_t rows) { return rows + 2; }

PackedMatrix MatrixOf(const BoundPart& part, const Experts::Slice& slice) {
  return MatrixRows(part.matrix(slice.role), slice.first_row, slice.rows);
}

// Empty if the expert has no bias.
std::span<const float> BiasOf(const Experts& experts, const BoundPart& part, Experts::Role role,
                              uint32_t expert) {
  const std::span<const float> all = part.vector(role);
  if (all.empty() || expert == experts.shared_expert()) return {};
  const size_t length = all.size() / experts.routing.count;
  return all.subspan(expert * length, length);
}

CpuGateUp::Network NetworkOf(const Experts& experts, const BoundPart& part, uint32_t expert,
                             uint32_t d_model) {
  const Experts::Matrices matrices = experts.MatricesOf(expert, d_model);
  const std::span<const float> scales = part.vector(Experts::kGateUpScales);
  return {experts.activation,
          HasGate(experts.activation) ? MatrixOf(part, matrices.gate) : PackedMatrix{},
          MatrixOf(part, matrices.up),
          BiasOf(experts, part, Experts::kGateBias, expert),
          BiasOf(experts, part, Experts::kUpBias, expert),
          static_cast<float>(experts.gate_cap),
          static_cast<float>(experts.up_cap),
          expert < scales.size() ? scales[expert] : 1.0f};
}

// Routers do not count: they are nearly always floats, and have an input of their own.
bool SomeExpertMultiplies(InputForm form, const ModelConfig& config, const Weights& weights) {
  for (const BoundPart& part : weights.Bind(config)) {
    if (!std::holds_alternative<Experts>(part.part.operation)) continue;
    for (uint32_t role = Experts::kGate; role <= Experts::kDenseDown; ++role) {
      if (part.matrix(role).rows != 0 && InputFormOf(part.matrix(role).format) == form) return true;
    }
  }
  return false;
}

}  // namespace

CpuExperts::CpuExperts(const ModelConfig& config, const Weights& weights, CpuStep& step,
                       CpuStream& stream)
    : step_(step),
      stream_(stream),
      router_(config, step, stream),
      d_model_(config.d_model),
      norm_eps_(config.norm_eps),
      max_active_width_(static_cast<uint32_t>(config.Largest<Experts>(&Experts::active_width))),
      max_choices_(
          config.Largest<Experts>([](const Experts& one) { return one.routing.used + 1; })),
      has_branches_(config.Largest<Experts>(&Experts::beside_dense)),
      float_inputs_(SomeExpertMultiplies(InputForm::kFloats, config, weights)),
      block_inputs_(SomeExpertMultiplies(InputForm::kBlocks, config, weights)),
      rotated_inputs_(SomeExpertMultiplies(InputForm::kRotated, config, weights)),
      strips_(max_active_width_ != 0 ? d_model_ / kActivationBlock : 0),
      own_(step.worker_count()),
      paging_(weights.paging()),
      requested_(paging_ ? kMaxExperts : 0) {}

CpuExperts::Buffer CpuExperts::TakeInput(size_t rows, ScratchLayout& scratch) const {
  const size_t bytes = rows * ActivationBytes(1, d_model_);
  return {scratch.Take<float>(float_inputs_ ? rows * d_model_ : 0),
          scratch.Take<std::byte>(block_inputs_ ? bytes : 0),
          scratch.Take<std::byte>(rotated_inputs_ && stream_.rotates() ? bytes : 0)};
}

void CpuExperts::LayOut(ScratchLayout& scratch) {
  if (max_active_width_ == 0) return;
  const size_t rows = step_.limits().max_rows;
  router_.LayOut(scratch);
  activated_ = {
      scratch.Take<float>(float_inputs_ || rotated_inputs_ ? rows * max_active_width_ : 0),
      scratch.Take<std::byte>(rows * ActivationBytes(1, max_active_width_))};
  products_ = scratch.Take<float>(std::min<size_t>(rows, kPieceRows) * max_choices_ * d_model_);
  if (!has_branches_) return;
  routed_input_ = TakeInput(rows, scratch);
  routed_result_ = scratch.Take<float>(rows * d_model_);
  dense_result_ = scratch.Take<float>(rows * d_model_);
}

void CpuExperts::LayOutWorker(int worker, ScratchLayout& scratch) {
  if (max_active_width_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  const uint32_t group_rows = std::min(rows, ExpertGroups::kMaxRows);
  router_.LayOutWorker(worker, scratch);
  WorkerBuffers& own = own_[static_cast<size_t>(worker)];
  own.gathered = TakeInput(group_rows, scratch);
  own.gate_up.LayOut(group_rows, scratch);
  own.product = scratch.Take<float>(MaxDownFloats(group_rows));
  own.sums = scratch.Take<float>(MaxDownFloats(rows));
}

void CpuExperts::Run(int worker, const Experts& experts, const BoundPart& part,
                     const Activations& input) {
  const Activations routed_input = experts.beside_dense ? NormalizeForRouted(worker, part) : input;
  const Job job = {worker, own_[static_cast<size_t>(worker)], experts, part,
                   router_.Run(worker, experts, part)};
  GateUp(job, routed_input, input);
  if (worker == 0) {
    for (std::atomic<bool>& flag : requested_) flag.store(false, std::memory_order_relaxed);
  }
  if (rotated_inputs_) RotateActivated(job);
  Down(job);
  if (experts.beside_dense) AddBranches(job);
}

Activations CpuExperts::NormalizeForRouted(int worker, const BoundPart& part) {
  const Activations routed = routed_input_.Shaped(step_.rows(), d_model_);
  const auto body = [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      const std::span<const float> normed =
          stream_.NormalizeRow(worker, row, /*before=*/nullptr, part.vector(Experts::kRoutedNorm));
      QuantizeRow(normed, row, routed);
      if (!float_inputs_) continue;
      std::copy(normed.begin(), normed.end(), RowOf(routed_input_.values, row, d_model_));
    }
  };
  if (step_.redundant()) {
    // So few rows are not worth a phase. The router's barrier comes before they are read.
    const auto self = static_cast<uint32_t>(worker);
    const Slice rows = Slice{self, self + 1, step_.team().running_count()}.Of(routed.rows);
    body(rows.begin, rows.end);
  } else {
    step_.ShareRows(worker, kNormPhase, routed.rows, body);
  }
  return routed;
}

CpuExperts::Buffer CpuExperts::ActivatedOf(const Experts& experts, const Group& group) const {
  const uint32_t routed = std::min(group.first, step_.rows() * experts.routing.used);
  const uint32_t shared = group.first - routed;
  const size_t values = size_t{routed} * experts.width + size_t{shared} * experts.shared_width;
  const size_t bytes =
      ActivationBytes(routed, experts.width) + ActivationBytes(shared, experts.shared_width);
  return {activated_.values != nullptr ? activated_.values + values : nullptr,
          activated_.quantized + bytes};
}

Activations CpuExperts::DownInput(const Job& job, const Group& group) const {
  const PackedMatrix& down =
      job.part.matrix(job.experts.MatricesOf(group.expert, d_model_).down.role);
  return ActivatedOf(job.experts, group).Shaped(group.row_count, down.cols).OnlyFor(down);
}

// The disk reads the next experts while the worker computes this one.
void CpuExperts::RequestFrom(const Job& job, const Group& first) {
  if (!paging_.has_value()) return;
  const bool in_bulk = job.groups.groups().size() > job.experts.routing.count / 2;
  const size_t ahead = in_bulk ? 8 : 4;
  const std::span<const Group> rest(&first, &job.groups.groups().back() + 1);
  for (const Group& group : rest.first(std::min(rest.size(), ahead))) {
    if (group.expert == job.experts.shared_expert() ||
        requested_[group.expert].exchange(true, std::memory_order_relaxed)) {
      continue;
    }
    const Experts::Matrices matrices = job.experts.MatricesOf(group.expert, d_model_);
    for (const Experts::Slice& slice : {matrices.gate, matrices.up, matrices.down}) {
      if (job.part.matrix(slice.role).rows == 0) continue;  // It has no gate.
      const PackedMatrix matrix = MatrixOf(job.part, slice);
      paging_->request({matrix.bytes, PackedBytes(matrix)}, in_bulk);
    }
  }
}

void CpuExperts::Verify(const PackedMatrix& matrix) const {
  if (paging_.has_value() && matrix.rows != 0) paging_->verify({matrix.bytes, PackedBytes(matrix)});
}

// Calls body(group, begin, end) for blocks of 32 columns. The units that workers take are a measure
// of time, so that the experts with many rows do not all fall to a few workers. A task has the
// blocks that begin within its units.
template <typename Body>
void CpuExperts::ShareBlocks(const Job& job, Body body) {
  const Experts& experts = job.experts;
  const Slice node = step_.team().NodeOf(job.worker);
  const Slice routed = node.Of(experts.width / kActivationBlock);
  const Slice shared = node.Of(experts.shared_width / kActivationBlock);
  const auto blocks_of = [&](const Group& group) {
    return group.expert == experts.shared_expert() ? shared : routed;
  };
  const auto units_of = [&](const Group& group) {
    return blocks_of(group).size() * BlockCost(group.row_count);
  };
  uint32_t units = 0;
  for (const Group& group : job.groups.groups()) units += units_of(group);
  const uint32_t usual_rows = std::clamp(
      step_.rows() * experts.routing.used / experts.routing.count, 1u, ExpertGroups::kMaxRows);
  const uint32_t usual_cost = BlockCost(usual_rows);
  const uint32_t grain =
      CpuGateUp::BlocksPerTask(units / usual_cost, usual_rows, node.size()) * usual_cost;
  const Group* at = job.groups.groups().data();
  uint32_t first_unit = 0;  // Where that group begins.
  const auto block_at = [&](uint32_t unit) {
    // Light blocks stay together, because kernels read several panels side by side.
    const uint32_t cost = BlockCost(at->row_count);
    const uint32_t run = std::bit_ceil(grain / cost);
    const uint32_t runs = (unit - first_unit + run * cost - 1) / (run * cost);
    return std::min(blocks_of(*at).begin + runs * run, blocks_of(*at).end);
  };
  const auto compute = [&](uint32_t begin, uint32_t end) {
    while (begin < end) {
      while (begin < first_unit) first_unit -= units_of(*--at);
      while (begin >= first_unit + units_of(*at)) first_unit += units_of(*at++);
      const uint32_t from = block_at(begin);
      begin = std::min(end, first_unit + units_of(*at));
      if (const uint32_t to = block_at(begin); from < to) body(*at, from, to);
    }
  };
  step_.ShareAmong(node, job.worker, StepPhase::kGateUp, units, grain, compute);
}

// A worker's tasks are neighbours, so it gathers each group once, and few workers gather the same.
void CpuExperts::GateUp(const Job& job, const Activations& routed_input,
                        const Activations& shared_input) {
  const Experts& experts = job.experts;
  const Group* gathered = nullptr;
  ShareBlocks(job, [&](const Group& group, uint32_t begin, uint32_t end) {
    const Buffer& own = job.own.gathered;
    const Activations input = own.Shaped(group.row_count, d_model_);
    const CpuGateUp::Network network = NetworkOf(experts, job.part, group.expert, d_model_);
    if (gathered != &group) {
      RequestFrom(job, group);
      Verify(network.gate);
      Verify(network.up);
      const bool is_shared = group.expert == experts.shared_expert();
      GatherRows(is_shared ? shared_input : routed_input, job.groups.rows(group), own.values,
                 own.quantized, own.rotated);
      gathered = &group;
    }
    const Activations out = DownInput(job, group);
    for (uint32_t block = 0; block < RowBlocks(input.rows, input.cols); ++block) {
      step_.moved(job.worker).weights += job.own.gate_up.Compute(
          network, input, {block, begin, end}, out, ActivatedOf(experts, group).values);
    }
  });
}

// The units are the rows of all groups in order, cut into slices if workers outnumber them.
void CpuExperts::RotateActivated(const Job& job) {
  const std::span<const Group> groups = job.groups.groups();
  const uint32_t rows = groups.back().first + groups.back().row_count;
  step_.ShareRowSlices(job.worker, StepPhase::kDown, rows, [&](uint32_t row, Slice slice) {
    const Group& group = *(std::ranges::upper_bound(groups, row, {}, &Group::first) - 1);
    const Activations input = DownInput(job, group);
    if (input.rotated != nullptr) RotateSlice(input, row - group.first, slice);
  });
}

// Tasks are equally expensive, so there are equally many for each worker. With many rows there are
// several, so that fast cores can take more.
void CpuExperts::Down(const Job& job) {
  const Slice node = step_.team().NodeOf(job.worker);
  const Slice cols = node.Of(d_model_, kActivationBlock);
  const uint32_t rows = step_.rows();
  const bool is_narrow = node.size() > 1 && cols.size() <= kNarrowCols * node.size();
  if (rows <= kPieceRows && (is_narrow || node.size() > CpuStep::kSmallNodeWorkers)) {
    return DownInPieces(job, node);
  }
  const bool is_prompt = MaxDownCols(rows) == kPromptDownCols;
  // Each task of a prompt reads megabytes of activations, which a single panel is not worth.
  const uint32_t min_cols = is_prompt ? kActivationBlock : MinPanelGrain(rows) * kPanelRows;
  const uint32_t round = node.size() * MaxDownCols(rows);
  const uint32_t rounds = std::max((cols.size() + round - 1) / round, is_prompt ? 3u : 1u);
  // No task should be twice as large as another: a slow core might get it last.
  const uint32_t max_tasks = cols.size() / min_cols;
  const uint32_t tasks = max_tasks < 2 * rounds * node.size() ? max_tasks : rounds * node.size();
  step_.ShareAmong(node, job.worker, StepPhase::kDown, tasks, 1, [&](uint32_t begin, uint32_t end) {
    const Slice own = Slice{begin, end, tasks}.Of(cols.size(), min_cols);
    DownColumns(job, cols.begin + own.begin, own.size());
  });
}

PackedMatrix CpuExperts::DownMatrix(const Job& job, const Group& group, uint32_t first_col,
                                    uint32_t cols) const {
  const Experts::Slice all = job.experts.MatricesOf(group.expert, d_model_).down;
  return MatrixOf(job.part, {all.role, all.first_row + first_col, cols});
}

void CpuExperts::MultiplyDown(const Job& job, const Group& group, const PackedMatrix& down,
                              float* out, uint32_t stride) {
  Verify(down);
  MatMulPanels(down, DownInput(job, group), 0, down.panel_count(), Store::kAssign, out, stride);
  step_.moved(job.worker).weights += PackedBytes(down) * RowBlocks(group.row_count, down.cols);
}

void CpuExperts::DownColumns(const Job& job, uint32_t first_col, uint32_t cols) {
  AddProducts(job, first_col, cols, cols, [&](const Group& group) {
    if (&group != &job.groups.groups().back())
      PrefetchMatrix(DownMatrix(job, *(&group + 1), first_col, cols));
    MultiplyDown(job, group, DownMatrix(job, group, first_col, cols), job.own.product, cols);
    return job.own.product;
  });
}

uint32_t CpuExperts::DownCost(const Job& job, const Group& group) const {
  const bool is_shared = group.expert == job.experts.shared_expert();
  return (is_shared ? job.experts.shared_width : job.experts.width) / kActivationBlock *
         BlockCost(group.row_count);
}

// The groups of the first strip, then those of the next one, make a line. Tasks are equally
// expensive parts of it. A large node has several for each worker, if each still has two pieces.
void CpuExperts::DownInPieces(const Job& job, Slice node) {
  const Slice cols = node.Of(d_model_, kActivationBlock);
  const uint32_t strips = (cols.size() + kStripCols - 1) / kStripCols;
  uint32_t strip_cost = 0;
  for (const Group& group : job.groups.groups()) strip_cost += DownCost(job, group);
  const auto pieces = static_cast<uint32_t>(job.groups.groups().size()) * cols.size() / kPieceCols;
  const uint32_t max_rounds = node.size() > CpuStep::kSmallNodeWorkers ? 8 : 1;
  const uint32_t tasks = node.size() * std::clamp(pieces / (2 * node.size()), 1u, max_rounds);
  step_.ShareAmong(node, job.worker, StepPhase::kDown, tasks, 1, [&](uint32_t begin, uint32_t end) {
    const Slice part = Slice{begin, end, tasks}.Of(strips * strip_cost);
    for (uint32_t at = part.begin; at < part.end;) {
      const uint32_t strip = at / strip_cost, first = strip * strip_cost;
      const Slice own = Slice{strip, strip + 1, strips}.Of(cols.size(), kActivationBlock);
      const Slice cost = {at - first, std::min(part.end - first, strip_cost), strip_cost};
      DownPiece(job, cols.begin + own.begin, own.size(), cost);
      at += cost.size();
    }
  });
}

// Multiplies a share of a strip, which is measured in DownCost. The last share adds up the strip.
void CpuExperts::DownPiece(const Job& job, uint32_t first_col, uint32_t cols, Slice cost) {
  const auto product_of = [&](const Group& group) {
    return RowOf(products_, group.first, d_model_) + first_col;
  };
  uint32_t first = 0;
  for (const Group& group : job.groups.groups()) {
    const uint32_t size = DownCost(job, group);
    const auto within = [&](uint32_t at) { return std::clamp(at, first, first + size) - first; };
    const Slice own = Slice{within(cost.begin), within(cost.end), size}.Of(cols, kPieceCols);
    first += size;
    if (own.size() == 0) continue;
    MultiplyDown(job, group, DownMatrix(job, group, first_col + own.begin, own.size()),
                 product_of(group) + own.begin, d_model_);
  }
  std::atomic<uint32_t>& done = strips_[first_col / kActivationBlock].done_cost;
  if (done.fetch_add(cost.size(), std::memory_order_acq_rel) + cost.size() < cost.total) return;
  done.store(0, std::memory_order_relaxed);
  AddProducts(job, first_col, cols, d_model_, product_of);
}

// Joins these columns of all groups' results to the stream. product_of(group) returns the first one of
// a group, whose rows lie `stride` apart.
template <typename ProductOf>
void CpuExperts::AddProducts(const Job& job, uint32_t first_col, uint32_t cols, uint32_t stride,
                             ProductOf product_of) {
  const Experts& experts = job.experts;
  std::fill_n(job.own.sums, size_t{step_.rows()} * cols, 0.0f);
  for (const Group& group : job.groups.groups()) {
    float* const products = product_of(group);
    const std::span<const float> bias = BiasOf(experts, job.part, Experts::kDownBias, group.expert);
    const bool is_dense = experts.beside_dense && group.expert == experts.shared_expert();
    for (uint32_t i = 0; i < group.row_count; ++i) {
      const uint32_t row = job.groups.rows(group)[i];
      const std::span<float> product(RowOf(products, i, stride), cols);
      if (!bias.empty()) Add(product, bias.subspan(first_col, cols));
      if (is_dense) {
        std::copy(product.begin(), product.end(), RowOf(dense_result_, row, d_model_) + first_col);
      } else {
        AddScaled({RowOf(job.own.sums, row, cols), cols}, job.groups.weights(group)[i], product);
      }
    }
  }
  for (uint32_t row = 0; row < step_.rows(); ++row) {
    const std::span<const float> sums(RowOf(job.own.sums, row, cols), cols);
    if (experts.beside_dense) {
      std::copy(sums.begin(), sums.end(), RowOf(routed_result_, row, d_model_) + first_col);
    } else {
      stream_.Join(row, first_col, sums);
    }
  }
}

void CpuExperts::AddBranches(const Job& job) {
  const auto normalized = [&](float* rows, uint32_t role) {
    return NormalizeInPlace{rows, d_model_, d_model_, job.part.vector(role).data(), norm_eps_};
  };
  const JoinBranches join = {normalized(routed_result_, Experts::kRoutedPostNorm),
                             normalized(dense_result_, Experts::kDensePostNorm)};
  step_.ShareRows(job.worker, StepPhase::kDown, step_.rows(), [&](uint32_t begin, uint32_t end) {
    for (uint32_t row = begin; row < end; ++row) {
      join.Run(CpuRowOps{step_.moved(job.worker)}, row, {0, d_model_});
      stream_.Join(row, 0, {RowOf(routed_result_, row, d_model_), d_model_});
    }
  });
}

}  // namespace kvasir
