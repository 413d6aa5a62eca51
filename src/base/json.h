// Reads and prints JSON without exceptions.
//
// The library's parser and printer take many seconds to compile, so json.cc compiles them once. To work with
// the values, include <nlohmann/json.hpp>. Thread: any.
#ifndef KVASIR_BASE_JSON_H_
#define KVASIR_BASE_JSON_H_

#include <cstddef>
#include <nlohmann/json_fwd.hpp>
#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

using Json = nlohmann::ordered_json;  // Keys stay in the order in which they were added.
using SortedJson = nlohmann::json;    // Keys are in alphabetical order.

// If `text` is not JSON, the result's is_discarded() is true. Check text from the network with
// HasSaneShape first (base/json_shape.h).
Json ReadJson(std::string_view text);
SortedJson ReadSortedJson(std::string_view text);

// The offset of the byte at which `text` stops being JSON; text.size() if it ends too early.
std::optional<size_t> FindJsonError(std::string_view text);

// The text of a member; empty if it is no string, or `object` is no object or lacks it.
template <typename AnyJson>
std::string TextMember(const AnyJson& object, const char* name) {
  const auto member = object.find(name);
  return member != object.end() && member->is_string() ? member->template get<std::string>() : "";
}

// Prints one line, or several if `indent` is given. Bytes that are not UTF-8 become U+FFFD.
std::string DumpJson(const Json& json, int indent = -1);
// As DumpJson of a string. Most texts need no escapes, and then it is many times as fast.
std::string JsonString(std::string_view text);
std::string DumpSortedJson(const SortedJson& json);

}  // namespace kvasir

#endif  // KVASIR_BASE_JSON_H_
