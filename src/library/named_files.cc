#include "library/named_files.h"

#include <algorithm>
#include <cctype>

#include "base/strings.h"
#include "library/document_name.h"
#include "library/document_text.h"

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

// The word at the text's end, if it could be a document's name; else empty.
std::string_view DocumentNameAtEndOf(std::string_view text) {
  constexpr std::string_view kOfficeExtensions[] = {".doc", ".rtf", ".xls",  ".xlsx", ".ods",
                                                    ".csv", ".ppt", ".pptx", ".odp"};
  std::string_view word = text.substr(text.find_last_of(" \t\r\n\"'`([<*") + 1);
  // Chinese and Thai put no blank before a name. Their characters have three bytes in UTF-8.
  for (size_t i = word.size(); i-- > 3;) {
    if (static_cast<uint8_t>(word[i - 3]) < 0xE0 || !IsLetterOrDigit(word[i])) continue;
    word.remove_prefix(i);
    break;
  }
  const std::string lower = LowerCase(word);
  const size_t dot = lower.rfind('.');
  const bool is_link = lower.starts_with("www.") || lower.find("://") != std::string::npos;
  if (is_link || dot == 0 || lower[dot - 1] == '/') return {};
  const bool is_document =
      CheckDocumentKind(word).ok() || std::ranges::count(kOfficeExtensions, lower.substr(dot)) > 0;
  return is_document ? word : std::string_view();
}

}  // namespace

NamedFiles::Names NamedFiles::In(std::string_view question) {
  Names names;
  for (const size_t end : OuterEndsOfNames(question)) {
    const size_t bytes = std::min(end, kMaxPathBytes);
    const std::string_view text = question.substr(end - bytes, bytes);
    Mention mention = AtEndOf(Folded(text));
    if (!mention.empty()) {
      if (std::ranges::count(names.mentions, mention) == 0)
        names.mentions.push_back(std::move(mention));
      continue;
    }
    // A word that fills the text is too long for a name, and may begin within a character.
    const std::string_view name = DocumentNameAtEndOf(text);
    if (!name.empty() && name.size() < kMaxPathBytes &&
        std::ranges::count(names.unknown, name) == 0)
      names.unknown.push_back(name);
  }
  return names;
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
