// BpeEncoder: byte-level BPE. The model's pre-tokenizer cuts the text into words. Each word starts
// as one symbol per byte, and neighbours are merged in the order of the model's merge list.
//
// Some vocabularies lack tokens for bytes that never occurred in training. Such a byte is lost, as
// in the models' own tokenizers.
//
// Thread: immutable after Create.
// Source: Sennrich, Haddow, Birch 2016 (arXiv:1508.07909); Radford et al. 2019 (GPT-2).
#ifndef KVASIR_TEXT_TOKENIZER_BPE_ENCODER_H_
#define KVASIR_TEXT_TOKENIZER_BPE_ENCODER_H_

#include <array>
#include <cstdint>
#include <memory>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/tokenizer/bpe_pretokenizer.h"
#include "text/tokenizer/merge_table.h"
#include "text/tokenizer/run_encoder.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {

class BpeEncoder final : public RunEncoder {
 public:
  // InvalidArgument: an unknown pre-tokenizer, a merge that is malformed or names a token that does
  // not exist, no byte tokens at all.
  // `vocabulary` must outlive the encoder.
  static StatusOr<std::unique_ptr<BpeEncoder>> Create(const Vocabulary& vocabulary,
                                                      const TokenizerFields& fields);

  void Encode(std::string_view run, BpeMerge* scratch, std::vector<TokenId>* out) const override;
  bool Separates(std::string_view before, std::string_view after) const override;
  bool IsInOneWord(std::string_view text) const override;
  void EncodeWord(std::string_view word, BpeMerge* scratch,
                  std::vector<TokenId>* out) const override;

 private:
  BpeEncoder() = default;
  Status ReadBytes(const Vocabulary& vocabulary);
  void IndexWords(const Vocabulary& vocabulary);

  PretokenizerRule rule_;
  bool whole_words_first_ = false;
  // Tokens by their bytes, for rules that look words up; else empty.
  TextIndex words_;
  const Vocabulary* vocabulary_ = nullptr;
  std::array<int32_t, 256> byte_ids_{};  // -1: this byte has no token.
  MergeTable merges_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_BPE_ENCODER_H_
