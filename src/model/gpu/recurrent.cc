#include "model/gpu/recurrent.h"

#include <algorithm>
#include <variant>

namespace kvasir {
namespace {

gpu::Kernel<gpu::ScanParams> ScanKernel(const StateScan& scan, gpu::Device& device) {
  const StateHeads& heads = scan.site.shape.heads;
  const bool is_full = heads.key_dim == gpu::kMaxGpuKeyDim && heads.dim % kMaxStripCols == 0;
  if (scan.rule == UpdateRule::kDelta)
    return device.Require<gpu::ScanParams>(is_full ? "scan_delta" : "scan_delta_small");
  return device.Require<gpu::ScanParams>(is_full ? "scan_add" : "scan_add_small");
}

}  // namespace

class GpuRecurrent::Requirement {
 public:
  Requirement(GpuStep& step, const StateShape& shape) : step_(step), shape_(shape) {}

  static const float* vector(uint32_t /*role*/) { return nullptr; }
  RecurrentRows Project(const RecurrentLayout& layout) {
    step_.ReserveProjected(size_t{step_.limits().max_rows} * layout.stride);
    row_.resize(layout.stride);
    StateSite site = {};
    site.shape = shape_;
    return layout.RowsAt(row_.data(), site, nullptr, nullptr);
  }
  template <typename Program>
  void ForRows(const Program& /*program*/) const {
    step_.Require<Program>();
  }
  void Scan(const StateScan& scan) const { ScanKernel(scan, step_.device()); }
  template <typename Program>
  void FinishAndAdd(const Program& program, uint32_t /*output*/) const {
    ForRows(program);
  }

 private:
  GpuStep& step_;
  const StateShape shape_;
  std::vector<float> row_;  // The phases compute addresses within it.
};

class GpuRecurrent::Phases {
 public:
  Phases(const GpuRecurrent& unit, GpuStream& stream, const BoundPart& part)
      : unit_(unit), step_(unit.step_), stream_(stream), part_(part) {}

  const float* vector(uint32_t role) const { return step_.weights().vector(part_.vector(role)); }

  RecurrentRows Project(const RecurrentLayout& layout) {
    step_.Project(stream_, part_, layout.roles.front(), layout.stride);
    const GpuStepInput& input = step_.input();
    const StateLists lists = {input.device(unit_.sequences_), input.device(unit_.row_sequences_),
                              input.device(unit_.borders_)};
    const StateSite site =
        StateSiteOf(unit_.shares_[static_cast<size_t>(&part_ - unit_.parts_.data())],
                    unit_.kv_.layout(), unit_.kv_.state_pools(), lists);
    return layout.RowsAt(step_.projected(), site, step_.weights().vector(ConvolutionOf(part_)),
                         unit_.results_);
  }

  template <typename Program>
  void ForRows(const Program& program) const {
    step_.ForRows(stream_, program);
  }

  void Scan(const StateScan& scan) const {
    const uint32_t sequences = std::min(stream_.rows, step_.limits().max_sequences);
    step_.device().Launch(ScanKernel(scan, step_.device()),
                          {scan.strip_count(), sequences, 1, gpu::ScanParams::kSharedBytes},
                          {scan, step_.live_sequences()});
  }

  template <typename Program>
  void FinishAndAdd(const Program& program, uint32_t output) const {
    const GpuWeights::Stack& stack = step_.weights().stack(part_.matrix(output));
    const gpu::Activations results = step_.ActivationsFor(stack, stream_.rows);
    step_.ForRows(stream_, program, unit_.results_, results);
    step_.Multiply(stack, results, step_.result());
  }

 private:
  const GpuRecurrent& unit_;
  GpuStep& step_;
  GpuStream& stream_;
  const BoundPart& part_;
};

GpuRecurrent::GpuRecurrent(std::span<const BoundPart> parts, const GpuKvMemory& kv, GpuStep& step)
    : parts_(parts), kv_(kv), step_(step) {
  if (!kv.layout().has_states()) return;
  shares_ = StateSharesOf(parts, kv.layout());
  sequences_ = step.input().Reserve<StateSequence>(step.limits().max_sequences);
  row_sequences_ = step.input().Reserve<uint32_t>(step.limits().max_rows);
  borders_ = step.input().Reserve<uint32_t>(StateLists::MostBorders(step.limits()));
  for (const BoundPart& part : parts) {
    const auto require = [&]<typename Kind>(const Kind& kind) {
      if constexpr (Recurrent<Kind>) {
        Requirement requirement(step, kind.State());
        RunPhases(requirement, kind, RecurrentLayout(part), 0);
        max_width_ = std::max(max_width_, kind.State().result_width());
      }
    };
    std::visit(require, part.part.operation);
  }
}

void GpuRecurrent::LayOut(ScratchLayout& layout) {
  results_ = layout.Take<float>(size_t{step_.limits().max_rows} * max_width_);
}

void GpuRecurrent::Plan(const Batch& batch) {
  if (shares_.empty()) return;
  const GpuStepInput& input = step_.input();
  const StateLists lists = {input.host(sequences_), input.host(row_sequences_),
                            input.host(borders_)};
  lists.Fill(batch, kv_.layout(), [](uint32_t /*pool*/, BlockId id) { return Index(id); });
}

template <Recurrent Kind>
void GpuRecurrent::Launch(GpuStream& stream, const Kind& kind, const BoundPart& part) const {
  Phases phases(*this, stream, part);
  RunPhases(phases, kind, RecurrentLayout(part), step_.config().norm_eps);
}

template void GpuRecurrent::Launch(GpuStream&, const DeltaRule&, const BoundPart&) const;
template void GpuRecurrent::Launch(GpuStream&, const Mamba2&, const BoundPart&) const;
template void GpuRecurrent::Launch(GpuStream&, const ShortConvolution&, const BoundPart&) const;

}  // namespace kvasir
