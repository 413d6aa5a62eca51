#include "text/tokenizer/bpe_encoder.h"

#include <string>

#include "text/tokenizer/bpe_bytes.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

StatusOr<PretokenizerRule> RuleOfFields(const TokenizerFields& fields) {
  if (fields.pre == kOwnPretokenizer) {
    return CompilePretokenizerRule({fields.expressions.begin(), fields.expressions.end()});
  }
  if (const PretokenizerRule* const rule = FindPretokenizerRule(fields.pre)) return *rule;
  if (fields.pre.empty()) {
    return InvalidArgument("tokenizer.ggml.pre is missing; known: {}", KnownPretokenizerRules());
  }
  return InvalidArgument("tokenizer.ggml.pre is \"{}\", which is not supported; known: {}",
                         RepairUtf8(std::string_view(fields.pre).substr(0, 60)),
                         KnownPretokenizerRules());
}

}  // namespace

StatusOr<std::unique_ptr<BpeEncoder>> BpeEncoder::Create(const Vocabulary& vocabulary,
                                                         const TokenizerFields& fields) {
  std::unique_ptr<BpeEncoder> encoder(new BpeEncoder());
  KV_ASSIGN_OR_RETURN(encoder->rule_, RuleOfFields(fields));
  encoder->vocabulary_ = &vocabulary;
  KV_RETURN_IF_ERROR(encoder->ReadBytes(vocabulary));
  KV_ASSIGN_OR_RETURN(encoder->merges_, MergeTable::Read(vocabulary, fields.merges));
  encoder->whole_words_first_ = fields.whole_words_first.value_or(encoder->rule_.whole_words_first);
  if (encoder->whole_words_first_) encoder->IndexWords(vocabulary);
  return encoder;
}

void BpeEncoder::IndexWords(const Vocabulary& vocabulary) {
  words_ = TextIndex(vocabulary.size());
  const auto bytes_of = [&vocabulary](int32_t id) { return vocabulary.bytes(TokenId{id}); };
  for (size_t i = 0; i < vocabulary.size(); ++i) {
    const TokenId id{static_cast<int32_t>(i)};
    if (vocabulary.kind(id) != TokenKind::kNormal || vocabulary.bytes(id).empty()) continue;
    words_.Insert(vocabulary.bytes(id), Index(id), bytes_of);
  }
}

Status BpeEncoder::ReadBytes(const Vocabulary& vocabulary) {
  byte_ids_.fill(-1);
  bool any = false;
  for (uint32_t byte = 0; byte < 256; ++byte) {
    const std::optional<TokenId> id = vocabulary.Find(BpeTextOfByte(static_cast<uint8_t>(byte)));
    if (!id || vocabulary.kind(*id) != TokenKind::kNormal) continue;
    byte_ids_[byte] = Index(*id);
    any = true;
  }
  if (any) return OkStatus();
  return InvalidArgument("tokenizer.ggml.tokens has no token for a single byte");
}

void BpeEncoder::Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const {
  WordCutter cutter(&rule_, run);
  for (std::string_view word; !scratch->stopped() && cutter.Next(&word);) {
    if (whole_words_first_) {
      const int32_t id =
          words_.Find(word, [this](int32_t other) { return vocabulary_->bytes(TokenId{other}); });
      if (id >= 0) {
        out->push_back(TokenId{id});
        scratch->Spend(word.size());
        continue;
      }
    }
    EncodeWord(word, scratch, out);
  }
}

void BpeEncoder::EncodeWord(std::string_view word, BpeMerge* scratch,
                            std::vector<TokenId>* out) const {
  const auto first = [this, word](uint32_t offset) {
    return MergeSymbol{byte_ids_[static_cast<uint8_t>(word[offset])], 1};
  };
  const auto rules = [this](const MergeSymbol& left, const MergeSymbol& right, uint32_t /*offset*/,
                            uint32_t /*length*/, MergeCandidate* candidate) {
    return merges_.Find(left, right, candidate);
  };
  scratch->Run(word.size(), first, rules, [out](const MergeSymbol& symbol, uint32_t /*offset*/) {
    if (symbol.id >= 0) out->push_back(TokenId{symbol.id});
  });
}

}  // namespace kvasir
