// A document of a library, as its file was when it was read.
#ifndef KVASIR_LIBRARY_DOCUMENT_H_
#define KVASIR_LIBRARY_DOCUMENT_H_

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

struct Document {
  // The model reads one part at a time. Most documents have only one.
  struct Part {
    std::string text;
    uint32_t tokens = 0;

    bool operator==(const Part&) const = default;
  };

  std::string name;                 // Its path within the folder, from DocumentName.
  std::vector<Part> parts = {};     // Empty: the file is skipped.
  std::string problem = {};         // Why it is skipped.
  std::string converted_name = {};  // In the TextCache; empty if it needs no converter.
  std::string text_digest = {};     // Hexadecimal. It covers the text of all parts.
  // These three are as in DocumentText.
  std::vector<uint32_t> page_starts = {};
  std::string warning = {};
  std::string missing_package = {};

  std::string_view title() const { return std::string_view(name).substr(0, name.rfind('.')); }
  uint64_t text_bytes() const {
    uint64_t bytes = 0;
    for (const Part& part : parts) bytes += part.text.size();
    return bytes;
  }
  bool operator==(const Document&) const = default;
};

struct ChosenPart {
  std::string_view text() const { return document->parts[number].text; }
  bool operator==(const ChosenPart&) const = default;

  std::shared_ptr<const Document> document;
  uint32_t number = 0;  // In its `parts`.
};

// Sorted by name, so the documents of a subfolder lie together.
using Documents = std::vector<std::shared_ptr<const Document>>;

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_H_
