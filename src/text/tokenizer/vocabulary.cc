#include "text/tokenizer/vocabulary.h"

#include <cstring>
#include <limits>

#include "base/check.h"
#include "text/tokenizer/bpe_bytes.h"
#include "text/tokenizer/bpe_pretokenizer.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr std::string_view kSpaceMark = "\xE2\x96\x81";  // U+2581, SentencePiece's visible space.

// For messages: long or unprintable tokens would spoil the line.
std::string Quote(std::string_view text) {
  constexpr size_t kMaxBytes = 40;
  std::string out = "\"";
  for (const char c : text.substr(0, kMaxBytes)) {
    const uint8_t byte = static_cast<uint8_t>(c);
    out += byte < 0x20 || byte == 0x7F ? fmt::format("\\x{:02X}", byte) : std::string(1, c);
  }
  out = RepairUtf8(out);
  return out + (text.size() > kMaxBytes ? "...\"" : "\"");
}

// The byte that "<0x0A>" names, or -1.
int ByteOf(std::string_view text) {
  if (text.size() != 6 || text.substr(0, 3) != "<0x" || text[5] != '>') return -1;
  int value = 0;
  for (const char c : text.substr(3, 2)) {
    if (c >= '0' && c <= '9') {
      value = value * 16 + (c - '0');
    } else if (c >= 'A' && c <= 'F') {
      value = value * 16 + (c - 'A' + 10);
    } else {
      return -1;
    }
  }
  return value;
}

StatusOr<SpacePrefix> SpacePrefixOf(const TokenizerFields& fields) {
  if (!fields.add_space_prefix.value_or(fields.model == "llama")) return SpacePrefix::kNone;
  if (fields.space_prefix.empty()) return SpacePrefix::kAfterControl;
  if (fields.space_prefix == "every") return SpacePrefix::kEvery;
  if (fields.space_prefix == "always") return SpacePrefix::kAlways;
  if (fields.space_prefix == "first") return SpacePrefix::kFirst;
  return InvalidArgument("tokenizer.kvasir.space_prefix is {}; known: every, always, first",
                         Quote(fields.space_prefix));
}

std::optional<TokenId> AsTokenId(std::optional<uint32_t> id) {
  if (!id.has_value()) return std::nullopt;
  return TokenId{static_cast<int32_t>(*id)};
}

}  // namespace

void AppendWithSpaces(std::string_view text, std::string* out) {
  for (size_t i = 0;;) {
    const size_t mark = text.find(kSpaceMark, i);
    out->append(text.substr(i, mark - i));
    if (mark == std::string_view::npos) return;
    out->push_back(' ');
    i = mark + kSpaceMark.size();
  }
}

uint64_t HashText(std::string_view text) {
  constexpr uint64_t kMul = 0x9E3779B97F4A7C15ull;
  uint64_t hash = text.size() * kMul;
  const char* p = text.data();
  size_t left = text.size();
  for (; left >= 8; left -= 8, p += 8) {
    uint64_t word;
    std::memcpy(&word, p, 8);
    hash = (hash ^ word) * kMul;
    hash ^= hash >> 29;
  }
  // The tail without a variable-length copy: two overlapping loads.
  uint64_t word = 0;
  if (left >= 4) {
    uint32_t low, high;
    std::memcpy(&low, p, 4);
    std::memcpy(&high, p + left - 4, 4);
    word = low | static_cast<uint64_t>(high) << 32;
  } else if (left > 0) {
    const auto byte = [p](size_t i) { return static_cast<uint64_t>(static_cast<uint8_t>(p[i])); };
    word = byte(0) | byte(left / 2) << 8 | byte(left - 1) << 16;
  }
  hash = (hash ^ word) * kMul;
  hash ^= hash >> 32;
  hash *= 0xD6E8FEB86659FD93ull;
  return hash ^ hash >> 32;
}

TextIndex::TextIndex(size_t count) {
  size_t capacity = 16;
  while (capacity < 2 * count) capacity *= 2;
  slots_.resize(capacity);
  mask_ = capacity - 1;
}

StatusOr<Vocabulary> Vocabulary::Create(const TokenizerFields& fields) {
  Vocabulary vocabulary;
  if (fields.model == "gpt2") {
    vocabulary.model_ = TokenizerModel::kByteLevelBpe;
  } else if (fields.model == "llama" || fields.model == "gemma4") {
    vocabulary.by_merges_ = fields.by_merges || fields.model == "gemma4";
    vocabulary.model_ = TokenizerModel::kSentencePieceBpe;
  } else {
    return InvalidArgument(
        "tokenizer.ggml.model is {}, which is not supported; known models: gpt2, llama, gemma4",
        Quote(fields.model));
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
                             Quote(text));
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
  pad_ = AsTokenId(fields.pad);
  const bool sentence_piece = model_ == TokenizerModel::kSentencePieceBpe;
  bool wants_bos = sentence_piece;
  if (!sentence_piece) {
    const PretokenizerRule* const rule = FindPretokenizerRule(fields.pre);
    wants_bos = rule != nullptr && rule->adds_bos;
  }
  add_bos_ = fields.add_bos.value_or(wants_bos && bos_.has_value());
  add_eos_ = fields.add_eos.value_or(false);
  nfc_ = fields.nfc;
  if (sentence_piece) {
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
                               i, Quote(text));
      }
      bytes_.chars.push_back(static_cast<char>(byte));
    } else if (literal) {
      bytes_.chars.append(text);
    } else if (model_ == TokenizerModel::kSentencePieceBpe) {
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
  if (text.empty()) return std::nullopt;
  const int32_t id = by_text_.Find(text, [this](int32_t other) { return texts_.View(other); });
  if (id < 0) return std::nullopt;
  return TokenId{id};
}

}  // namespace kvasir
