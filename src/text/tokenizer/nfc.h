// Unicode's normalization form C, which some tokenizers apply to text: "e" and a combining accent
// become "é". Thread: pure function. Source: Unicode Standard Annex 15.
#ifndef KVASIR_TEXT_TOKENIZER_NFC_H_
#define KVASIR_TEXT_TOKENIZER_NFC_H_

#include <string>
#include <string_view>

namespace kvasir {

// Bytes that are not UTF-8 stay as they are. O(n log n), also for a long run of combining marks.
std::string Nfc(std::string_view text);
std::string Nfd(std::string_view text);  // Form D, which takes "é" apart.

}  // namespace kvasir

#endif  // KVASIR_TEXT_TOKENIZER_NFC_H_
