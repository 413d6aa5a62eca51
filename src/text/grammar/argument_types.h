// ArgumentTypes: the types that a tool's schema allows for one value of its arguments.
//
// Some forms of calls write 3 and "3" alike, so only the schema can tell them apart. The types are
// those of all branches together. A schema that is wrong, too large or silent allows every type.
// Thread: one at a time. Cost: a look-up in at most 512 schemas for each member.
#ifndef KVASIR_TEXT_GRAMMAR_ARGUMENT_TYPES_H_
#define KVASIR_TEXT_GRAMMAR_ARGUMENT_TYPES_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string_view>
#include <vector>

#include "text/jinja/value.h"

namespace kvasir {

class ArgumentTypes {
 public:
  // The types of the arguments as a whole.
  explicit ArgumentTypes(const jinja::Value& parameters);

  ArgumentTypes OfMember(std::string_view key) const;
  // The types of all members together whose keys are none of `keys`.
  ArgumentTypes OfOtherMembers(std::vector<std::string_view> keys) const;
  // `and_later`: together with the types of all items behind it.
  ArgumentTypes OfItem(size_t index, bool and_later = false) const;
  // The names of the properties. They are valid as long as the parameters are.
  std::vector<std::string_view> Keys() const;

  uint8_t types() const { return types_; }         // A set of json_schema::Type.
  bool is_untyped() const { return is_untyped_; }  // The schemas tell no type, so all are allowed.
  // All that apply, or apply in one branch. They determine the types of members and items too.
  const std::vector<const jinja::Value*>& schemas() const { return schemas_; }
  uint64_t step_count() const { return step_count_; }  // The work that finding the types took.

 private:
  struct Document;

  ArgumentTypes(std::shared_ptr<Document> document, uint64_t step_count);
  void Add(const jinja::Value* schema);
  void AddUnnamed(const jinja::Value& object_schema);
  void FindTypes(bool is_required = false);

  std::shared_ptr<Document> document_;
  std::vector<const jinja::Value*> schemas_;
  uint8_t types_ = 0;
  bool is_untyped_ = false;
  uint64_t step_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_ARGUMENT_TYPES_H_
