// OfficeArchive: the zip file of a Word, ODT or EPUB document, whose parts are changed in memory.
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

// pandoc could not read more within its memory.
inline constexpr size_t kMaxXmlBytes = size_t{64} << 20, kMaxXmlTags = 4'000'000;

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
  // All parts by their names, apart from pictures, fonts and sounds.
  StatusOr<std::map<std::string, std::string>> UnpackTexts();

 private:
  OfficeArchive() = default;
  StatusOr<std::string> Unpack(const std::string& name);

  zip* archive_ = nullptr;
  std::map<std::string, std::unique_ptr<pugi::xml_document>> parts_;
  size_t unpacked_bytes_ = 0;
  size_t tag_count_ = 0;
};

// A zip file of these parts.
StatusOr<std::string> Zipped(const std::map<std::string, std::string>& files);

// The elements below `root`, in the order of the text.
std::vector<pugi::xml_node> ElementsBelow(pugi::xml_node root);

// Replaces an element by its children.
void UnwrapElement(pugi::xml_node element);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CONVERT_OFFICE_ARCHIVE_H_
