#include "text/tokenizer/nfc.h"

#include <utf8proc.h>

#include <algorithm>
#include <vector>

#include "base/check.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr auto kNfcOptions = static_cast<utf8proc_option_t>(UTF8PROC_STABLE | UTF8PROC_COMPOSE);
// No character below it changes, and none joins the character before it.
constexpr uint32_t kFirstCombining = 0x300;
// It joins nothing, but utf8proc 2.8 drops it after a Hangul syllable.
constexpr uint32_t kBeforeHangulTails = 0x11A7;

int CombiningClass(int32_t c) { return utf8proc_get_property(c)->combining_class; }

// Orders the marks of decomposed characters, composes them if `form` says so and moves them to
// `out`. utf8proc's own ordering takes quadratic time.
void Compose(std::vector<int32_t>& characters, utf8proc_option_t form, std::string& out) {
  const auto is_starter = [](int32_t c) { return CombiningClass(c) == 0; };
  for (auto at = characters.begin(); at != characters.end();) {
    const auto marks = std::find_if_not(at, characters.end(), is_starter);
    at = std::find_if(marks, characters.end(), is_starter);
    if (at - marks < 2) continue;
    std::stable_sort(marks, at,
                     [](int32_t a, int32_t b) { return CombiningClass(a) < CombiningClass(b); });
  }
  const utf8proc_ssize_t count = utf8proc_normalize_utf32(
      characters.data(), static_cast<utf8proc_ssize_t>(characters.size()), form);
  for (utf8proc_ssize_t i = 0; i < count; ++i) AppendUtf8(characters[i], &out);
  characters.clear();
}

// A text whose bytes are all below `first_affected` is already normalized.
std::string Normalized(std::string_view text, utf8proc_option_t form, uint8_t first_affected) {
  const auto is_affected = [&](uint8_t byte) { return byte >= first_affected; };
  if (std::ranges::none_of(text, is_affected)) return std::string(text);
  std::string out;
  std::vector<int32_t> pending;
  for (size_t offset = 0; offset < text.size();) {
    const Utf8Char character = DecodeUtf8(text, offset);
    const uint32_t c = character.code_point;
    if (!character.valid || c < kFirstCombining || c == kBeforeHangulTails)
      Compose(pending, form, out);
    if (character.valid) {
      int32_t parts[4];  // The longest canonical decomposition.
      const utf8proc_ssize_t count = utf8proc_decompose_char(
          static_cast<int32_t>(c), parts, std::size(parts), kNfcOptions, nullptr);
      KV_CHECK(count >= 1 && count <= 4);
      pending.insert(pending.end(), parts, parts + count);
    } else {
      out.append(text.substr(offset, character.length));
    }
    offset += character.length;
  }
  Compose(pending, form, out);
  return out;
}

}  // namespace

// 0xCC begins kFirstCombining.
std::string Nfc(std::string_view text) { return Normalized(text, kNfcOptions, 0xCC); }
std::string Nfd(std::string_view text) { return Normalized(text, UTF8PROC_DECOMPOSE, 0x80); }

}  // namespace kvasir
