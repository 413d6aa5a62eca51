#include "engine/draft/draft_fit.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/counted.h"
#include "engine/draft/draft_text.h"
#include "gguf/tokenizer_fields.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {
namespace {

bool IsOrdinaryText(const Vocabulary& vocabulary, TokenId id) {
  return vocabulary.IsValid(id) &&
         (vocabulary.kind(id) == TokenKind::kNormal || vocabulary.kind(id) == TokenKind::kByte);
}

StatusOr<Vocabulary> VocabularyOf(const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(const TokenizerFields fields, ReadTokenizerFields(file));
  return Vocabulary::Create(fields);
}

// Models of one family often differ in their reserved and padding tokens.
bool HaveSameOrdinaryTokens(const Vocabulary& model, const Vocabulary& draft) {
  for (size_t i = 0; i < std::max(model.size(), draft.size()); ++i) {
    const TokenId id{static_cast<int32_t>(i)};
    if (!IsOrdinaryText(model, id) && !IsOrdinaryText(draft, id)) continue;
    if (!model.IsValid(id) || !draft.IsValid(id) || model.bytes(id) != draft.bytes(id))
      return false;
  }
  return true;
}

}  // namespace

StatusOr<DraftOutline> DraftOutline::InWindows(const GgufFile& draft) {
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadModelConfig(draft, /*context_tokens=*/0));
  if (config.context_length >= DraftText::kMinWindowTokens) return DraftOutline{std::move(config)};
  return InvalidArgument("it has a context of {}, and a draft needs {}; name another model",
                         Counted(config.context_length, "token"), DraftText::kMinWindowTokens);
}

StatusOr<DraftOutline> DraftOutline::For(const GgufFile& draft, const GgufFile& model,
                                         uint32_t context_tokens) {
  KV_ASSIGN_OR_RETURN(ModelConfig config, ReadModelConfig(draft, /*context_tokens=*/0));
  KV_ASSIGN_OR_RETURN(const Vocabulary tokens, VocabularyOf(draft));
  // Loading the model says what is wrong with it.
  const StatusOr<ModelConfig> model_config = ReadModelConfig(model, context_tokens);
  const StatusOr<Vocabulary> model_tokens = VocabularyOf(model);
  const bool fits = model_config.ok() && model_tokens.ok() &&
                    config.context_length >=
                        (context_tokens != 0 ? context_tokens : model_config->context_length) &&
                    HaveSameOrdinaryTokens(*model_tokens, tokens);
  return fits ? DraftOutline{std::move(config), /*needs_windows=*/false} : InWindows(draft);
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
