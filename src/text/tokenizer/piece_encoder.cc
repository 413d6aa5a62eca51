#include "text/tokenizer/piece_encoder.h"

#include <utf8proc.h>

#include <cctype>
#include <cmath>

#include "text/tokenizer/word_pattern.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kMaxPieceBytes = 511;  // It bounds the work for each character of a text.
constexpr size_t kContinuesBits = 1 << 22;

// BERT makes each punctuation mark and ASCII symbol a word.
bool IsWordAlone(int32_t c) {
  if (c < 0x80) return std::ispunct(c) != 0;
  const utf8proc_category_t category = utf8proc_category(c);
  return category >= UTF8PROC_CATEGORY_PC && category <= UTF8PROC_CATEGORY_PO;
}

// Returns the bytes and the characters of the word that `text` begins with.
std::pair<size_t, size_t> MeasureBertWord(std::string_view text) {
  size_t bytes = 0, count = 0;
  for (; bytes < text.size(); ++count) {
    const Utf8Char character = DecodeUtf8(text, bytes);
    const bool is_alone = IsWordAlone(static_cast<int32_t>(character.code_point));
    if (is_alone && count == 0) return {character.length, 1};
    if (is_alone || IsUnicodeSpace(character.code_point)) break;
    bytes += character.length;
  }
  return {bytes, count};
}

}  // namespace

StatusOr<std::unique_ptr<PieceEncoder>> PieceEncoder::Create(const Vocabulary& vocabulary,
                                                             const TokenizerFields& fields) {
  if (!vocabulary.unk()) return InvalidArgument("tokenizer.ggml.unknown_token_id is missing");
  std::unique_ptr<PieceEncoder> encoder(new PieceEncoder(vocabulary));
  const bool has_scores = vocabulary.model() == TokenizerModel::kUnigram;
  if (has_scores) encoder->scores_ = fields.scores;
  encoder->continues_.resize(kContinuesBits);
  const auto bytes_of = [&](int32_t id) { return vocabulary.bytes(TokenId{id}); };
  for (int32_t id = 0; vocabulary.IsValid(TokenId{id}); ++id) {
    if (vocabulary.kind(TokenId{id}) != TokenKind::kNormal) continue;
    const std::string_view piece = bytes_of(id);
    if (piece.size() > kMaxPieceBytes) {
      return InvalidArgument("tokenizer.ggml.tokens[{}] has over {} bytes", id, kMaxPieceBytes);
    }
    encoder->max_token_bytes_ = std::max(encoder->max_token_bytes_, piece.size());
    encoder->index_.Insert(piece, id, bytes_of);
    for (size_t end = 0; end < piece.size(); end += DecodeUtf8(piece, end).length) {
      encoder->continues_[HashText(piece.substr(0, end)) % kContinuesBits] = true;
    }
    if (!has_scores) continue;
    if (fields.scores.empty() || !std::isfinite(fields.scores[id])) {
      return InvalidArgument("tokenizer.ggml.scores has no number for token {}", id);
    }
    encoder->unknown_score_ = std::min(encoder->unknown_score_, fields.scores[id] - 10.0);
  }
  return encoder;
}

template <typename Found>
void PieceEncoder::ForEachPiece(std::string_view text, const Found& found) const {
  const auto bytes_of = [this](int32_t id) { return vocabulary_.bytes(TokenId{id}); };
  for (size_t end = 0; end < std::min(text.size(), kMaxPieceBytes);) {
    end += DecodeUtf8(text, end).length;
    const std::string_view piece = text.substr(0, end);
    if (const int32_t id = index_.Find(piece, bytes_of); id >= 0) found(id, end);
    if (!continues_[HashText(piece) % kContinuesBits]) return;
  }
}

void PieceEncoder::Encode(std::string_view run, BpeMerge* scratch,
                          std::vector<TokenId>* out) const {
  while (!run.empty() && !scratch->stopped()) {
    if (is_unigram()) {
      const std::string_view word = run.substr(0, run.find(' ', 1));
      EncodeWord(word, scratch, out);
      run.remove_prefix(word.size());
      continue;
    }
    run.remove_prefix(LeadingSpaceBytes(run));
    const auto [bytes, characters] = MeasureBertWord(run);
    if (characters > kMaxWordPieceCharacters) {
      out->push_back(*vocabulary_.unk());
    } else if (characters > 0) {
      AppendLongestPieces(std::string(" ").append(run, 0, bytes), out);
    }
    run.remove_prefix(bytes);
    scratch->Spend(bytes);
  }
}

bool PieceEncoder::Separates(std::string_view before, std::string_view after) const {
  if (is_unigram()) return after == " ";
  return MeasureBertWord(std::string(before).append(after)).second < 2;
}

void PieceEncoder::AppendLongestPieces(std::string_view word, std::vector<TokenId>* out) const {
  const size_t before = out->size();
  while (!word.empty()) {
    int32_t longest = -1;
    ForEachPiece(word, [&](int32_t id, size_t) { longest = id; });
    if (longest < 0) {  // An unmatched rest makes the whole word unknown.
      out->resize(before);
      return out->push_back(*vocabulary_.unk());
    }
    out->push_back(TokenId{longest});
    word.remove_prefix(vocabulary_.bytes(out->back()).size());
  }
}

// Unigram's Viterbi algorithm. Among paths with equal scores, the one with the longest last piece wins.
void PieceEncoder::EncodeWord(std::string_view word, BpeMerge* scratch,
                              std::vector<TokenId>* out) const {
  constexpr int32_t kUnreached = INT32_MIN;
  // The last piece of the best path to each offset, or the negated bytes of an unknown character.
  std::vector<int32_t> last(word.size() + 1, kUnreached);
  double sums[kMaxPieceBytes + 1];  // The scores of these paths, in a ring.
  sums[0] = 0;
  for (size_t at = 0; at < word.size();) {
    const auto offer = [&](int32_t id, size_t bytes) {
      const double sum = sums[at % std::size(sums)] + (id < 0 ? unknown_score_ : scores_[id]);
      double& best = sums[(at + bytes) % std::size(sums)];
      if (last[at + bytes] != kUnreached && sum <= best) return;
      best = sum;
      last[at + bytes] = id;
    };
    ForEachPiece(word.substr(at), offer);
    const uint32_t length = DecodeUtf8(word, at).length;
    offer(-static_cast<int32_t>(length), length);  // It loses if the character is a piece.
    at += length;
    scratch->Spend(length);
    if (scratch->stopped()) return;
  }
  const size_t before = out->size();
  for (size_t end = word.size(); end > 0;) {
    const bool is_known = last[end] >= 0;
    const TokenId id = is_known ? TokenId{last[end]} : *vocabulary_.unk();
    // Adjacent unknown characters become one token.
    if (is_known || out->size() == before || out->back() != id) out->push_back(id);
    end -= is_known ? vocabulary_.bytes(id).size() : -last[end];
  }
  std::reverse(out->begin() + static_cast<ptrdiff_t>(before), out->end());
}

}  // namespace kvasir
