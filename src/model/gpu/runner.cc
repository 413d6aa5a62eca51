#include "model/gpu/runner.h"

#include <algorithm>
#include <utility>
#include <variant>

#include "base/check.h"
#include "model/gpu/support.h"
#include "model/scratch_layout.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxGraphRows = 64;  // In larger steps, launches cost little.
// The driver does not say how much memory a graph needs. This estimate allows 8 KiB for each launch.
constexpr size_t kGraphBytesALayer = 12 * 8192;

struct AllScratch {
  GpuStep::Scratch step;
  GpuAttention::Scratch attention;
  GpuFeedForward::Scratch feed_forward;
  GpuHead::Scratch head;
  size_t bytes;
};

// Places the scratch memory of all units from `base` on. With a null base it only measures.
AllScratch LayOutScratch(const ModelConfig& config, const StepLimits& limits, bool with_floats,
                         std::byte* base) {
  ScratchLayout layout(base, kGpuAlignment);
  return {GpuStep::LayOut(config, limits, with_floats, layout),
          GpuAttention::LayOut(config, limits, layout),
          GpuFeedForward::LayOut(config, limits, layout), GpuHead::LayOut(config, limits, layout),
          layout.used()};
}

}  // namespace

GpuModelRunner::GpuModelRunner(ModelConfig config, const Weights& weights,
                               const gpu::Device::Memory& device_weights, const KvLayout& layout,
                               uint32_t max_sequences, const StepLimits& limits,
                               gpu::Device& device)
    : config_(std::move(config)),
      weights_(weights),
      layout_(layout),
      limits_(limits),
      max_sequences_(max_sequences),
      device_(device),
      parts_(weights.Bind(config_)),
      kv_(layout.group_count()),
      copying_(layout.group_count()),
      step_(config_, weights, device_weights, layout_, limits, device),
      attention_(config_, layout_, kv_, step_),
      feed_forward_(step_),
      head_(config_, weights, step_) {}

GpuModelRunner::~GpuModelRunner() {
  device_.WaitForCopiesAside();
  device_.Synchronize();
}

StatusOr<gpu::Device::Memory> GpuModelRunner::SendWeights(const Weights& weights,
                                                          gpu::Device& device) {
  KV_ASSIGN_OR_RETURN(gpu::Device::Memory memory, device.Allocate(weights.bytes().size()));
  device.Copy(memory.data(), weights.bytes().data(), weights.bytes().size());
  device.Synchronize();
  return memory;
}

StatusOr<std::unique_ptr<GpuModelRunner>> GpuModelRunner::Create(
    const ModelConfig& config, const Weights& weights, const gpu::Device::Memory& device_weights,
    const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
    const StepLimits& limits, gpu::Device& device) {
  KV_CHECK_GT(limits.max_rows, 0u);
  KV_CHECK_GT(limits.max_logits_rows, 0u);
  KV_CHECK_EQ(device_weights.size(), weights.bytes().size());
  KV_RETURN_IF_ERROR(CheckGpuSupport(config, layout));
  // Kernels address a row's activations with 31 bits.
  const uint64_t widest = GpuStep::WidestInput(config);
  const uint64_t most_rows = (uint64_t{1} << 31) / (widest * sizeof(float)) - 1;
  if (limits.max_rows > most_rows) {
    return InvalidArgument(
        "a GPU can compute {} tokens of this model in a step, not {}; lower "
        "--max-batch-tokens",
        most_rows, limits.max_rows);
  }
  std::unique_ptr<GpuModelRunner> runner(
      new GpuModelRunner(config, weights, device_weights, layout, max_sequences, limits, device));
  KV_RETURN_IF_ERROR(runner->AllocateKv(block_counts));
  KV_RETURN_IF_ERROR(runner->AllocateScratch());
  KV_RETURN_IF_ERROR(runner->RecordGraphs());
  return runner;
}

Status GpuModelRunner::AllocateKv(std::span<const uint32_t> block_counts) {
  KV_CHECK_EQ(block_counts.size(), layout_.groups.size());
  const size_t staged_units = max_sequences_ + step_.input().max_passed_units;
  const auto lay_out = [&](std::byte* base) {
    ScratchLayout pieces(base, kGpuAlignment);
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      GpuKvGroup& memory = kv_[g];
      memory.block_bytes = layout_.block_bytes(g);
      memory.staged_bytes = layout_.staged() ? layout_.newest_keys_bytes(g) : 0;
      memory.blocks = pieces.Take<std::byte>(block_counts[g] * memory.block_bytes);
      memory.staged = pieces.Take<std::byte>(staged_units * memory.staged_bytes);
      copying_[g].resize(block_counts[g]);
    }
    return pieces.used();
  };
  KV_ASSIGN_OR_RETURN(kv_memory_, device_.Allocate(lay_out(nullptr)));
  lay_out(kv_memory_.data());
  return OkStatus();
}

