#include "text/tokenizer/vocabulary.h"

#include <xxhash.h>

#include <bit>
#include <limits>

#include "base/check.h"
#include "gguf/quoted_text.h"
#include "text/tokenizer/bpe_bytes.h"
#include "text/tokenizer/bpe_pretokenizer.h"

namespace kvasir {
namespace {

// The byte that "<0x0A>" names, or -1.
int ByteOf(std::string_view text) {
  if (text.size() != 6 || text.substr(0, 3) != "<0x" || text[5] != '>') return -1;
  constexpr std::string_view kDigits = "0123456789ABCDEF";
  const size_t high = kDigits.find(text[3]), low = kDigits.find(text[4]);
  return high < 16 && low < 16 ? static_cast<int>(high * 16 + low) : -1;
}

StatusOr<SpacePrefix> SpacePrefixOf(const TokenizerFields& fields) {
  if (fields.model == "bert") return SpacePrefix::kFirst;
  if (fields.model == "t5" && fields.add_space_prefix != false) return SpacePrefix::kAlways;
  if (!fields.add_space_prefix.value_or(fields.model == "llama")) return SpacePrefix::kNone;
  if (fields.space_prefix.empty()) return SpacePrefix::kAfterControl;
  if (fields.space_prefix == "every") return SpacePrefix::kEvery;
  if (fields.space_prefix == "always") return SpacePrefix::kAlways;
  if (fields.space_prefix == "first") return SpacePrefix::kFirst;
  return InvalidArgument("tokenizer.kvasir.space_prefix is {}; known: every, always, first",
                         Quoted(fields.space_prefix));
}

std::optional<TokenId> AsTokenId(std::optional<uint32_t> id) {
  if (!id.has_value()) return std::nullopt;
  return TokenId{static_cast<int32_t>(*id)};
}

}  // namespace

void AppendWithSpaces(std::string_view text, std::string* out) {
  for (size_t i = 0;;) {
    const size_t mark = text.find(kVisibleSpace, i);
    out->append(text.substr(i, mark - i));
    if (mark == std::string_view::npos) return;
    out->push_back(' ');
    i = mark + kVisibleSpace.size();
  }
}

uint64_t HashText(std::string_view text) { return XXH3_64bits(text.data(), text.size()); }

TextIndex::TextIndex(size_t count) : slots_(std::bit_ceil(2 * count)), mask_(slots_.size() - 1) {}

StatusOr<Vocabulary> Vocabulary::Create(const TokenizerFields& fields) {
  Vocabulary vocabulary;
  if (fields.model == "gpt2") {
    vocabulary.model_ = TokenizerModel::kByteLevelBpe;
  } else if (fields.model == "llama" || fields.model == "gemma4") {
    vocabulary.by_merges_ = fields.by_merges || fields.model == "gemma4";
    vocabulary.model_ = TokenizerModel::kSentencePieceBpe;
  } else if (fields.model == "bert" || fields.model == "t5") {
    vocabulary.model_ =
        fields.model == "t5" ? TokenizerModel::kUnigram : TokenizerModel::kWordPiece;
  } else {
    return InvalidArgument(
        "tokenizer.ggml.model is {}, which is not supported; known: gpt2, llama, gemma4, bert, t5",
        Quoted(fields.model));
  }
  vocabulary.kinds_ = fields.kinds;
  if (fields.kinds.empty()) vocabulary.kinds_.assign(fields.tokens.size(), TokenKind::kNormal);
  KV_CHECK_EQ(vocabulary.kinds_.size(), fields.tokens.size());
  KV_RETURN_IF_ERROR(vocabulary.ReadTexts(fields));
  KV_RETURN_IF_ERROR(vocabulary.ReadSettings(fields));
  KV_RETURN_IF_ERROR(vocabulary.DeriveBytes());
  return vocabulary;
}

Status Vocabulary::ReadTexts(const TokenizerFields& fields) {
  const size_t size = fields.tokens.size();
  uint64_t total = 0;
  for (const std::string_view token : fields.tokens) total += token.size();
  if (total > std::numeric_limits<uint32_t>::max()) {
    return InvalidArgument("tokenizer.ggml.tokens holds {} bytes, more than 4 GiB", total);
  }
  texts_.chars.reserve(total);
  texts_.ends.reserve(size);
  by_text_ = TextIndex(size);
  const auto view_of = [this](int32_t id) { return texts_.View(id); };
  for (size_t i = 0; i < size; ++i) {
    const std::string_view text = fields.tokens[i];
    texts_.chars.append(text);
    texts_.ends.push_back(static_cast<uint32_t>(texts_.chars.size()));
    // Some files fill unused rows with empty tokens: they stand for nothing and match nothing.
    if (text.empty()) continue;
    const std::optional<int32_t> other = by_text_.Insert(text, static_cast<int32_t>(i), view_of);
    if (other) {
      return InvalidArgument("tokenizer.ggml.tokens[{}] repeats token {}: {}", i, *other,
                             Quoted(text));
    }
  }
  return OkStatus();
}

Status Vocabulary::ReadSettings(const TokenizerFields& fields) {
  bos_ = AsTokenId(fields.bos);
  eos_ = AsTokenId(fields.eos);
  eot_ = AsTokenId(fields.eot);
  eom_ = AsTokenId(fields.eom);
  unk_ = AsTokenId(fields.unk);
  const bool sentence_piece = model_ == TokenizerModel::kSentencePieceBpe;
  const PretokenizerRule* const rule = sentence_piece ? nullptr : FindPretokenizerRule(fields.pre);
  const bool wants_bos = sentence_piece || (rule != nullptr && rule->adds_bos);
  add_bos_ = fields.add_bos.value_or(wants_bos && bos_.has_value());
  add_eos_ = fields.add_eos.value_or(false);
  if (model_ != TokenizerModel::kByteLevelBpe) {
    KV_ASSIGN_OR_RETURN(space_prefix_, SpacePrefixOf(fields));
  }
  remove_extra_whitespaces_ = sentence_piece && fields.remove_extra_whitespaces.value_or(false);
  if (add_bos_ && !bos_) {
    return InvalidArgument("tokenizer.ggml.add_bos_token is true without a bos_token_id");
  }
  if (add_eos_ && !eos_) {
    return InvalidArgument("tokenizer.ggml.add_eos_token is true without an eos_token_id");
  }
  return OkStatus();
}

Status Vocabulary::DeriveBytes() {
  bytes_.chars.reserve(texts_.chars.size());
  bytes_.ends.reserve(size());
  for (size_t i = 0; i < size(); ++i) {
    const std::string_view text = texts_.View(static_cast<int32_t>(i));
    const bool literal = kinds_[i] == TokenKind::kControl || kinds_[i] == TokenKind::kUnknown;
    if (kinds_[i] == TokenKind::kByte) {
      const int byte = ByteOf(text);
      if (byte < 0) {
        return InvalidArgument("tokenizer.ggml.tokens[{}] is {}, not a byte token like \"<0x0A>\"",
                               i, Quoted(text));
      }
      bytes_.chars.push_back(static_cast<char>(byte));
    } else if (literal) {
      bytes_.chars.append(text);
    } else if (model_ == TokenizerModel::kWordPiece) {
      // U+2581 marks the start of a word, except alone, further back or after "##".
      const bool starts = text.starts_with(kVisibleSpace) && text != kVisibleSpace;
      if (starts) bytes_.chars.push_back(' ');
      bytes_.chars.append(text.substr(starts ? 3 : text.starts_with("##\u2581") ? 2 : 0));
    } else if (model_ != TokenizerModel::kByteLevelBpe) {
      AppendWithSpaces(text, &bytes_.chars);
    } else if (kinds_[i] == TokenKind::kUserDefined || !AppendBytesOfBpeText(text, &bytes_.chars)) {
      // Tokens added after training are spelled as they are, not in the byte alphabet.
      bytes_.chars.append(text);
    }
    bytes_.ends.push_back(static_cast<uint32_t>(bytes_.chars.size()));
  }
  return OkStatus();
}

std::optional<TokenId> Vocabulary::Find(std::string_view text) const {
  const int32_t id = by_text_.Find(text, [this](int32_t other) { return texts_.View(other); });
  if (id < 0) return std::nullopt;
  return TokenId{id};
}

}  // namespace kvasir
