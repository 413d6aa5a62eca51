#include "engine/draft/draft_fit.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/counted.h"
#include "gguf/tokenizer_fields.h"

namespace kvasir {
namespace {

bool IsOrdinaryText(const Vocabulary& vocabulary, TokenId id) {
  return vocabulary.IsValid(id) &&
         (vocabulary.kind(id) == TokenKind::kNormal || vocabulary.kind(id) == TokenKind::kByte);
}

}  // namespace

StatusOr<DraftOutline> DraftOutline::Read(const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(ModelConfig draft_config, ReadModelConfig(file, /*context_tokens=*/0));
  KV_ASSIGN_OR_RETURN(const TokenizerFields fields, ReadTokenizerFields(file));
  KV_ASSIGN_OR_RETURN(Vocabulary tokens, Vocabulary::Create(fields));
  return DraftOutline{std::move(draft_config), std::move(tokens), ""};
}

Status DraftOutline::CheckFits(const Vocabulary& model, uint32_t context_tokens) const {
  const Vocabulary& draft = vocabulary;
  for (size_t i = 0; i < std::max(model.size(), draft.size()); ++i) {
    const TokenId id{static_cast<int32_t>(i)};
    if (!IsOrdinaryText(model, id) && !IsOrdinaryText(draft, id)) continue;
    if (model.IsValid(id) && draft.IsValid(id) && model.bytes(id) == draft.bytes(id)) continue;
    return InvalidArgument(
        "the draft model {} has another vocabulary than this model ({} and {} tokens; token {} is "
        "the first that differs); give --draft a small model of the same family",
        path, draft.size(), model.size(), i);
  }
  if (config.context_length >= context_tokens) return OkStatus();
  return InvalidArgument(
      "the draft model {} has a context of {}, shorter than this model's {}; give --ctx {} or "
      "another --draft",
      path, Counted(config.context_length, "token"), context_tokens, config.context_length);
}

uint64_t DraftKvShare::DraftBytes(uint64_t model_bytes) const {
  return std::max(least_bytes, static_cast<uint64_t>(static_cast<double>(model_bytes) * ratio));
}

uint64_t DraftKvShare::ModelBytes(uint64_t total) const {
  const double by_ratio = std::ceil(static_cast<double>(total) * (ratio / (1 + ratio)));
  return total - std::min(total, std::max(least_bytes, static_cast<uint64_t>(by_ratio)));
}

uint64_t DraftKvShare::Total(uint64_t model_bytes) const {
  // ModelBytes rounds down and DraftBytes does too. The added bytes make up for both.
  const auto rounding = static_cast<uint64_t>(std::ceil(ratio)) * 2;
  return model_bytes + DraftBytes(model_bytes) + rounding;
}

}  // namespace kvasir
