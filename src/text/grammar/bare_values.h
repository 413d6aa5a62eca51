// Values without quotes, as the forms of calls with tags write them. Their reader takes 3 for a
// number wherever ArgumentTypes has numbers, even if the grammar meant the string "3". A grammar
// guarantees a schema only if it leaves out the strings for which that reading is invalid.
// Thread: pure functions.
#ifndef KVASIR_TEXT_GRAMMAR_BARE_VALUES_H_
#define KVASIR_TEXT_GRAMMAR_BARE_VALUES_H_

#include <cstdint>
#include <string>

#include "base/status.h"
#include "text/grammar/schema_reader.h"

namespace kvasir::json_schema {

// The types that a string must not look like, in a value with these schemas whose reader expects
// `read_types`. `is_tree`: arrays and objects are rows of tags, so that empty ones leave no text.
// InvalidArgument: these cannot be told apart. Other errors as SchemaReader.
StatusOr<uint8_t> FindMistakableTypes(SchemaReader& reader, const Together& schemas,
                                      uint8_t read_types, bool is_tree);

// A regular expression for the whole texts that look like a value of one of `types`.
std::string PatternOfLookalikes(uint8_t types);

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_BARE_VALUES_H_
