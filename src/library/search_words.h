// The words by which questions and documents are compared. Thread: pure functions.
#ifndef KVASIR_LIBRARY_SEARCH_WORDS_H_
#define KVASIR_LIBRARY_SEARCH_WORDS_H_

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

// The runs of letters, digits and marks, without case, ligatures and other variants of their forms. In
// scripts that have no blanks between words, such as Chinese and Thai, each pair of neighbouring
// characters counts as a word. Long Greek and Cyrillic words lose their ends.
// Optional marks, such as Arabic vowels, are left out. A word that a line's end has divided gives both
// parts, and then the whole.
std::vector<std::string> SearchWords(std::string_view text, size_t max_count = SIZE_MAX);

// Whether one of those words is a single character of such a script, and so is found only where it stands alone.
bool IsHalfOfPair(std::string_view word);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_SEARCH_WORDS_H_
