#include "library/parts.h"

#include <algorithm>
#include <iterator>

#include "text/utf8.h"

namespace kvasir {
namespace {

// The last one stands for the end of any character.
constexpr std::string_view kPartEnds[] = {"\n\n", "\n", " ", ""};

// A longer text is cut without being measured as a whole. Hardly any token has so many bytes.
constexpr size_t kMaxBytesInUnit = 16;

void AddToParts(std::string_view text, size_t level, uint32_t max_size, const SizeOfText& size_of,
                std::vector<Document::Part>* parts) {
  const bool is_character = level == std::size(kPartEnds);
  const bool may_fit = is_character || text.size() <= size_t{max_size} * kMaxBytesInUnit;
  const uint32_t size = may_fit ? size_of(text) : UINT32_MAX;
  if (size <= max_size || is_character) {
    if (parts->empty() || parts->back().tokens + size > max_size) parts->emplace_back();
    parts->back().text += text;
    parts->back().tokens += size;
    return;
  }
  const std::string_view end = kPartEnds[level];
  while (!text.empty()) {
    const size_t bytes = end.empty() ? DecodeUtf8(text, 0).length
                                     : std::min(text.find(end), text.size()) + end.size();
    const std::string_view piece = text.substr(0, bytes);
    AddToParts(piece, level + 1, max_size, size_of, parts);
    text.remove_prefix(piece.size());
  }
}

}  // namespace

std::vector<Document::Part> CutIntoParts(std::string_view text, uint32_t max_size,
                                         const SizeOfText& size_of) {
  std::vector<Document::Part> parts;
  AddToParts(text, 0, max_size, size_of, &parts);
  return parts;
}

}  // namespace kvasir
