// Finds and escapes the characters that a terminal or a reader of logs would obey instead of showing.
//
// They are the controls C0, DEL and C1, and Unicode's line separators and overrides of direction.
// Thread: pure functions.
#ifndef KVASIR_BASE_CONTROL_CHARACTERS_H_
#define KVASIR_BASE_CONTROL_CHARACTERS_H_

#include <cstdint>
#include <string>
#include <string_view>

namespace kvasir {

struct TakenCharacter {
  std::string_view bytes;
  uint32_t code_point = 0;

  bool is_control() const;
};

// Removes the first character from `text`, which must not be empty. A byte that begins no UTF-8
// sequence stands for itself, as on a terminal in Latin-1.
TakenCharacter TakeCharacter(std::string_view* text);

// Writes each control as \uXXXX, so JSON on one line keeps its meaning.
std::string WithEscapedControls(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_BASE_CONTROL_CHARACTERS_H_
