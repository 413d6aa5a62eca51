// Large numbers for people.
#ifndef KVASIR_BASE_GROUPED_H_
#define KVASIR_BASE_GROUPED_H_

#include <cstddef>
#include <cstdint>
#include <string>

namespace kvasir {

// 12345678 as "12,345,678".
inline std::string Grouped(uint64_t value) {
  std::string text = std::to_string(value);
  for (size_t end = text.size(); end > 3; end -= 3) text.insert(end - 3, 1, ',');
  return text;
}

}  // namespace kvasir

#endif  // KVASIR_BASE_GROUPED_H_
