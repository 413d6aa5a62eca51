#include "library/known_cuts.h"

#include <fmt/core.h>

#include <set>
#include <sstream>

namespace kvasir {

std::string KnownCuts::Write(const Documents& documents) {
  std::set<std::string> written;
  std::string lines;
  for (const std::shared_ptr<const Document>& document : documents) {
    if (!written.insert(document->text_digest).second) continue;
    for (const Document::Part& part : document->parts)
      lines += fmt::format("{} {} {}\n", document->text_digest, part.text.size(), part.tokens);
  }
  return lines;
}

KnownCuts::KnownCuts(const std::string& lines) {
  std::istringstream input(lines);
  std::string digest;
  for (Size size; input >> digest >> size.bytes >> size.tokens;) sizes_.emplace(digest, size);
}

std::vector<Document::Part> KnownCuts::PartsOf(std::string_view text,
                                               const std::string& text_digest) const {
  std::vector<Document::Part> parts;
  for (auto [next, end] = sizes_.equal_range(text_digest); next != end; ++next) {
    parts.push_back({std::string(text.substr(0, next->second.bytes)), next->second.tokens});
    text.remove_prefix(parts.back().text.size());
  }
  return parts;
}

}  // namespace kvasir
