#include "library/convert/symbol_font.h"

#include <cstdint>

#include "text/utf8.h"

namespace kvasir {
namespace {

// Source: Adobe's encoding of the font.
constexpr std::u32string_view kFromSpace =
    U" !∀#∃%&∋()∗+,−./0123456789:;<=>?"
    U"≅ΑΒΧΔΕΦΓΗΙϑΚΛΜΝΟΠΘΡΣΤΥςΩΞΨΖ[∴]⊥_"
    U"‾αβχδεφγηιϕκλμνοπθρστυϖωξψζ{|}∼";
constexpr uint32_t kUpperHalf = 0xA0;
constexpr std::u32string_view kFromUpperHalf = U"€ϒ′≤⁄∞ƒ♣♦♥♠↔←↑→↓°±″≥×∝∂•÷≠≡≈…";
constexpr uint32_t kPrivateCodes = 0xF000;  // Word processors often move its codes there.

uint32_t SignOfSymbolFont(uint32_t code) {
  constexpr uint32_t kCodeCount = 256;
  if (code >= kPrivateCodes && code < kPrivateCodes + kCodeCount) code -= kPrivateCodes;
  if (code < ' ' || code >= kCodeCount) return code;
  if (code - ' ' < kFromSpace.size()) return kFromSpace[code - ' '];
  const bool is_listed = code >= kUpperHalf && code - kUpperHalf < kFromUpperHalf.size();
  return is_listed ? kFromUpperHalf[code - kUpperHalf] : kReplacementCharacter;
}

}  // namespace

std::string TextInSymbolFont(std::string_view text) {
  std::string shown;
  for (size_t at = 0; at < text.size();) {
    const auto character = DecodeUtf8(text, at);
    AppendUtf8(SignOfSymbolFont(character.code_point), &shown);
    at += character.length;
  }
  return shown;
}

}  // namespace kvasir
