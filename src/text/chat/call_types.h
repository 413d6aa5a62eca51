// ArgumentTypes: the types that a tool's schema allows for one value of its arguments.
//
// Some forms of calls write 3 and "3" alike, so only the schema can tell them apart. A schema that
// is wrong or says nothing allows every type.
// Thread: one at a time. Cost: a look-up in at most 64 schemas for each member.
#ifndef KVASIR_TEXT_CHAT_CALL_TYPES_H_
#define KVASIR_TEXT_CHAT_CALL_TYPES_H_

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
  ArgumentTypes OfItem(size_t index) const;

  uint8_t types() const { return types_; }  // A set of json_schema::Type.

 private:
  struct Document;

  explicit ArgumentTypes(std::shared_ptr<Document> document);
  void Add(const jinja::Value* schema);
  void FindTypes();

  std::shared_ptr<Document> document_;
  std::vector<const jinja::Value*> schemas_;  // All that apply, or apply in one branch.
  uint8_t types_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_TYPES_H_
