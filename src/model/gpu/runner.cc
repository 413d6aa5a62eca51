#include "model/gpu/runner.h"

#include <algorithm>
#include <bit>
#include <utility>
#include <variant>

#include "base/check.h"
#include "model/gpu/support.h"

namespace kvasir {
namespace {

// Graphs cover a full batch of streams, and at least so many rows. In larger steps, launches cost little.
constexpr uint32_t kLeastGraphRows = 64;
// The driver does not say how much memory a graph needs. This estimate allows 8 KiB for each launch.
constexpr size_t kGraphBytesAPart = 7 * 8192;

}  // namespace

GpuModelRunner::GpuModelRunner(ModelConfig config, const Weights& weights,
                               const GpuWeights& device_weights, KvLayout layout,
                               uint32_t max_sequences, const StepLimits& limits,
                               gpu::Device& device)
    : config_(std::move(config)),
      weights_(weights),
      layout_(std::move(layout)),
      device_(device),
      parts_(weights.Bind(config_)),
      last_attention_(static_cast<size_t>(std::ranges::find(parts_, true, &BoundPart::keeps_last) -
                                          parts_.begin())),
      units_(config_, weights, device_weights, layout_, max_sequences, limits, device) {}

StatusOr<std::unique_ptr<GpuModelRunner>> GpuModelRunner::Create(
    const ModelConfig& config, const Weights& weights, const GpuWeights& device_weights,
    const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
    const StepLimits& limits, gpu::Device& device) {
  KV_CHECK_GT(limits.max_rows, 0u);
  KV_CHECK_GT(limits.max_logits_rows, 0u);
  KV_RETURN_IF_ERROR(CheckGpuSupport(config, layout));
  std::unique_ptr<GpuModelRunner> runner(
      new GpuModelRunner(config, weights, device_weights, layout, max_sequences, limits, device));
  KV_RETURN_IF_ERROR(runner->units_.Allocate(block_counts));
  KV_RETURN_IF_ERROR(runner->RecordGraphs());
  return runner;
}

size_t GpuModelRunner::ScratchBytes(const ModelConfig& config, const Weights& weights,
                                    const KvLayout& layout, uint32_t max_sequences,
                                    const StepLimits& limits, gpu::Device& device) {
  const GpuWeights none;
  GpuModelRunner runner(config, weights, none, layout, max_sequences, limits, device);
  size_t bytes = runner.units_.MeasureBytes();
  for (const Half& half : runner.RecordedHalves()) {
    bytes += kGraphBytesAPart * (half.which == AttendedRows::kAll ? runner.parts_.size() : 3);
  }
  return bytes;
}

uint32_t GpuModelRunner::MostGraphRows(AttendedRows which) const {
  const StepLimits& own = limits();
  const uint32_t of_body = std::max({kLeastGraphRows, own.max_sequences, own.max_logits_rows});
  return std::min(which == AttendedRows::kAll ? of_body : own.max_logits_rows, own.max_rows);
}

// The rows of the smallest graph that has room for so many, or the same number if there is none.
// The tensor cores take eight rows at a time, and larger sizes are up to a quarter apart.
uint32_t GpuModelRunner::FilledRows(AttendedRows which, uint32_t rows) const {
  const uint32_t most = MostGraphRows(which);
  if (rows == 0 || rows >= most) return rows;
  const uint32_t step = std::max(std::bit_floor(rows) / 4, 8u);
  return std::min(rows <= 8 ? std::bit_ceil(rows) : gpu::RoundUp(rows, step), most);
}

std::vector<GpuModelRunner::Half> GpuModelRunner::RecordedHalves() const {
  std::vector<Half> halves;
  for (const AttendedRows which : {AttendedRows::kAll, AttendedRows::kWithLogits}) {
    for (uint32_t rows = 1; rows <= MostGraphRows(which); rows = FilledRows(which, rows + 1)) {
      halves.push_back({which, rows, false});
      if (units_.attention.CanHaveManyRows(rows)) halves.push_back({which, rows, true});
    }
  }
  return halves;
}

Status GpuModelRunner::RecordGraphs() {
  for (const Half& half : RecordedHalves()) {
    device_.BeginRecording();
    Launch(half);
    KV_ASSIGN_OR_RETURN(graphs_[half], device_.EndRecording());
  }
  return OkStatus();
}

void GpuModelRunner::Run(const Batch& batch) {
  CheckBatch(batch, config_, layout_, limits());
  const uint32_t rows = FilledRows(AttendedRows::kAll, batch.row_count());
  const uint32_t logits_rows = FilledRows(AttendedRows::kWithLogits, batch.logits_row_count());
  if (rows == 0) return;
  const uint64_t launches = device_.launch_count();
  units_.BeginStep(batch, rows, logits_rows);
  RunHalf(AttendedRows::kAll, rows);
  if (logits_rows > 0) RunHalf(AttendedRows::kWithLogits, logits_rows);
  units_.head.Receive();
  totals_.launches += device_.launch_count() - launches;
  CountStep(batch);
  device_.Synchronize();
  units_.kv.EndStep();
  units_.head.Finish();
}

void GpuModelRunner::RunHalf(AttendedRows which, uint32_t rows) {
  const Half half = {which, rows, units_.attention.HasManyRows(which)};
  const auto graph = graphs_.find(half);
  graph == graphs_.end() ? Launch(half) : device_.Launch(graph->second);
}

void GpuModelRunner::Launch(Half half) const {
  const BoundPart& last = parts_[last_attention_];
  const auto& shape = std::get<Attention>(last.part.operation);
  if (half.which == AttendedRows::kAll) {
    GpuStream stream = units_.step.Embed(half.rows);
    LaunchParts(std::span(parts_).first(last_attention_), half, stream);
    units_.step.Project(stream, last, last.matrix(Attention::kQ));
    units_.attention.LaunchHeads(half.rows, shape, last);
    return;
  }
  units_.attention.LaunchResult(half.which, half.rows, half.has_many_rows, shape, last);
  GpuStream stream = units_.step.Narrow(half.rows, units_.head.sources(), last);
  LaunchParts(std::span(parts_).subspan(last_attention_ + 1), half, stream);
  units_.head.Launch(stream);
}

void GpuModelRunner::LaunchParts(std::span<const BoundPart> parts, Half half,
                                 GpuStream& stream) const {
  for (const BoundPart& part : parts) {
    if (const auto* const shape = std::get_if<Attention>(&part.part.operation)) {
      units_.step.Project(stream, part, part.matrix(Attention::kQ));
      units_.attention.LaunchHeads(half.rows, *shape, part);
      units_.attention.LaunchResult(half.which, half.rows, half.has_many_rows, *shape, part);
    } else {  // Create has refused all other kinds.
      units_.feed_forward.Launch(stream, std::get<FeedForward>(part.part.operation), part);
    }
  }
}

// Counts the bytes that the kernels read and write by their construction.
void GpuModelRunner::CountStep(const Batch& batch) {
  totals_.steps += 1;
  totals_.rows += batch.row_count();
  const size_t unread = batch.logits_row_count() > 0 ? 0 : PackedBytes(weights_.head());
  totals_.weight_bytes += weights_.step_bytes() - unread;
  units_.attention.Count(batch, totals_);
}

}  // namespace kvasir
