// Reads or replaces single members of a JSON text without parsing the rest of it.
//
// A router needs only a few members of a request, and must pass on all other bytes unchanged. These
// functions skip other values without checking them, so they accept every body that some engine (a
// server behind the router) may accept, however large or deep. Each takes O(length).
// Thread: pure functions.
#ifndef KVASIR_WIRE_BODY_FIELDS_H_
#define KVASIR_WIRE_BODY_FIELDS_H_

#include <cstddef>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

namespace kvasir {

// The members of a request's body that decide where it goes and which KV it may use.
struct BodyFields {
  // These two are empty if the member is missing or not a string.
  std::string model;
  std::string previous_response_id;
  // Empty if the member is missing or null. nullopt if it is invalid, such as a number.
  std::optional<std::string> cache_salt = "";
  // The offset and length of the value of "cache_salt" in the body. If that member is missing, the
  // length is 0, and the offset is just after the opening brace, where it can be inserted.
  size_t salt_at = 0;
  size_t salt_bytes = 0;
  bool has_members = false;  // False for the empty object.
};

// Returns nullopt if `body` is not a JSON object. As in engines, the last of several members with one
// name counts.
std::optional<BodyFields> ReadBodyFields(std::string_view body);

// Returns `body` with `mark` (client_mark.h) as its "cache_salt"; all other bytes stay.
// REQUIRES: `fields` were read from this body, and `mark` needs no escapes.
std::string WithMark(std::string_view body, const BodyFields& fields, std::string_view mark);

// In a request of the Responses API, an item of "input" may refer to a stored item by its id. Returns
// the last such id, or an empty string if there is none.
std::string LastItemReference(std::string_view body);

// Returns the JSON text of the value of the first member `name`, or an empty text if there is none.
// `object` may be truncated.
std::string_view MemberText(std::string_view object, std::string_view name);
// Decodes the JSON text of a string. Returns nullopt for a value of another type. A string with an
// invalid escape is returned as it is, with its quotes.
std::optional<std::string> Unquoted(std::string_view value);
// Returns the decoded string in the member `name`. It is empty if that is missing or not a string.
std::string UnquotedMember(std::string_view object, std::string_view name);

// Calls `visit` for each member of an object, or of each object in an array. Both arguments are JSON
// texts, so the name has its quotes. Stops where the text is malformed.
void ForEachMember(std::string_view json,
                   const std::function<void(std::string_view name, std::string_view value)>& visit);

}  // namespace kvasir

#endif  // KVASIR_WIRE_BODY_FIELDS_H_
