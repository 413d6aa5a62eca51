// PieceEncoder: WordPiece and Unigram, which cover each word with pieces from the vocabulary.
// WordPiece takes the longest piece again and again, and Unigram the pieces with the highest sum of
// scores. The bytes of a piece that begins a word begin with a space.
//
// Thread: immutable after Create.
// Source: Devlin et al. 2018 (arXiv:1810.04805); Kudo 2018 (arXiv:1804.10959).
#ifndef KVASIR_TEXT_TOKENIZER_PIECE_ENCODER_H_
#define KVASIR_TEXT_TOKENIZER_PIECE_ENCODER_H_

#include <memory>

#include "text/tokenizer/run_encoder.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {

class PieceEncoder final : public RunEncoder {
 public:
  // `vocabulary` must outlive the encoder. InvalidArgument if there is no unknown token, a piece is
  // too long, or a score of Unigram is missing.
  static StatusOr<std::unique_ptr<PieceEncoder>> Create(const Vocabulary& vocabulary,
                                                        const TokenizerFields& fields);

  void Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const override;
  bool Separates(std::string_view before, std::string_view after) const override;
  bool IsInOneWord(std::string_view /*text*/) const override { return is_unigram(); }
  void EncodeWord(std::string_view word, BpeMerge* scratch,
                  std::vector<TokenId>* out) const override;

 private:
  explicit PieceEncoder(const Vocabulary& vocabulary) : vocabulary_(vocabulary) {}
  bool is_unigram() const { return vocabulary_.model() == TokenizerModel::kUnigram; }
  // Calls found(id, bytes) for each piece that `text` begins with, the shortest first.
  template <typename Found>
  void ForEachPiece(std::string_view text, const Found& found) const;
  void AppendLongestPieces(std::string_view word, std::vector<TokenId>* out) const;

  const Vocabulary& vocabulary_;
  TextIndex index_{vocabulary_.size()};  // The pieces by their bytes.
  // By the hash of a text: whether a longer piece may begin with it. A wrong `true` only costs time.
  std::vector<bool> continues_;
  std::vector<float> scores_;  // Empty for WordPiece.
  double unknown_score_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_PIECE_ENCODER_H_
