// Makes JSON from JavaScript readable. Thread: pure function.
#ifndef KVASIR_BASE_JSON_ESCAPES_H_
#define KVASIR_BASE_JSON_ESCAPES_H_

#include <string>
#include <string_view>

namespace kvasir {

// Returns `json` with the escape of U+FFFD in place of each escape of half a surrogate pair. JavaScript
// writes those when a string was cut inside an emoji, and our parser refuses them. All positions stay
// the same. The result is `json` itself or points into `storage`. O(length).
std::string_view RepairSurrogates(std::string_view json, std::string* storage);

}  // namespace kvasir

#endif  // KVASIR_BASE_JSON_ESCAPES_H_
