#include "text/tokenizer/text_window.h"

#include <utf8proc.h>

#include <algorithm>

#include "text/tokenizer/word_pattern.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// No normalizer writes more for one grapheme, apart from its combining marks.
constexpr size_t kEdgeBytes = 320;
// A text of overlapping special tokens has no place for a cut, and the search there is slow.
constexpr size_t kMaxCutTries = 256;

std::string_view Part(std::string_view text, size_t bytes, KeptEnd kept) {
  return kept == KeptEnd::kStart ? text.substr(0, bytes) : text.substr(text.size() - bytes);
}

// The two characters around a cut.
struct Cut {
  size_t offset = 0;
  std::string_view before;
  std::string_view after;
};

// The longest part of `text` within [min_bytes, max_bytes] that is cut between two valid characters
// where `is_good` agrees. Empty if there is none.
template <typename IsGood>
std::string_view LongestPart(std::string_view text, size_t min_bytes, size_t max_bytes,
                             KeptEnd kept, const IsGood& is_good) {
  for (size_t bytes = max_bytes; bytes > min_bytes; --bytes) {
    if (bytes >= text.size()) continue;
    const size_t offset = kept == KeptEnd::kStart ? bytes : text.size() - bytes;
    const Utf8Char after = DecodeUtf8(text, offset);
    if (!after.valid) continue;
    size_t begin = offset - 1;
    while (begin > 0 && offset - begin < 4 && !DecodeUtf8(text, begin).valid) --begin;
    const Utf8Char before = DecodeUtf8(text, begin);
    if (!before.valid || begin + before.length != offset) continue;
    if (is_good(Cut{offset, text.substr(begin, before.length), text.substr(offset, after.length)}))
      return Part(text, bytes, kept);
  }
  return {};
}

// The tokens of the whole word have a border within one token's length of the open edge, and up to
// that border they are the tokens of that part alone. So tokens that all such parts share are
// certain.
void EncodeCutWord(std::string_view word, KeptEnd kept, const RunEncoder& encoder,
                   size_t spare_bytes, BpeMerge* scratch, std::vector<TokenId>* out) {
  const size_t reach = encoder.max_token_bytes();
  if (word.size() <= 2 * reach || word.size() * reach > spare_bytes) return;
  if (!encoder.IsInOneWord(word)) return;
  std::vector<TokenId> shared;
  std::vector<TokenId> tokens;
  encoder.EncodeWord(word, scratch, &shared);
  for (size_t less = 1; less <= reach && !shared.empty(); ++less) {
    tokens.clear();
    encoder.EncodeWord(Part(word, word.size() - less, kept), scratch, &tokens);
    if (kept == KeptEnd::kStart) {
      shared.erase(std::ranges::mismatch(shared, tokens).in1, shared.end());
    } else {
      const auto ends =
          std::mismatch(shared.rbegin(), shared.rend(), tokens.rbegin(), tokens.rend());
      shared.erase(shared.begin(), ends.first.base());
    }
  }
  out->insert(out->end(), shared.begin(), shared.end());
}

}  // namespace

std::string_view WindowOf(std::string_view text, size_t bytes, KeptEnd kept,
                          const SpecialTokens& specials) {
  return LongestPart(text, bytes - std::min(bytes, kMaxCutTries), bytes, kept, [&](const Cut& cut) {
    // A token beyond the cut might swallow white space on this side.
    const std::string_view inner = kept == KeptEnd::kStart ? cut.before : cut.after;
    return LeadingSpaceBytes(inner) == 0 && !specials.MatchesAcross(text, cut.offset);
  });
}

std::string_view WithoutOpenEdge(std::string_view normalized, KeptEnd kept) {
  const size_t bytes = normalized.size() - std::min(normalized.size(), kEdgeBytes);
  // Combining marks are sorted, however many there are.
  return LongestPart(normalized, 0, bytes, kept, [](const Cut& cut) {
    const auto after = static_cast<int32_t>(DecodeUtf8(cut.after, 0).code_point);
    return utf8proc_get_property(after)->combining_class == 0;
  });
}

void EncodeWindow(std::string_view window, KeptEnd kept, const RunEncoder& encoder,
                  size_t spare_bytes, BpeMerge* scratch, std::vector<TokenId>* out) {
  const std::string_view closed = LongestPart(window, 0, window.size(), kept, [&](const Cut& cut) {
    return encoder.Separates(cut.before, cut.after);
  });
  if (kept == KeptEnd::kStart) {
    encoder.Encode(closed, scratch, out);
    EncodeCutWord(window.substr(closed.size()), kept, encoder, spare_bytes, scratch, out);
  } else {
    const std::string_view word = window.substr(0, window.size() - closed.size());
    EncodeCutWord(word, kept, encoder, spare_bytes, scratch, out);
    encoder.Encode(closed, scratch, out);
  }
}

}  // namespace kvasir
