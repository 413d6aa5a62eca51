// SpmEncoder: SentencePiece BPE. The text starts as one symbol per character. Neighbours are merged
// if the vocabulary has their concatenation: the highest score first, the leftmost among equals. A
// character that remains without a token becomes its byte tokens.
//
// The vocabulary spells a space as U+2581. It is read as a space when the vocabulary is loaded, so
// a U+2581 in the text is a character like any other.
//
// The `tokenizers` package merges the same symbols by a list of pairs instead, and reads U+2581 as a
// space. So does this class, for a vocabulary that comes from there (Vocabulary::by_merges).
//
// Thread: immutable after Create.
// Source: Kudo, Richardson 2018 (arXiv:1808.06226).
#ifndef KVASIR_TEXT_TOKENIZER_SPM_ENCODER_H_
#define KVASIR_TEXT_TOKENIZER_SPM_ENCODER_H_

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/tokenizer/merge_table.h"
#include "text/tokenizer/run_encoder.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {

class SpmEncoder final : public RunEncoder {
 public:
  // `vocabulary` must outlive the encoder. InvalidArgument: scores missing, too few or not numbers;
  // some byte tokens but not all 256; neither byte tokens nor an unknown token.
  static StatusOr<std::unique_ptr<SpmEncoder>> Create(const Vocabulary* vocabulary,
                                                      const TokenizerFields& fields);

  void Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const override;
  bool Separates(std::string_view before, std::string_view after) const override;
  bool IsInOneWord(std::string_view /*text*/) const override { return true; }
  void EncodeWord(std::string_view word, BpeMerge* scratch,
                  std::vector<TokenId>* out) const override;

 private:
  static constexpr size_t kJoinBits = 1u << 20;  // 128 KiB: fits the second-level cache.

  explicit SpmEncoder(const Vocabulary* vocabulary) : vocabulary_(vocabulary) {}
  Status ReadBytes();
  Status ReadScores(const TokenizerFields& fields);
  void AddToken(int32_t id);
  int32_t Find(std::string_view text) const;
  // `run_begin`: where the run's tokens begin in `*out`.
  void EncodePiece(std::string_view piece, size_t run_begin, BpeMerge* scratch,
                   std::vector<TokenId>* out) const;

  // Whether a token may contain `a` followed by `b`. If none does, no merge can join them. So the
  // text is cut there and the short pieces are merged one by one, which gives the same result with
  // a small heap. Looks up a hash in a bit set; a wrong `true` only costs time.
  bool MayJoin(uint32_t a, uint32_t b) const {
    const size_t bit = JoinBit(a, b);
    return (joins_[bit / 64] >> (bit % 64) & 1) != 0;
  }
  static size_t JoinBit(uint32_t a, uint32_t b) {
    const uint64_t mixed = (static_cast<uint64_t>(a) << 32 | b) * 0x9E3779B97F4A7C15ull;
    return static_cast<size_t>(mixed >> 44);  // The top 20 bits.
  }

  const Vocabulary* vocabulary_;
  TextIndex index_;                      // Tokens that text may become, by their bytes.
  std::vector<uint32_t> priorities_;     // [vocabulary] lower is a higher score.
  std::optional<MergeTable> merges_;     // If present, priorities_ is empty.
  std::vector<uint64_t> joins_;          // [kJoinBits / 64]
  std::array<int32_t, 256> byte_ids_{};  // All -1 when the vocabulary has no byte tokens.
  int32_t unknown_id_ = -1;              // Used only without byte tokens.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_SPM_ENCODER_H_
