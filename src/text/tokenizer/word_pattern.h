// WordPattern: a compiled regular expression of a pre-tokenizer, which finds words in a text.
//
// Supports what published pre-tokenizer expressions use, and refuses the rest:
// alternatives of sequences of characters, escapes (\s \S \r \n \t \p{L} \p{Lu} \p{Han} and quoted
// punctuation), bracket classes with ranges, ^ and &&[^\p{Han}], groups (?:...) and (?i:...), the quantifiers
// ? * + {n} {n,m}, and, at the end of an alternative, $ or (?!\S). The first alternative that
// matches wins, and repetition is greedy with backtracking, as in PCRE, Oniguruma and Python.
//
// This is not a general engine. Only classes can repeat, a group is copied once per alternative,
// and an optional group (...)? must stand at the end. In return, a match needs no memory and
// published expressions cut a text in linear time. General engines need limits for words of a megabyte.
//
// \s is White_Space, and \p{..} are Unicode's general categories. A byte that is not part of a
// valid character counts as a character outside all categories and ranges, so only negated classes
// match it.
//
// Some models apply expressions after each byte was replaced by the character that spells it in the
// byte alphabet (bpe_bytes.h). Alphabet::kBytes does the same without replacing.
//
// Thread: immutable once compiled.
#ifndef KVASIR_TEXT_TOKENIZER_WORD_PATTERN_H_
#define KVASIR_TEXT_TOKENIZER_WORD_PATTERN_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"

namespace kvasir {

// Unicode's White_Space.
bool IsUnicodeSpace(uint32_t code_point);
// The bytes of white space at the beginning of `text`.
size_t LeadingSpaceBytes(std::string_view text);
std::string_view WithoutTrailingSpace(std::string_view text);

class WordPattern {
 public:
  enum class Alphabet : uint8_t { kCharacters, kBytes };

  // A set of characters.
  struct CharSet {
    std::array<uint64_t, 2> ascii{};  // Bit c: whether it holds c, negation included.
    uint32_t categories = 0;          // Bit per utf8proc category; like the rest before negation.
    bool white_space = false;
    bool negated = false;
    bool without_han = false;
    std::vector<std::pair<uint32_t, uint32_t>> ranges;  // First and last; sorted, apart.

    bool Has(uint32_t code_point) const;  // REQUIRES: a well-formed character outside ASCII.
    bool operator==(const CharSet&) const = default;
  };

  struct Match {
    size_t begin;
    size_t end;  // begin == end: none, and begin is the end of the text.
  };

  // For each alternative, an offset before which it cannot match. One object per text.
  using Hopeless = std::vector<size_t>;

  // InvalidArgument names the offset and the unsupported construct there.
  static StatusOr<WordPattern> Compile(std::string_view expression,
                                       Alphabet alphabet = Alphabet::kCharacters);

  // Bytes of the match that begins at `offset`, 0 if none does. REQUIRES: offset < text.size().
  size_t MatchAt(std::string_view text, size_t offset, Hopeless* hopeless) const;

  // The first match that begins at or after `offset`. $ matches at the end of the text or of a line.
  Match Find(std::string_view text, size_t offset, Hopeless* hopeless) const;

  // False only if no match holds the character `before` and then holds or looks at `after`.
  bool MayJoin(std::string_view before, std::string_view after) const;
  // True only if `character` is a part of a match wherever it stands.
  bool AlwaysMatches(std::string_view character) const;
  // Whether each class that repeats holds either all characters of `text` or none.
  bool RepeatsAllOrNone(std::string_view text) const;

  // True for two spellings of one expression, such as with "\n" and with a line feed.
  bool operator==(const WordPattern&) const = default;

 private:
  class Parser;

  enum class Ending : uint8_t { kAny, kLineEnd, kNoWordFollows };  // "", "$", "(?!\S)"
  struct Item {
    uint16_t set;
    uint16_t min;
    uint16_t max;  // kNoLimit: any number.
    bool operator==(const Item&) const = default;
  };
  struct Branch {
    std::vector<Item> items;
    std::vector<std::vector<Item>> tails;  // The first of them that fits is added to a match.
    Ending ending = Ending::kAny;
    bool operator==(const Branch&) const = default;
  };
  static constexpr uint16_t kNoLimit = 0xFFFF;

  WordPattern() = default;
  void FindFirsts();
  bool Ends(const Branch& branch, std::string_view text, size_t offset) const;
  // Offset behind the items from `item` on, or kNoMatch.
  size_t MatchItems(const Branch& branch, size_t item, std::string_view text, size_t offset) const;
  // Offset behind the first of the branch's tails that stands at `offset`, else `offset`.
  size_t AddTail(const Branch& branch, std::string_view text, size_t offset) const;
  // Length of the character at `offset` if `set` holds it, else 0.
  size_t Step(const CharSet& set, std::string_view text, size_t offset) const;

  bool Holds(const Item& item, std::string_view character) const {
    return Step(sets_[item.set], character, 0) > 0;
  }

  // Where the character before `offset` begins. REQUIRES: 0 < offset, where a character ends.
  size_t Before(std::string_view text, size_t offset) const;

  Alphabet alphabet_ = Alphabet::kCharacters;
  std::vector<CharSet> sets_;
  std::vector<Branch> branches_;
  std::array<uint32_t, 128> firsts_{};  // [first byte] bit b: branch b may match there.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_WORD_PATTERN_H_
