// How deep a JSON text is nested and how many values it has, without parsing it.
//
// nlohmann::json copies and prints values recursively, and needs 16 bytes or more for each of them. So a
// short text from outside could overflow the stack or fill the memory. Check it before it is parsed.
// Thread: pure functions.
#ifndef KVASIR_BASE_JSON_SHAPE_H_
#define KVASIR_BASE_JSON_SHAPE_H_

#include <cstddef>
#include <string_view>

namespace kvasir {

struct JsonShape {
  size_t depth = 0;   // The most arrays and objects inside each other.
  size_t values = 0;  // At least the number of values, at most twice that number plus one.
};

// Correct for valid JSON. A parser fails on other texts, so their shape does not matter. O(length).
JsonShape ShapeOfJson(std::string_view json);

// True if the text is small enough in both ways to be parsed: 64 levels and 2 million values.
bool HasSaneShape(std::string_view json);

}  // namespace kvasir

#endif  // KVASIR_BASE_JSON_SHAPE_H_
