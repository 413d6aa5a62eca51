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
constexpr size_t kGraphBytesAPart = 9 * 8192;

}  // namespace

GpuModelRunner::GpuModelRunner(const GpuModel& model, std::shared_ptr<GpuKvMemory> kv,
                               const StepLimits& limits)
    : config_(model.config),
      weights_(model.weights),
      device_(model.device),
      kv_(std::move(kv)),
      parts_(weights_.Bind(config_)),
      last_keeping_(static_cast<size_t>(std::ranges::find(parts_, true, &BoundPart::keeps_last) -
                                        parts_.begin())),
      units_({config_, weights_, model.sent, device_}, parts_, *kv_, limits) {}

StatusOr<std::unique_ptr<GpuModelRunner>> GpuModelRunner::Create(
    const GpuModel& model, const KvLayout& layout, std::span<const uint32_t> block_counts,
    uint32_t max_sequences, const StepLimits& limits, StateCounts states) {
  KV_RETURN_IF_ERROR(CheckGpuSupport(model.config));
  auto kv = std::make_shared<GpuKvMemory>(layout, max_sequences, limits, model.device);
  KV_RETURN_IF_ERROR(kv->Allocate(block_counts, states));
  return Create(model, std::move(kv), limits);
}

StatusOr<std::unique_ptr<GpuModelRunner>> GpuModelRunner::Create(const GpuModel& model,
                                                                 std::shared_ptr<GpuKvMemory> kv,
                                                                 const StepLimits& limits) {
  KV_CHECK_GT(limits.max_rows, 0u);
  KV_CHECK_GT(limits.max_logits_rows, 0u);
  const auto positions =
      static_cast<uint32_t>(std::min<uint64_t>(kv->held_tokens(), model.config.context_length));
  std::unique_ptr<GpuModelRunner> runner(new GpuModelRunner(model, std::move(kv), limits));
  KV_RETURN_IF_ERROR(runner->units_.Allocate(positions));
  KV_RETURN_IF_ERROR(runner->RecordGraphs());
  return runner;
}

size_t GpuModelRunner::ScratchBytes(const GpuModel& model, const KvLayout& layout,
                                    uint32_t max_sequences, const StepLimits& limits,
                                    uint32_t tokens) {
  GpuModelRunner runner(
      model, std::make_shared<GpuKvMemory>(layout, max_sequences, limits, model.device), limits);
  size_t bytes = runner.units_.MeasureBytes(tokens) + runner.kv_->staged_bytes();
  for (const Half& half : runner.RecordedHalves()) {
    const size_t body = runner.last_keeping_ + 1;
    bytes += kGraphBytesAPart *
             (half.which == StepRowSet::kAll ? body : runner.parts_.size() - body + 2);
  }
  return bytes;
}

uint32_t GpuModelRunner::MostGraphRows(StepRowSet which) const {
  const StepLimits& own = limits();
  const uint32_t of_body = std::max({kLeastGraphRows, own.max_sequences, own.max_logits_rows});
  return std::min(which == StepRowSet::kAll ? of_body : own.max_logits_rows, own.max_rows);
}

// The rows of the smallest graph that has room for so many, or the same number if there is none.
// The tensor cores take eight rows at a time, and larger sizes are up to a quarter apart.
uint32_t GpuModelRunner::FilledRows(StepRowSet which, uint32_t rows) const {
  const uint32_t most = MostGraphRows(which);
  if (rows == 0 || rows >= most) return rows;
  const uint32_t step = std::max(std::bit_floor(rows) / 4, 8u);
  return std::min(rows <= 8 ? std::bit_ceil(rows) : gpu::RoundUp(rows, step), most);
}

std::vector<GpuModelRunner::Half> GpuModelRunner::RecordedHalves() const {
  std::vector<Half> halves;
  for (const StepRowSet which : {StepRowSet::kAll, StepRowSet::kWithLogits}) {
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
  CheckBatch(batch, config_, kv_layout(), limits());
  const uint32_t rows = FilledRows(StepRowSet::kAll, batch.row_count());
  const uint32_t logits_rows = FilledRows(StepRowSet::kWithLogits, batch.logits_row_count());
  if (rows == 0) return;
  const uint64_t launches = device_.launch_count();
  units_.BeginStep(batch, rows, logits_rows);
  if (ReportsOtherRows(batch, config_) || units_.embedding.ImageDepth(batch) > 1) {
    RunWhole(batch, rows, logits_rows);
  } else {
    RunHalf(StepRowSet::kAll, rows);
    if (logits_rows > 0) RunHalf(StepRowSet::kWithLogits, logits_rows);
  }
  units_.head.Receive(batch);
  totals_.launches += device_.launch_count() - launches;
  CountStep(batch);
  device_.Synchronize();
  kv_->EndStep();
  if (!has_failed()) units_.head.Finish(batch);
}

void GpuModelRunner::RunHalf(StepRowSet which, uint32_t rows) {
  const Half half = {which, rows, units_.attention.HasManyRows(which)};
  const auto graph = graphs_.find(half);
  graph == graphs_.end() ? Launch(half) : device_.Launch(graph->second);
}

// The halves meet within the last part that keeps something if that is attention, and else behind it.
void GpuModelRunner::Launch(Half half) const {
  const BoundPart& last = parts_[last_keeping_];
  const auto* const shape = std::get_if<Attention>(&last.part.operation);
  GpuStream stream = {half.which, half.rows, half.has_many_rows};
  if (half.which == StepRowSet::kAll) {
    for (const BoundPart& part : std::span(parts_).first(last_keeping_))
      units_.Launch(stream, part);
    shape != nullptr ? units_.attention.LaunchHeads(stream, *shape, last)
                     : units_.Launch(stream, last);
    return;
  }
  stream.gathers_x = true;
  stream.gathers_result = shape == nullptr;
  if (shape != nullptr) units_.attention.LaunchResult(stream, *shape, last);
  stream.before = &last;
  for (const BoundPart& part : std::span(parts_).subspan(last_keeping_ + 1))
    units_.Launch(stream, part);
  units_.head.Launch(stream);
}

// For the rare steps in which all rows pass all layers. These are prompts, so they need no graphs.
void GpuModelRunner::RunWhole(const Batch& batch, uint32_t rows, uint32_t logits_rows) {
  const uint32_t image_depth = units_.embedding.ImageDepth(batch);
  GpuStream stream = {StepRowSet::kAll, rows, units_.attention.HasManyRows(StepRowSet::kAll)};
  for (const BoundPart& part : parts_) {
    units_.Launch(stream, part);
    const bool ends_layer = &part == &parts_.back() || (&part + 1)->layer != part.layer;
    if (ends_layer && part.layer + 1 < image_depth)
      units_.embedding.AddImageRows(batch, part.layer, stream);
  }
  units_.head.ReportAllRows(batch, stream);
  stream = {.which = StepRowSet::kWithLogits, .rows = logits_rows, .gathers_x = true};
  if (logits_rows > 0) units_.head.Launch(stream);
}

// Counts the bytes that the kernels read and write by their construction.
void GpuModelRunner::CountStep(const Batch& batch) {
  totals_.steps += 1;
  totals_.rows += batch.row_count();
  const size_t unread = batch.logits_row_count() > 0 ? 0 : PackedBytes(weights_.head());
  totals_.weight_bytes += weights_.step_bytes(batch.row_count()) - unread;
  units_.attention.Count(batch, totals_);
}

}  // namespace kvasir
