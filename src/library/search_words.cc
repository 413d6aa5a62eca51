#include "library/search_words.h"

#include <utf8proc.h>

#include <algorithm>
#include <cctype>
#include <utility>

#include "base/strings.h"
#include "library/document_files.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

enum class Writing : uint8_t { kNone, kSpaced, kUnspaced };

constexpr std::pair<uint32_t, uint32_t> kUnspacedScripts[] = {
    {0x0E00, 0x0EFF},    // Thai, Lao
    {0x1000, 0x109F},    // Myanmar
    {0x1780, 0x17FF},    // Khmer
    {0x3040, 0x30FF},    // Hiragana, Katakana
    {0x3400, 0x9FFF},    // Han
    {0xAC00, 0xD7AF},    // Hangul, whose words carry their particles
    {0x20000, 0x3FFFF},  // Rare Han
};

Writing WritingOf(uint32_t character) {
  if (character < 0x80)
    return std::isalnum(static_cast<int>(character)) != 0 ? Writing::kSpaced : Writing::kNone;
  const utf8proc_category_t category = utf8proc_category(static_cast<int32_t>(character));
  // utf8proc numbers the letters, the marks and the digits in this order.
  if (category < UTF8PROC_CATEGORY_LU || category > UTF8PROC_CATEGORY_NO) return Writing::kNone;
  const auto has_it = [character](const auto& script) {
    return script.first <= character && character <= script.second;
  };
  return std::ranges::any_of(kUnspacedScripts, has_it) ? Writing::kUnspaced : Writing::kSpaced;
}

// Greek and Cyrillic words have many endings, and the index stems only English. So their first letters
// stand for them. Each letter has two bytes.
std::string_view StemOf(std::string_view word) {
  constexpr size_t kStemLetters = 6;
  const auto is_letter = [word](size_t at) {
    const uint32_t character = at < word.size() ? DecodeUtf8(word, at).code_point : 0;
    return character >= 0x0370 && character <= 0x052F;
  };
  size_t bytes = 0;
  while (bytes < 2 * kStemLetters && is_letter(bytes)) bytes += 2;
  return bytes == 2 * kStemLetters ? word.substr(0, bytes) : word;
}

std::string FoldedRun(std::string_view run) {
  const auto is_ascii = [](char byte) { return static_cast<unsigned char>(byte) < 0x80; };
  return std::ranges::all_of(run, is_ascii) ? LowerCase(run) : FoldedName(run);
}

// A single character stays a word.
void AddPairs(std::string_view run, std::vector<std::string>* words) {
  size_t second = DecodeUtf8(run, 0).length;
  if (second == run.size()) words->emplace_back(run);
  for (size_t first = 0; second < run.size();) {
    const size_t end = second + DecodeUtf8(run, second).length;
    words->emplace_back(run.substr(first, end - first));
    first = std::exchange(second, end);
  }
}

}  // namespace

std::vector<std::string> SearchWords(std::string_view text, size_t max_count) {
  std::vector<std::string> words;
  for (size_t begin = 0, end = 0; begin < text.size() && words.size() < max_count; begin = end) {
    const Writing writing = WritingOf(DecodeUtf8(text, begin).code_point);
    while (end < text.size()) {
      const Utf8Char next = DecodeUtf8(text, end);
      if (WritingOf(next.code_point) != writing) break;
      end += next.length;
    }
    if (writing == Writing::kNone) continue;
    const std::string run = FoldedRun(text.substr(begin, end - begin));
    if (run.empty()) continue;  // Folding drops invisible characters.
    if (writing == Writing::kSpaced) words.emplace_back(StemOf(run));
    if (writing == Writing::kUnspaced) AddPairs(run, &words);
  }
  words.resize(std::min(words.size(), max_count));
  return words;
}

}  // namespace kvasir
