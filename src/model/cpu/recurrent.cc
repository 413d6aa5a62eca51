#include "model/cpu/recurrent.h"

#include <algorithm>
#include <array>
#include <numeric>

#include "kernels/recurrent/recurrent.h"
#include "model/cpu/row_ops.h"

namespace kvasir {

// For StateScan::ScanStrip, in a worker's own buffer.
struct CpuStrip {
  StateStrip strip;
  MovedBytes& moved;

  size_t cells() const { return size_t{strip.rows} * strip.cols; }
  void Resize(uint32_t rows, uint32_t cols) { strip = {strip.cells, rows, cols}; }
  void Replay(const float* from, const StripUpdates& updates, uint32_t tokens) {
    ReplayStrip(from, updates, tokens, strip);
    if (from != nullptr) moved.kv_read += cells() * sizeof(float);
  }
  void Advance(UpdateRule rule, const StripUpdates& updates, const StripInputs& inputs,
               uint32_t tokens, float* out, size_t out_stride) const {
    AdvanceStrip(rule, strip, updates, inputs, tokens, out, out_stride);
  }
  void Settle() const { SettleStrip(strip); }
  void Save(float* to) {
    std::copy_n(strip.cells, cells(), to);
    moved.kv_written += cells() * sizeof(float);
  }
};

class CpuRecurrent::Phases {
 public:
  Phases(CpuRecurrent& unit, int worker, const BoundPart& part, const Activations& input)
      : unit_(unit), step_(unit.step_), worker_(worker), part_(part), input_(input) {}

  const Prepared& prepared() const {
    return unit_.prepared_[static_cast<size_t>(&part_ - unit_.parts_.data())];
  }
  const float* vector(uint32_t role) const {
    return part_.vector(role).empty() ? nullptr : part_.vector(role).data();
  }

  // A matrix that the part does not have is empty, and so is its product.
  RecurrentRows Project(const RecurrentLayout& layout) {
    std::array<CpuStep::Product, kInputRoles<DeltaRule>.size()> products = {};
    for (size_t i = 0; i < layout.roles.size(); ++i) {
      const uint32_t role = layout.roles[i];
      products[i] = {&part_.matrix(role), unit_.rows_ + layout.offsets[role], layout.stride};
    }
    step_.Multiply(worker_, StepPhase::kQkv, input_,
                   std::span(products).first(layout.roles.size()));
    return layout.RowsAt(unit_.rows_, unit_.staging_.SiteOf(part_), prepared().tap_weights.data(),
                         unit_.results_);
  }

  template <typename Program>
  void ForRows(const Program& program) {
    step_.ShareRowSlices(worker_, StepPhase::kConvolve, [&](uint32_t row, Slice slice) {
      RunSlice(program, row, slice.Of(program.columns(), program.column_step()));
    });
  }

  void Scan(const StateScan& scan) {
    const uint32_t strips = scan.strip_count();
    const uint32_t units = strips * static_cast<uint32_t>(step_.batch().sequences.size());
    CpuStrip strip = {{unit_.strips_[static_cast<size_t>(worker_)], 0, 0}, step_.moved(worker_)};
    // Neighbouring strips are neighbours in memory, and share their keys.
    const Slice all = Slice{}.Of(step_.team().running_count());
    step_.ShareAmong(all, worker_, StepPhase::kScan, units, 1, [&](uint32_t unit, uint32_t) {
      scan.ScanStrip(strip, scan.site.sequences[unit / strips], unit % strips);
    });
  }

  template <typename Program>
  void FinishAndAdd(const Program& program, uint32_t output) {
    const uint32_t width = program.columns();
    const auto results = [&] {
      return Activations{step_.rows(), width, unit_.results_, unit_.results_q_};
    };
    const auto quantize = [&](uint32_t row, Slice columns) {
      QuantizeBlocks({program.rows.result(row) + columns.begin, columns.size()}, row,
                     columns.begin / kActivationBlock, results());
    };
    const bool drops_rows = step_.drops_rows() && part_.keeps_last;
    step_.ShareRowSlices(worker_, StepPhase::kCollect, [&](uint32_t row, Slice slice) {
      const Slice columns = slice.Of(width, std::lcm(program.column_step(), kActivationBlock));
      RunSlice(program, row, columns);
      if (!drops_rows && columns.size() > 0) quantize(row, columns);
    });
    if (drops_rows) {
      if (step_.logits_rows() == 0) return;
      if (worker_ == 0) {
        unit_.stream_.MoveLogitsRows();
        step_.MoveLogitsRows(unit_.results_, width);
        step_.KeepLogitsRows();
        for (uint32_t row = 0; row < step_.rows(); ++row) quantize(row, Slice{}.Of(width));
      }
      step_.EndPhase(worker_, StepPhase::kCollect);
    }
    unit_.stream_.AddProduct(worker_, StepPhase::kOutput, part_.matrix(output), results());
  }

 private:
  template <typename Program>
  void RunSlice(const Program& program, uint32_t row, Slice columns) {
    if (columns.size() > 0)
      program.Run(CpuRowOps{step_.moved(worker_)}, row, {columns.begin, columns.end});
  }

  CpuRecurrent& unit_;
  CpuStep& step_;
  const int worker_;
  const BoundPart& part_;
  const Activations& input_;
};

CpuRecurrent::CpuRecurrent(const ModelConfig& config, std::span<const BoundPart> parts,
                           StateStaging& staging, CpuStep& step, CpuStream& stream)
    : parts_(parts),
      step_(step),
      stream_(stream),
      staging_(staging),
      norm_eps_(config.norm_eps),
      strips_(step.worker_count()) {
  for (const BoundPart& part : parts) {
    prepared_.push_back({RecurrentLayout(part), ConvolutionByTap(part)});
    if (prepared_.back().layout.roles.empty()) continue;
    const StateShape& shape = staging.SiteOf(part).shape;
    max_width_ = std::max(max_width_, shape.result_width());
    max_key_dim_ = std::max(max_key_dim_, shape.heads.key_dim);
    row_floats_ = std::max(row_floats_, prepared_.back().layout.stride);
  }
}

void CpuRecurrent::LayOut(ScratchLayout& scratch) {
  if (max_width_ == 0) return;
  const uint32_t rows = step_.limits().max_rows;
  rows_ = scratch.Take<float>(size_t{rows} * row_floats_);
  results_ = scratch.Take<float>(size_t{rows} * max_width_);
  results_q_ = scratch.Take<std::byte>(ActivationBytes(rows, max_width_));
}

void CpuRecurrent::LayOutWorker(int worker, ScratchLayout& scratch) {
  strips_[static_cast<size_t>(worker)] = scratch.Take<float>(size_t{max_key_dim_} * kMaxStripCols);
}

template <Recurrent Kind>
void CpuRecurrent::Run(int worker, const Kind& kind, const BoundPart& part,
                       const Activations& input) {
  Phases phases(*this, worker, part, input);
  RunPhases(phases, kind, phases.prepared().layout, norm_eps_);
}

template void CpuRecurrent::Run(int, const DeltaRule&, const BoundPart&, const Activations&);
template void CpuRecurrent::Run(int, const Mamba2&, const BoundPart&, const Activations&);
template void CpuRecurrent::Run(int, const ShortConvolution&, const BoundPart&, const Activations&);

}  // namespace kvasir
