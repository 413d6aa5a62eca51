// Thread: pure function.
#ifndef KVASIR_TEXT_EDIT_DISTANCE_H_
#define KVASIR_TEXT_EDIT_DISTANCE_H_

#include <string_view>

namespace kvasir {

// Insertions, deletions, substitutions and swaps of neighbours that turn `a` into `b`.
int EditDistance(std::string_view a, std::string_view b);

}  // namespace kvasir

#endif  // KVASIR_TEXT_EDIT_DISTANCE_H_
