// A document of a library, as its file was when it was read.
#ifndef KVASIR_LIBRARY_DOCUMENT_H_
#define KVASIR_LIBRARY_DOCUMENT_H_

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

namespace kvasir {

struct Document {
  // The model reads one part at a time. Most documents have only one.
  struct Part {
    std::string text;
    uint32_t tokens = 0;
  };

  std::string name;                 // Its path within the folder, from DocumentName.
  std::vector<Part> parts = {};     // Empty: the file is skipped.
  std::string problem = {};         // Why it is skipped.
  std::string converted_name = {};  // In the PromptFolder; empty if it needs no converter.
  std::string text_digest = {};     // Hexadecimal. It covers the text of all parts.
};

// Sorted by name, so the documents of a subfolder lie together.
using Documents = std::vector<std::shared_ptr<const Document>>;

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_DOCUMENT_H_