size_t GpuModelRunner::ScratchBytes(const ModelConfig& config, const KvLayout& layout,
                                    uint32_t max_sequences, const StepLimits& limits) {
  const GpuStepInput input(config, layout, limits, PositionTable(config));
  size_t bytes = LayOutScratch(config, limits, /*with_floats=*/true, nullptr).bytes;
  bytes += limits.max_rows * input.row_bytes + input.number_bytes;
  bytes +=
      kGraphBytesALayer * (config.layer_count() + 1) * std::min(kMaxGraphRows, limits.max_rows);
  return bytes + (max_sequences + input.max_passed_units) * layout.newest_keys_bytes();
}

Status GpuModelRunner::AllocateScratch() {
  const bool with_floats = weights_.has_float_matrices();
  KV_ASSIGN_OR_RETURN(
      scratch_, device_.Allocate(LayOutScratch(config_, limits_, with_floats, nullptr).bytes));
  const AllScratch all = LayOutScratch(config_, limits_, with_floats, scratch_.data());
  step_.set_scratch(all.step);
  attention_.set_scratch(all.attention);
  feed_forward_.set_scratch(all.feed_forward);
  head_.set_scratch(all.head);
  KV_RETURN_IF_ERROR(step_.AllocateInput());
  KV_RETURN_IF_ERROR(attention_.AllocateOnHost(limits_));
  return head_.AllocateOnHost(limits_.max_logits_rows);
}

void GpuModelRunner::Run(const Batch& batch) {
  CheckBatch(batch, config_, layout_, limits_);
  const uint32_t rows = batch.row_count();
  head_.Plan(batch);
  const uint32_t logits_rows = head_.projected_rows();
  if (rows == 0) return;
  SendStep(batch);
  weights_.CheckIntact();  // SendStep has read the embeddings.
  attention_.Send(batch);
  if (needs_copies_) device_.WaitForCopiesAside();
  if (rows > layer_graphs_.size()) {
    LaunchLayers(rows);
  } else {
    device_.Launch(layer_graphs_[rows - 1]);
  }
  head_.LaunchHidden(parts_.back());
  if (logits_rows > head_graphs_.size()) {
    head_.Launch(logits_rows, parts_.back());
  } else if (logits_rows > 0) {
    device_.Launch(head_graphs_[logits_rows - 1]);
  }
  head_.Receive();
  device_.Synchronize();
  if (needs_copies_) ForgetCopies();
  CountStep(batch);
  head_.Finish();
}

Status GpuModelRunner::RecordGraphs() {
  for (uint32_t rows = 1; rows <= std::min(kMaxGraphRows, limits_.max_rows); ++rows) {
    device_.BeginRecording();
    LaunchLayers(rows);
    KV_ASSIGN_OR_RETURN(layer_graphs_.emplace_back(), device_.EndRecording());
    if (rows > limits_.max_logits_rows) continue;
    device_.BeginRecording();
    head_.Launch(rows, parts_.back());
    KV_ASSIGN_OR_RETURN(head_graphs_.emplace_back(), device_.EndRecording());
  }
  return OkStatus();
}

void GpuModelRunner::LaunchLayers(uint32_t rows) {
  const BoundPart* before = nullptr;
  for (const BoundPart& part : parts_) {
    device_.Launch(gpu::KernelId::normalize, rows, 1,
                   step_.Normalizing(before, part.vector(kNormRole)));
    const Operation& operation = part.part.operation;
    if (const auto* attention = std::get_if<Attention>(&operation)) {
      attention_.Launch(rows, *attention, part);
    } else {  // Create has refused all other kinds.
      feed_forward_.Launch(rows, std::get<FeedForward>(operation), part);
    }
    before = &part;
  }
}

// Counts the bytes that the kernels read and write by their construction.
void GpuModelRunner::CountStep(const Batch& batch) {
  totals_.steps += 1;
  totals_.rows += batch.row_count();
  totals_.launches = device_.launch_count();
  const PackedMatrix& head = weights_.head();
  const size_t head_bytes = head.panel_count() * PackedPanelBytes(head.format, head.cols);
  totals_.weight_bytes += weights_.step_bytes() - (head_.projected_rows() > 0 ? 0 : head_bytes);
  attention_.Count(batch, totals_);
}

