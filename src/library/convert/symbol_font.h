// The font Symbol draws Greek letters and mathematical signs for the codes of other characters.
// Thread: pure function.
#ifndef KVASIR_LIBRARY_CONVERT_SYMBOL_FONT_H_
#define KVASIR_LIBRARY_CONVERT_SYMBOL_FONT_H_

#include <string>
#include <string_view>

namespace kvasir {

// What that font shows for a text, such as "μ" for "m". Its rare signs become U+FFFD.
std::string TextInSymbolFont(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_SYMBOL_FONT_H_
