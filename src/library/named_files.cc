#include "library/named_files.h"

#include <algorithm>
#include <cctype>

#include "base/strings.h"
#include "library/document_name.h"

namespace kvasir {
namespace {

constexpr size_t kMaxNameCount = 16;
constexpr size_t kMaxPathBytes = 512;

bool IsLetterOrDigit(char byte) { return std::isalnum(static_cast<uint8_t>(byte)) != 0; }

// Scripts without blanks put a name directly after a word, so only ASCII continues one.
bool ContinuesName(char byte) {
  return IsLetterOrDigit(byte) || byte == '_' || byte == '-' || byte == '.';
}

std::string Folded(std::string_view text) {
  return IsAscii(text) ? LowerCase(text) : FoldedName(text);
}

// The end of the extension that the dot begins; 0 if it begins none, as in "e.g." and "2.50".
size_t EndOfExtension(std::string_view text, size_t dot) {
  size_t end = dot + 1;
  while (end < text.size() && IsLetterOrDigit(text[end])) ++end;
  const std::string_view extension = text.substr(dot + 1, end - dot - 1);
  const bool has_another =
      end + 1 < text.size() && text[end] == '.' && IsLetterOrDigit(text[end + 1]);
  const bool is_number = extension.find_first_not_of("0123456789") == std::string_view::npos;
  return extension.size() >= 2 && !is_number && !has_another ? end : 0;
}

// A question may have a pasted text with many links, before or after its own words.
std::vector<size_t> OuterEndsOfNames(std::string_view text) {
  std::vector<size_t> ends;
  for (size_t dot = text.find('.'); dot != std::string_view::npos; dot = text.find('.', dot + 1)) {
    const size_t end = EndOfExtension(text, dot);
    if (end == 0) continue;
    if (ends.size() == kMaxNameCount) ends.erase(ends.begin() + kMaxNameCount / 2);
    ends.push_back(end);
  }
  return ends;
}

// How many of the path's last folders the text has too, before the file's name at its end.
size_t CountNamedFolders(std::string_view text, const std::string& path) {
  size_t count = 0;
  for (size_t begin = 0, slash = 0; (slash = path.find('/', begin)) != std::string::npos;
       begin = slash + 1) {
    count += text.ends_with(std::string_view(path).substr(begin)) ? 1 : 0;
  }
  return count;
}

}  // namespace

std::vector<NamedFiles::Mention> NamedFiles::In(std::string_view question) {
  std::vector<Mention> mentions;
  for (const size_t end : OuterEndsOfNames(question)) {
    const size_t bytes = std::min(end, kMaxPathBytes);
    Mention mention = AtEndOf(Folded(question.substr(end - bytes, bytes)));
    if (!mention.empty() && std::ranges::count(mentions, mention) == 0)
      mentions.push_back(std::move(mention));
  }
  return mentions;
}

// A name may have blanks, so the longest one counts.
NamedFiles::Mention NamedFiles::AtEndOf(std::string_view text) {
  if (by_name_.empty()) {
    for (const std::shared_ptr<const LibraryFile>& one : files_) {
      const std::string_view path = one->file.name;
      by_name_[Folded(path.substr(path.rfind('/') + 1))].push_back(one);
    }
  }
  for (size_t begin = 0; begin < text.size(); ++begin) {
    if (begin > 0 && ContinuesName(text[begin - 1])) continue;
    const auto found = by_name_.find(std::string(text.substr(begin)));
    if (found == by_name_.end()) continue;
    const auto folder_count = [text](const std::shared_ptr<const LibraryFile>& one) {
      return CountNamedFolders(text, Folded(one->file.name));
    };
    Mention files = found->second;
    const size_t most = folder_count(std::ranges::max(files, {}, folder_count));
    std::erase_if(files, [&](const auto& one) { return folder_count(one) < most; });
    return files;
  }
  return {};
}

}  // namespace kvasir
