#include "engine/loading/text_model.h"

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
  KV_RETURN_IF_ERROR(text->SetTokenizer(fields, file));
  if (fields.chat_template.has_value()) text->chat_template_ = std::string(*fields.chat_template);
  text->sampling_ = RecommendedSampling(file);
  return text;
}

StatusOr<std::unique_ptr<TextModel>> TextModel::With(const Changes& changes,
                                                     const GgufFile& file) const {
  auto text = std::make_unique<TextModel>(*this);
  if (changes.tokenizer != nullptr)
    KV_RETURN_IF_ERROR(text->SetTokenizer(*changes.tokenizer, file));
  text->has_adapters_template_ = changes.chat_template.has_value();
  if (changes.chat_template.has_value()) text->chat_template_ = *changes.chat_template;
  if (changes.sampling_keys != nullptr)
    text->sampling_ = RecommendedSampling(*changes.sampling_keys);
  return text;
}

Status TextModel::SetTokenizer(const TokenizerFields& fields, const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(tokenizer_, Tokenizer::Create(fields));
  infill_ = FindInfillMarks(file, *tokenizer_);
  vectors_ = ReadVectorSettings(file, *tokenizer_);
  if (vectors_.lowercases) {
    TokenizerFields lowering = fields;
    if (std::ranges::count(lowering.normalizers, "lowercase") == 0)
      lowering.normalizers.insert(lowering.normalizers.begin(), "lowercase");
    KV_ASSIGN_OR_RETURN(lowering_tokenizer_, Tokenizer::Create(lowering));
  }
  bos_text_ = TextOf(*tokenizer_, tokenizer_->bos());
  eos_text_ = TextOf(*tokenizer_, tokenizer_->eos());
  return OkStatus();
}

}  // namespace kvasir
