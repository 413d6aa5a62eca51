#include "model/runner.h"

#include <algorithm>

#include "base/check.h"

namespace kvasir {

void CheckImageRows(const BatchSequence& sequence, const ModelConfig& config, bool embeds) {
  const size_t end = sequence.start + sequence.tokens.size();
  uint32_t free_from = 0;
  for (const BatchImage& image : sequence.images) {
    KV_CHECK_GE(image.begin, free_from);
    KV_CHECK(image.rows > 0 && image.columns > 0 && image.rows % image.columns == 0);
    free_from = image.end();
    if (image.end() <= sequence.start || image.begin >= end) continue;
    KV_CHECK(!embeds || !image.values.empty());
    KV_CHECK_EQ(image.values.size() % (size_t{image.rows} * config.d_model), 0u);
    KV_CHECK(!config.images.whole_images() || image.end() <= end);
  }
}

void CheckBatch(const Batch& batch, const ModelConfig& config, const KvLayout& layout,
                const StepLimits& limits, bool embeds) {
  KV_CHECK_LE(batch.sequences.size(), limits.max_sequences);
  KV_CHECK_LE(batch.row_count(), limits.max_rows);
  KV_CHECK_LE(batch.logits_row_count(), limits.max_logits_rows);
  for (const BatchSequence& sequence : batch.sequences) {
    KV_CHECK(!sequence.tokens.empty());
    KV_CHECK_LE(sequence.logits_begin, sequence.tokens.size());
    const size_t end = sequence.start + sequence.tokens.size();
    KV_CHECK_LE(end, config.context_length);
    for (size_t g = 0; g < layout.groups.size(); ++g) {
      KV_CHECK_GE(sequence.kv.blocks[g].size() * layout.block_tokens, end);
    }
    if (layout.has_states()) {
      const StateView& state = sequence.kv.state;
      KV_CHECK(state.at % kUnitTokens == 0 && sequence.start - state.at <= kUnitTokens);
      KV_CHECK_EQ(state.at == 0, state.from == kNoBlock);
      KV_CHECK_EQ(state.to.size(), (end - 1 - state.at) / kUnitTokens);
      KV_CHECK(state.to.empty() || state.to.back() != kNoBlock);
    }
    CheckImageRows(sequence, config, embeds);
    for (const TokenId token : sequence.tokens) {
      KV_CHECK_GE(Index(token), 0);
      KV_CHECK_LT(static_cast<uint32_t>(Index(token)), config.vocab_size);
    }
  }
}

bool ReportsOtherRows(const Batch& batch, const ModelConfig& config) {
  return std::ranges::any_of(batch.sequences, [&](const BatchSequence& one) {
    return one.hidden_out.size() > (one.tokens.size() - one.logits_begin) * config.d_model;
  });
}

Status CheckImagesWith(const ModelConfig& config, const KvLayout& layout) {
  if (!config.images.whole_images() || !layout.staged()) return OkStatus();
  return Unimplemented("this model does not support image input with int4 keys");
}

}  // namespace kvasir
