// KnownCuts: where documents were cut into parts, and the parts' tokens. With them, a later start need
// not tokenize the library again. Thread: a value.
#ifndef KVASIR_LIBRARY_KNOWN_CUTS_H_
#define KVASIR_LIBRARY_KNOWN_CUTS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "library/document.h"

namespace kvasir {

class KnownCuts {
 public:
  // One line "DIGEST BYTES TOKENS" for each part. Equal documents stand once.
  static std::string Write(const Documents& documents);
  // REQUIRES: `lines` are from Write.
  explicit KnownCuts(const std::string& lines = "");

  // Empty if no document had this text, whose digest is `text_digest`.
  std::vector<Document::Part> PartsOf(std::string_view text, const std::string& text_digest) const;

 private:
  struct Size {
    size_t bytes = 0;
    uint32_t tokens = 0;
  };

  std::multimap<std::string, Size> sizes_;  // By the digest, and then in the order of the parts.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_KNOWN_CUTS_H_
