#include "engine/loading/memory_needs.h"

#include <algorithm>
#include <optional>

#include "engine/draft/response_tables.h"
#include "engine/draft/window_source.h"
#include "engine/loading/kv_size.h"
#include "engine/sampling/step_sampler.h"
#include "model/draft/head_file.h"
#include "model/encoder/text_encoder.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

constexpr uint64_t kProgramBytes = uint64_t{32} << 20;
constexpr uint64_t kVocabularyBytesPerToken = 256;  // In the tokenizer, grammars and two samplers.

uint64_t FurtherSamplerBytes(const ModelConfig& config, const LoadedModelOptions& options) {
  constexpr uint64_t kBytesPerToken = 16;  // The four rows of a SamplerScratch.
  const uint32_t count = std::min({static_cast<uint32_t>(options.thread_count),
                                   options.limits.max_logits_rows, StepSampler::kMaxWorkers});
  return kBytesPerToken * config.vocab_size * (std::max(count, 2u) - 2);
}

// The buffers for stores hold the KV of so many tokens and two states. Half of them are for saving, and a
// copy stays there for two or three steps of 512 tokens.
void MeasureBuffers(const KvLayout& layout, MemoryNeeds& needs) {
  constexpr uint64_t kLeastTokens = 256, kTokens = 4096;
  constexpr uint64_t kMinBytes = uint64_t{64} << 20, kMaxBytes = uint64_t{1} << 30;
  const uint64_t piece_bytes = BlockCodec(layout, std::nullopt).largest_sealed_bytes();
  const auto bytes_for = [&](uint64_t tokens) {
    const uint64_t pieces =
        tokens / layout.block_tokens * layout.group_count() + 2 * uint64_t{layout.state_pieces()};
    return std::min(pieces * piece_bytes, kMaxBytes);
  };
  needs.least_buffer_bytes = bytes_for(kLeastTokens);
  needs.buffer_bytes = std::max(bytes_for(kTokens), kMinBytes);
}

uint64_t DraftModelBytes(const GgufFile& file, const LoadedModelOptions& options) {
  const ModelConfig& config = *options.draft;
  const Weights weights = Weights::Outline(file, config);
  if (options.gpu.has_value())
    return weights.packed_bytes() + config.vocab_size * kVocabularyBytesPerToken;
  const WindowSizes windows(config, options.max_sequences);
  // LoadDraft reports an invalid layout.
  const uint64_t scratch_bytes =
      CpuModelRunner::ScratchBytes(config, weights, windows.layout, windows.limits, *options.team)
          .value_or(0);
  return weights.packed_bytes() + config.vocab_size * kVocabularyBytesPerToken + scratch_bytes +
         windows.kv_bytes();
}

// With fewer rows for each expert, reading the experts takes longer than multiplying them.
uint32_t LongStepRows(const ModelConfig& config) {
  constexpr uint32_t kExpertRows = 64, kMaxLongRows = 2048;
  const uint32_t rows = config.Largest<Experts>([](const Experts& experts) {
    return kExpertRows * (experts.routing.count / experts.routing.used);
  });
  return std::min({rows, kMaxLongRows, config.context_length});
}

}  // namespace

StatusOr<MemoryNeeds> MeasureNeeds(const GgufFile& file, const GgufFile* draft,
                                   const LoadedModelOptions& options) {
  if (IsTextEncoder(file)) {
    KV_ASSIGN_OR_RETURN(const TextEncoderSettings encoder, ReadTextEncoderSettings(file));
    KV_ASSIGN_OR_RETURN(const size_t bytes, TextEncoder::BytesFor(file, options.thread_count));
    const uint64_t working_bytes = kProgramBytes + encoder.vocab_size * kVocabularyBytesPerToken;
    return MemoryNeeds{.weight_bytes = bytes, .working_bytes = working_bytes};
  }
  KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(file, options.context_tokens));
  const KvLayout layout = KvLayoutFor(config, options.block_tokens, options.kv_types);
  KV_RETURN_IF_ERROR(layout.Validate());
  const Weights weights = Weights::Outline(file, config);
  MemoryNeeds needs;
  needs.weight_bytes = weights.packed_bytes();  // Those of a GPU pass through the host's memory.
  needs.working_bytes = kProgramBytes + config.vocab_size * kVocabularyBytesPerToken;
  needs.working_bytes += ResponseTables::kMaxBytes + FurtherSamplerBytes(config, options);
  if (draft != nullptr) needs.draft_bytes = DraftModelBytes(*draft, options);
  if (options.head != nullptr) needs.head_bytes = options.head->weight_bytes();
  MeasureBuffers(layout, needs);
  if (options.gpu.has_value()) return needs;
  KV_ASSIGN_OR_RETURN(
      const size_t scratch_bytes,
      CpuModelRunner::ScratchBytes(config, weights, layout, options.limits, *options.team));
  needs.working_bytes += scratch_bytes;
  if (options.head != nullptr) needs.head_bytes += scratch_bytes;  // Its runner needs no more.
  needs.expert_bytes = weights.expert_bytes();
  needs.kv = KvNeedsOf(options, config, layout);
  const Weights compact = Weights::Outline(file, config, LowBits::kCompact);
  needs.compact_saving_bytes = weights.packed_bytes() - compact.packed_bytes();
  needs.compact_expert_saving_bytes = weights.expert_bytes() - compact.expert_bytes();
  // With half as many rows as a step has, scoring takes at most twice the steps of a prefill.
  needs.scoring_rows = (options.limits.max_rows + 1) / 2;
  StepLimits scoring = options.limits;
  scoring.max_logits_rows += needs.scoring_rows;
  KV_ASSIGN_OR_RETURN(
      const size_t scoring_bytes,
      CpuModelRunner::ScratchBytes(config, weights, layout, scoring, *options.team));
  needs.scoring_row_bytes = (scoring_bytes - scratch_bytes) / needs.scoring_rows + 1;
  StepLimits long_steps = options.limits;
  long_steps.max_rows = LongStepRows(config);
  if (long_steps.max_rows <= options.limits.max_rows) return needs;
  KV_ASSIGN_OR_RETURN(
      const size_t long_bytes,
      CpuModelRunner::ScratchBytes(config, weights, layout, long_steps, *options.team));
  needs.long_step_rows = long_steps.max_rows;
  needs.long_step_bytes = (long_bytes - scratch_bytes) * (options.head != nullptr ? 2 : 1);
  return needs;
}

}  // namespace kvasir
