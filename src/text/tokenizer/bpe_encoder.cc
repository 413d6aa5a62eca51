#include "text/tokenizer/bpe_encoder.h"

#include <algorithm>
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
  for (int32_t id = 0; vocabulary.IsValid(TokenId{id}); ++id) {
    if (vocabulary.kind(TokenId{id}) != TokenKind::kNormal) continue;
    const size_t bytes = vocabulary.bytes(TokenId{id}).size();
    encoder->max_token_bytes_ = std::max(encoder->max_token_bytes_, bytes);
  }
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

bool BpeEncoder::Separates(std::string_view before, std::string_view after) const {
  for (const WordPattern& pass : rule_.passes) {
    if (pass.MayJoin(before, after)) return false;
    // Two characters outside all matches stay together for the next pass.
    if (pass.AlwaysMatches(before) || pass.AlwaysMatches(after)) return true;
  }
  return false;
}

bool BpeEncoder::IsInOneWord(std::string_view text) const {
  std::string_view word;
  if (!WordCutter(&rule_, text).Next(&word) || word.size() < text.size()) return false;
  // A match that began earlier must not end inside. The first character may be a word's space.
  text.remove_prefix(DecodeUtf8(text, 0).length);
  return std::ranges::all_of(
      rule_.passes, [text](const WordPattern& pass) { return pass.RepeatsAllOrNone(text); });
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
