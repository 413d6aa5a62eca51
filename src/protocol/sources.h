// Source: a quote from a library's document, as a reply lists it. Thread: a value, and pure functions.
#ifndef KVASIR_PROTOCOL_SOURCES_H_
#define KVASIR_PROTOCOL_SOURCES_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/json.h"

namespace kvasir {

struct Source {
  std::string document;
  uint32_t page = 0;      // 0: the document has no pages.
  std::string text = {};  // Empty in a stored response.
};

// nullopt: the request names no library.
using Sources = std::optional<std::vector<Source>>;

Json SourceJson(const Source& source);
// "sources" as a further member of a JSON object, with the comma before it. Empty for nullopt.
std::string SourcesMember(const Sources& sources);
Sources WithoutTexts(Sources sources);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_SOURCES_H_
