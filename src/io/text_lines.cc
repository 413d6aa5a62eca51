#include "io/text_lines.h"

#include <algorithm>

#include "io/charset.h"

namespace kvasir {

std::string_view WithoutBlanks(std::string_view line) {
  // Three no-break spaces; en, em, thin and ideographic space; zero-width space and word joiner.
  constexpr std::string_view kBlanks[] = {" ",      "\t",     "\f",     "\u00A0", "\u2007",
                                          "\u202F", "\u2002", "\u2003", "\u2009", "\u3000",
                                          "\u200B", "\u2060", kUtf8Mark};
  for (size_t before = 0; before != line.size();) {
    before = line.size();
    for (const std::string_view blank : kBlanks) {
      if (line.starts_with(blank)) line.remove_prefix(blank.size());
      if (line.ends_with(blank)) line.remove_suffix(blank.size());
    }
  }
  return line;
}

std::vector<std::string_view> TrimmedLines(std::string_view text) {
  std::vector<std::string_view> lines;
  while (!text.empty()) {
    const std::string_view line = text.substr(0, text.find('\n'));
    text.remove_prefix(std::min(line.size() + 1, text.size()));
    lines.push_back(WithoutBlanks(line));
  }
  return lines;
}

std::string_view WithoutComment(std::string_view line) {
  if (line.starts_with('#')) return {};
  line = line.substr(0, std::min(line.find(" #"), line.find("\t#")));
  return line.substr(0, line.find_last_not_of(" \t") + 1);
}

}  // namespace kvasir
