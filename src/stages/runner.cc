#include "stages/runner.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "engine/loading/loaded_model.h"
#include "io/log.h"
#include "stages/step_halves.h"

namespace kvasir {
namespace {

stages::Step StepOf(const Batch& batch, const KvLayout& layout) {
  stages::Step step;
  for (const BatchSequence& sequence : batch.sequences) {
    KV_CHECK(!sequence.adapter && sequence.hidden_out.empty());
    const KvView& kv = sequence.kv;
    stages::Sequence& sent = step.sequences.emplace_back();
    sent.start = sequence.start;
    sent.token_count = static_cast<uint32_t>(sequence.tokens.size());
    sent.logits_begin = sequence.logits_begin;
    for (uint32_t group = 0; group < layout.group_count(); ++group) {
      const auto used = kv.blocks[group].first(layout.BlocksFor(sent.start + sent.token_count));
      sent.blocks.emplace_back(used.begin(), used.end());
    }
    sent.id = kv.sequence;
    sent.newest_keys_complete = kv.newest_keys_complete ? 1 : 0;
    sent.state_at = kv.state.at;
    sent.state_from = kv.state.from;
    sent.state_to.assign(kv.state.to.begin(), kv.state.to.end());
    sent.state_inputs = kv.state.inputs;
    for (const BatchImage& image : sequence.images) {
      if (image.begin >= sent.start + sent.token_count) break;
      sent.images.push_back({image.begin, image.rows, image.columns});
    }
  }
  return step;
}

}  // namespace

StatusOr<std::unique_ptr<ModelRunner>> StagedRunner::Create(const ModelConfig& config,
                                                            const Weights& weights,
                                                            const KvCache::Options& cache,
                                                            const StepLimits& limits,
                                                            WorkerTeam& team, StageChain& chain) {
  // The other half of a frame is for the block tables.
  const size_t most_rows = kMaxStageFrameBytes / 2 / (CutWidthOf(config) * sizeof(float));
  if (limits.max_rows > most_rows) {
    return InvalidArgument(
        "steps of {} tokens are too large for stages; give --max-batch-tokens {}", limits.max_rows,
        most_rows);
  }
  const stages::Allocate sizes = {.kv_types = KvTypesName(cache.layout.types),
                                  .block_counts = cache.block_counts,
                                  .state_count = cache.states.slots,
                                  .sequence_ids = cache.max_sequences,
                                  .max_rows = limits.max_rows,
                                  .max_sequences = limits.max_sequences,
                                  .max_logits_rows = limits.max_logits_rows};
  const std::string root = ToHex(KvRootOf(weights.digest(), config, cache.layout, ""));
  for (size_t stage = 0; stage < chain.size(); ++stage) {
    LogLine(fmt::format("waiting for {} to load its layers", chain.NameOf(stage)));
    KV_ASSIGN_OR_RETURN(const stages::Ready ready, chain.Ask<stages::Ready>(stage, sizes));
    if (ready.kv_root == root) continue;
    return InvalidArgument(
        "{} has other weights or other numerics; give it the same model file and the same release "
        "of Kvasir",
        chain.NameOf(stage));
  }
  KV_ASSIGN_OR_RETURN(std::unique_ptr<RangeRunner> own,
                      RangeRunner::Create(config, weights, cache.layout, sizes, team));
  return std::unique_ptr<ModelRunner>(new StagedRunner(cache.layout, std::move(own), chain));
}

StagedRunner::StagedRunner(const KvLayout& layout, std::unique_ptr<RangeRunner> own,
                           StageChain& chain)
    : layout_(layout),
      own_(std::move(own)),
      chain_(chain),
      all_layers_(own_->cpu().config(), layout, {}) {
  for (const LayerRange layers : chain.ranges())
    slicers_.emplace_back(own_->cpu().config(), layout, layers);
}

TimeUs StagedRunner::Start(const Batch& batch) {
  const SteadyClock clock;
  const TimeUs start = clock.Now();
  std::string rows(size_t{batch.row_count()} * CutWidthOf(config()) * sizeof(float), '\0');
  own_->cpu().RunLayers(batch, {}, stages::FloatsOf(rows));
  totals_ = own_->cpu().totals();
  const TimeUs server_us = clock.Now() - start;

  // One step more than there are stages evens out their times. Further ones would only delay others.
  chain_.AwaitSteps(chain_.size());
  const size_t result_bytes = size_t{batch.logits_row_count()} * config().d_model * sizeof(float);
  chain_.StartStep(StepOf(batch, layout_), std::move(rows), result_bytes, server_us);
  return server_us;
}

// The scheduler learns from the duration of Run how long a step takes. In a pipeline the two
// differ, so the engine adds overlap_us_ to that duration. Alone, a step would pass the server's
// layers and then those of each stage without a wait. Therefore:
//
//   overlap = (time in the server's layers + time in the stages' layers) - time spent in Run
//
// The head is in neither term, because it runs after the overlap is computed.
void StagedRunner::Run(const Batch& batch) {
  overlap_us_ = 0;
  if (has_failed() || batch.sequences.empty()) return;
  const SteadyClock clock;
  const TimeUs start = clock.Now();
  const auto overlap_of = [&](TimeUs server_us, TimeUs stages_us) -> TimeUs {
    return server_us + stages_us - (clock.Now() - start);
  };
  if (batch.logits_row_count() == 0) {
    // Run returns before the stages have computed this step, so their time is estimated from recent
    // steps. If the server takes 10 ms, the stages twice as long, and Run 12 ms, the overlap is 18
    // ms.
    const TimeUs server_us = Start(batch);
    const double stages_us = static_cast<double>(server_us) * chain_.stages_to_server_time_ratio();
    overlap_us_ = overlap_of(server_us, static_cast<TimeUs>(stages_us));
    return;
  }
  const bool follows_others = chain_.steps_in_flight() > 0;
  const StepHalves halves(batch, config(), layout_);
  const bool is_cut = !halves.second().sequences.empty();
  const TimeUs server_us = Start(halves.first());
  if (is_cut) Start(halves.second());
  chain_.AwaitSteps(is_cut ? 1 : 0);
  if (has_failed()) return;
  StageChain::StepState step = chain_.TakeResult();
  // Here the stages have reported their time. If the step has queued behind earlier ones, the
  // overlap is negative, and takes that wait out. A step that found the pipeline empty needs no
  // correction. Nor does a cut step: its duration, with the wait, is the pause that decoding
  // sequences see.
  if (follows_others && !is_cut) overlap_us_ = overlap_of(server_us, step.stages_us);
  own_->cpu().RunHead(halves.first(), stages::FloatsOf(step.result));
}

void StagedRunner::CopyKv(std::span<const KvCopy> copies) {
  if (copies.empty()) return;
  for (size_t stage = 0; stage < chain_.size(); ++stage) {
    chain_.Send(stage, {stages::Copy{{copies.begin(), copies.end()}}});
  }
  own_->CopyKv(copies);
}

void StagedRunner::ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) {
  KV_CHECK_EQ(to.size(), layout_.block_bytes(group));
  // No layer has the padding after the KV. It is zero on one server too.
  std::ranges::fill(to.subspan(all_layers_.Of({group, block}).bytes), std::byte{0});
  for (const stages::Section section : stages::kSections) {
    const stages::SliceId id = {group, block, section};
    const std::span<const std::byte> own = own_->SliceOf(id);
    std::copy_n(own.data(), own.size(), to.data() + slicers_[0].Of(id).offset);
    for (size_t stage = 0; stage < chain_.size(); ++stage) {
      const KvSlicer::Slice slice = slicers_[stage + 1].Of(id);
      if (slice.bytes == 0) continue;
      chain_.StartRead(stage, {id}, to.subspan(slice.offset, slice.bytes), copy_count_);
    }
  }
  ++copy_count_;
}

// It ends at once, because the messages have copies of the slices.
void StagedRunner::WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) {
  KV_CHECK_EQ(from.size(), layout_.block_bytes(group));
  for (const stages::Section section : stages::kSections) {
    const stages::SliceId id = {group, block, section};
    for (size_t stage = 0; stage < chain_.size(); ++stage) {
      const KvSlicer::Slice slice = slicers_[stage + 1].Of(id);
      if (slice.bytes == 0) continue;
      const char* const bytes = reinterpret_cast<const char*>(from.data()) + slice.offset;
      chain_.Send(stage, {stages::Write{id}, std::string(bytes, slice.bytes)});
    }
    const KvSlicer::Slice own = slicers_[0].Of(id);
    std::copy_n(from.data() + own.offset, own.bytes, own_->SliceOf(id).data());
  }
  ++copy_count_;
}

size_t StagedRunner::UnfinishedKvCopies() {
  return copy_count_ - chain_.OldestRead().value_or(copy_count_);
}

}  // namespace kvasir
