#include "engine/text_model.h"

#include <algorithm>

#include "engine/sampling/recommended_sampling.h"
#include "gguf/tokenizer_fields.h"

namespace kvasir {
namespace {

std::string TextOf(const Tokenizer& tokenizer, std::optional<TokenId> id) {
  return id.has_value() ? std::string(tokenizer.vocabulary().text(*id)) : std::string();
}

}  // namespace

StatusOr<std::unique_ptr<TextModel>> TextModel::Load(const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(const TokenizerFields fields, ReadTokenizerFields(file));
  std::unique_ptr<TextModel> text(new TextModel());
  KV_ASSIGN_OR_RETURN(text->tokenizer_, Tokenizer::Create(fields));
  if (fields.chat_template.has_value()) text->chat_template_ = std::string(*fields.chat_template);
  text->sampling_ = RecommendedSampling(file);
  text->infill_ = FindInfillMarks(file, *text->tokenizer_);
  text->vectors_ = ReadVectorSettings(file, *text->tokenizer_);
  if (text->vectors_.lowercases) {
    TokenizerFields lowering = fields;
    if (std::ranges::count(lowering.normalizers, "lowercase") == 0)
      lowering.normalizers.insert(lowering.normalizers.begin(), "lowercase");
    KV_ASSIGN_OR_RETURN(text->lowering_tokenizer_, Tokenizer::Create(lowering));
  }
  text->bos_text_ = TextOf(*text->tokenizer_, text->tokenizer_->bos());
  text->eos_text_ = TextOf(*text->tokenizer_, text->tokenizer_->eos());
  return text;
}

}  // namespace kvasir
