// Rewrites the schemas of tools so that a chat template accepts them and shows what they say.
//
// Most templates print a schema as JSON and get it unchanged. Others translate it into the types of
// a programming language. They know a few keywords, skip others and fail if one is missing. Only
// the prompt gets the rewritten schemas; calls are checked against the client's.
//
// Thread: pure function. Cost: linear, plus a bounded amount for references.
#ifndef KVASIR_TEXT_CHAT_SCHEMA_FIT_H_
#define KVASIR_TEXT_CHAT_SCHEMA_FIT_H_

#include <cstdint>

#include "text/chat/shown_by_template.h"
#include "text/jinja/value.h"

namespace kvasir {

// Each form is for templates that fail with the one before it.
enum class SchemaForm : uint8_t {
  kShown,      // Only keywords that the template skips are replaced.
  kCompleted,  // Also, every schema has a description, one type, and the members of that type.
  kFlat,       // Each parameter has only a type and a description, which quotes the rest.
};

// `tools` is a list, or none.
jinja::Value FitTools(const ShownByTemplate& shown, const jinja::Value& tools, SchemaForm form);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_SCHEMA_FIT_H_
