#include "cli/text_input.h"

#include <algorithm>

#include "cli/output.h"
#include "text/utf8.h"

namespace kvasir {

std::string_view WithoutComment(std::string_view line) {
  if (line.starts_with('#')) return {};
  line = line.substr(0, std::min(line.find(" #"), line.find("\t#")));
  return line.substr(0, line.find_last_not_of(" \t") + 1);
}

StatusOr<std::vector<std::string>> ReadLines(const std::string& path) {
  KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path));
  std::vector<std::string> items;
  for (const std::string_view line : TrimmedLines(text)) {
    if (const std::string_view item = WithoutComment(line); !item.empty()) items.emplace_back(item);
  }
  return items;
}

StatusOr<std::string> ReadModelText(const std::string& path) {
  KV_ASSIGN_OR_RETURN(std::string text, ReadText(path, LineEnds::kKeep));
  if (const Status valid = ValidateUtf8(text); !valid.ok()) {
    return InvalidArgument("{}: {}; save it as UTF-8", InputName(path), MessageOf(valid));
  }
  if (text.find('\r') != std::string::npos) {
    LogLine(InputName(path) + ": has line ends with CR, which the model reads as part of the text");
  }
  return text;
}

}  // namespace kvasir
