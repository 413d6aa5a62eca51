// OfficeArchive: the zip file of a Word or ODT document, whose XML parts are changed in memory.
//
// The file may be hostile, so the size and the depth of its XML are limited. Errors are
// kInvalidArgument. Thread: one at a time.
#ifndef KVASIR_LIBRARY_CONVERT_OFFICE_ARCHIVE_H_
#define KVASIR_LIBRARY_CONVERT_OFFICE_ARCHIVE_H_

#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

struct zip;

namespace pugi {
class xml_document;
class xml_node;
}  // namespace pugi

namespace kvasir {

class OfficeArchive {
 public:
  // `bytes` must outlive the archive.
  static StatusOr<std::unique_ptr<OfficeArchive>> Open(std::string_view bytes);
  ~OfficeArchive();
  OfficeArchive(const OfficeArchive&) = delete;
  OfficeArchive& operator=(const OfficeArchive&) = delete;

  // The root element of a part, or a null node if there is no such part. Its namespaces have their
  // usual prefixes, such as "w" and "text". A function may recurse over it.
  StatusOr<pugi::xml_node> Part(const std::string& name);

  // A zip file of the XML parts as they are now, without the pictures.
  StatusOr<std::string> Save();

 private:
  OfficeArchive() = default;
  StatusOr<std::string> Unpack(const std::string& name);

  zip* archive_ = nullptr;
  std::map<std::string, std::unique_ptr<pugi::xml_document>> parts_;
  size_t unpacked_bytes_ = 0;
  size_t tag_count_ = 0;
};

// The elements below `root`, in the order of the text.
std::vector<pugi::xml_node> ElementsBelow(pugi::xml_node root);

// Replaces an element by its children.
void UnwrapElement(pugi::xml_node element);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_OFFICE_ARCHIVE_H_
