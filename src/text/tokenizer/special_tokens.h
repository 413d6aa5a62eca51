// SpecialTokens: finds control tokens (in trusted text) and user-defined tokens (everywhere), which
// are recognised as a whole before the rest of the text is encoded.
//
// The longest token at a position wins. Tokens are sorted by their bytes, and a look-up narrows the
// range of candidates byte by byte: O(length of the match * log tokens). At most positions the
// first byte rules out all tokens.
//
// Thread: immutable after construction.
#ifndef KVASIR_TEXT_TOKENIZER_SPECIAL_TOKENS_H_
#define KVASIR_TEXT_TOKENIZER_SPECIAL_TOKENS_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "text/tokenizer/vocabulary.h"

namespace kvasir {

class SpecialTokens {
 public:
  struct Match {
    int32_t id = -1;  // -1: none.
    size_t length = 0;
    bool control = false;
    // The token swallows the white space before it, and after it.
    bool lstrip = false;
    bool rstrip = false;
  };

  // Views into `vocabulary`, which must outlive this.
  SpecialTokens(const Vocabulary& vocabulary, const TokenizerFields& fields);
  // The tokens that are matched in normalized text. `spellings` has the normalized text of each of
  // fields.normalized_ids, and must outlive this.
  SpecialTokens(std::span<const std::string> spellings, const TokenizerFields& fields);

  // The bytes of the longest token; 0 if there are no tokens.
  size_t max_bytes() const { return max_bytes_; }

  // Whether any token starts with this byte.
  bool MayStart(char byte) const { return Bucket(byte).begin < Bucket(byte).end; }

  // The longest token at `offset`; of the control tokens only those that end at or before
  // `trusted_end`. REQUIRES: offset < text.size().
  Match LongestMatch(std::string_view text, size_t offset, size_t trusted_end) const;
  // Whether any token stands in `text` with bytes on both sides of `offset`.
  bool MatchesAcross(std::string_view text, size_t offset) const;

 private:
  struct Entry {
    std::string_view bytes;  // Not empty.
    int32_t id;
    bool control;  // Control and unknown tokens.
    bool lstrip = false;
    bool rstrip = false;
  };
  struct Range {
    uint32_t begin = 0;
    uint32_t end = 0;
  };
  void Arrange(const TokenizerFields& fields);
  const Range& Bucket(char byte) const { return buckets_[static_cast<uint8_t>(byte)]; }

  std::vector<Entry> entries_;        // Sorted by bytes, user-defined before control among equals.
  std::array<Range, 256> buckets_{};  // entries_ by first byte.
  size_t max_bytes_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_SPECIAL_TOKENS_H_
