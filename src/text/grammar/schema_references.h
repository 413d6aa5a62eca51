// SchemaReferences: finds the schema that a $ref names within one document.
//
// A reference is an optional $id of the document or of a schema in it, then an optional fragment: a
// JSON pointer ("#/$defs/name") or an anchor ("#name"). Nothing is fetched, and an $id must be spelled
// as it was declared. A reference without an $id starts at the root.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_

#include <optional>
#include <string_view>
#include <unordered_map>

#include "base/status.h"
#include "text/jinja/value.h"

namespace kvasir::json_schema {

class SchemaReferences {
 public:
  // `root` must outlive it.
  explicit SchemaReferences(const jinja::Value* root) : root_(*root) {}

  // The message of an error continues the path of the $ref. The first reference that is no JSON
  // pointer costs one walk over the document.
  StatusOr<const jinja::Value*> Resolve(std::string_view reference);

 private:
  struct Names {
    std::unordered_map<std::string_view, const jinja::Value*> ids, anchors;
  };

  const Names& names();
  void AddNames(const jinja::Value& value);

  const jinja::Value& root_;
  std::optional<Names> names_;
};

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_
