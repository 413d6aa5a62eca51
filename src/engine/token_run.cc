#include "engine/token_run.h"

#include "base/check.h"

namespace kvasir {

TokenRun::TokenRun(ModelRunner& runner, KvCache& kv, const KvPrompt& prompt)
    : runner_(runner), kv_(kv) {
  const std::optional<SequenceId> id = kv.Open(prompt);
  KV_CHECK(id.has_value());
  id_ = *id;
  batch_.sequences.resize(1);
}

TokenRun::~TokenRun() { kv_.Close(id_); }

Status TokenRun::Compute(std::span<const TokenId> tokens, uint32_t logits_begin) {
  const uint32_t count = static_cast<uint32_t>(tokens.size());
  copies_.clear();
  if (computed() + tokens.size() > kv_.max_sequence_tokens() ||
      !kv_.Reserve(id_, count, &copies_)) {
    return ResourceExhausted("the KV memory has no room for {} tokens", computed() + tokens.size());
  }
  BatchSequence& sequence = batch_.sequences[0];
  sequence.tokens = tokens;
  sequence.start = computed();
  sequence.logits_begin = logits_begin;
  sequence.kv = kv_.view(id_);
  runner_.CopyKv(copies_);
  while (const std::optional<KvShrink> shrink = kv_.Shrink()) runner_.ShrinkKv(*shrink);
  runner_.Run(batch_);
  kv_.Commit(id_, tokens);
  return OkStatus();
}

}  // namespace kvasir