void GpuModelRunner::SendStep(const Batch& batch) {
  uint32_t* const tables = step_.HostNumbers<uint32_t>(step_.input().tables);
  passed_units_ = 0;
  uint32_t used = 0;  // Entries of the tables.
  uint32_t row = 0;
  for (const BatchSequence& sequence : batch.sequences) {
    gpu::StepRow place = {};
    const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      const uint32_t first = layout_.FirstNeeded(g, sequence.start);
      const uint32_t last = layout_.BlocksFor(end);
      place.table[g] = used - first;  // Kernels add a block's index, which is at least `first`.
      for (uint32_t i = first; i < last; ++i) {
        const uint32_t block = Index(sequence.kv.blocks[g][i]);
        needs_copies_ |= copying_[g][block];
        tables[used++] = block;
      }
    }
    uint32_t passed = layout_.staged() ? StageKeys(sequence) : 0;
    for (uint32_t i = 0; i < sequence.tokens.size(); ++i, ++row) {
      place.position = sequence.start + i;
      const bool in_last_unit = place.position / kUnitTokens == (end - 1) / kUnitTokens;
      place.staged = in_last_unit ? Index(sequence.kv.sequence) : passed;
      if (place.position % kUnitTokens == kUnitTokens - 1) ++passed;
      step_.SetRow(row, place, sequence.tokens[i]);
    }
  }
  *step_.HostNumbers<uint32_t>(step_.input().unit_count) = passed_units_;
  step_.Send(row, used);
}

// Keys of 16 tokens are quantized together, when a step goes beyond them. Until then they stay with the
// sequence. Returns where the keys of the step's first unit go, if it is passed; the next one follows it.
uint32_t GpuModelRunner::StageKeys(const BatchSequence& sequence) {
  const auto pass = [&](uint32_t unit, bool has_tokens) {
    const uint32_t staged = max_sequences_ + passed_units_;
    gpu::CompleteUnit& complete =
        step_.HostNumbers<gpu::CompleteUnit>(step_.input().units)[passed_units_++];
    KV_CHECK_LE(passed_units_, step_.input().max_passed_units);
    const uint32_t position = unit * kUnitTokens;
    complete.staged = staged;
    complete.unit = position % layout_.block_tokens / kUnitTokens;
    for (uint32_t g = 0; g < layout_.group_count(); ++g) {
      complete.block[g] = Index(sequence.kv.blocks[g][position / layout_.block_tokens]);
      if (!has_tokens) continue;
      const GpuKvGroup& memory = kv_[g];
      std::byte* const base = memory.staged;
      device_.Copy(base + staged * memory.staged_bytes,
                   base + Index(sequence.kv.sequence) * memory.staged_bytes, memory.staged_bytes);
    }
  };
  const uint32_t first = sequence.start / kUnitTokens;
  const uint32_t end = sequence.start + static_cast<uint32_t>(sequence.tokens.size());
  if (sequence.kv.newest_keys_complete) pass(first - 1, /*has_tokens=*/true);
  const uint32_t passed = max_sequences_ + passed_units_;
  for (uint32_t unit = first; unit < (end - 1) / kUnitTokens; ++unit) {
    pass(unit, unit == first && sequence.start % kUnitTokens != 0);
  }
  return passed;
}

void GpuModelRunner::CopyKv(std::span<const KvCopy> copies) {
  for (const KvCopy& copy : copies) {
    if (copy.what == KvCopy::What::kNewestKeys) {
      // The next step copies these again in the main stream, before it waits for the second one.
      for (const GpuKvGroup& memory : kv_) {
        device_.Copy(memory.staged + copy.to * memory.staged_bytes,
                     memory.staged + copy.from * memory.staged_bytes, memory.staged_bytes);
      }
      continue;
    }
    const GpuKvGroup& memory = kv_[copy.group];
    needs_copies_ = true;
    device_.CopyAside(memory.blocks + copy.to * memory.block_bytes,
                      memory.blocks + copy.from * memory.block_bytes, memory.block_bytes);
  }
}

void GpuModelRunner::ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) {
  const GpuKvGroup& memory = kv_[group];
  KV_CHECK_EQ(to.size(), memory.block_bytes);
  copying_[group][Index(block)] = true;
  device_.CopyAside(to.data(), memory.blocks + Index(block) * memory.block_bytes, to.size());
}

void GpuModelRunner::WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) {
  const GpuKvGroup& memory = kv_[group];
  KV_CHECK_EQ(from.size(), memory.block_bytes);
  copying_[group][Index(block)] = true;
  device_.CopyAside(memory.blocks + Index(block) * memory.block_bytes, from.data(), from.size());
}

size_t GpuModelRunner::UnfinishedKvCopies() {
  if (!device_.copies_aside_ended()) return SIZE_MAX;
  ForgetCopies();
  return 0;
}

void GpuModelRunner::ForgetCopies() {
  needs_copies_ = false;
  for (std::vector<bool>& blocks : copying_) std::fill(blocks.begin(), blocks.end(), false);
}

}  // namespace kvasir
