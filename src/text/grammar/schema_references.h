// SchemaReferences: finds the schema that a reference names within one document.
//
// Each $id begins a resource. A reference is an optional URI, relative to the $id of its own
// resource, then an optional fragment: a JSON pointer ("#/$defs/name") or an anchor ("#name").
// Nothing is fetched. Many schemas use $id as a mere label, so a reference that finds nothing is
// also tried from the root.
//
// Thread: one.
// Source: JSON Schema 2020-12, core, section 8.2; RFC 3986, section 5.
#ifndef KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_
#define KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_

#include <deque>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>

#include "base/status.h"
#include "text/jinja/value.h"

namespace kvasir::json_schema {

inline constexpr std::string_view kReferences[] = {"$ref", "$recursiveRef", "$dynamicRef"};

class SchemaReferences {
 public:
  // `root` must outlive it. The first call of a method costs one walk over the document.
  explicit SchemaReferences(const jinja::Value* root) : root_(*root) {}

  const jinja::Value& root() const { return root_; }

  // The target of `keyword` in `schema`. A dynamic reference is refused if its target depends on
  // the way to it. The message of an error continues the path of the keyword.
  // REQUIRES: `keyword` is one of kReferences, and `schema` has it.
  StatusOr<const jinja::Value*> Resolve(const jinja::Value& schema, std::string_view keyword);

  // Whether the references in two parts of the document lead to the same schemas.
  // REQUIRES: `a` and `b` are equal.
  bool ReferAlike(const jinja::Value& a, const jinja::Value& b);

 private:
  using Names = std::unordered_map<std::string_view, const jinja::Value*>;
  struct Resource {
    const jinja::Value* schema;
    std::string uri;
    Names anchors = {};
    Names dynamic_anchors = {};  // $recursiveAnchor has the empty name.
  };

  void ReadOnce();
  void Read(const jinja::Value& value, Resource* resource);
  // Returns the resource that `schema` is in, which may be a new one.
  Resource* AddNames(const jinja::Value& schema, Resource* resource);
  const Resource& ResourceOf(const jinja::Value& schema) const;
  // The target as if all names in the document were the root's, and spelled as declared.
  const jinja::Value* FindFromRoot(std::string_view id, std::string_view fragment) const;

  const jinja::Value& root_;
  std::deque<Resource> resources_;  // The root's is the first.
  std::unordered_map<std::string_view, const Resource*> by_uri_;
  std::unordered_map<const jinja::Object*, const Resource*> by_reference_;  // Not the root's.
  std::unordered_map<std::string_view, size_t> dynamic_anchor_counts_;
  Names all_ids_;
  Names all_anchors_;
  // The values of unknown keywords. They are read last, so that the names of real schemas win.
  std::deque<std::pair<const jinja::Value*, Resource*>> unread_;
  std::string_view draft_;  // The root's $schema.
};

}  // namespace kvasir::json_schema

#endif  // KVASIR_TEXT_GRAMMAR_SCHEMA_REFERENCES_H_
