#include "library/search_words.h"

#include <utf8proc.h>

#include <algorithm>
#include <cctype>
#include <utility>

#include "base/strings.h"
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

// Fonts often give these radicals for the characters that look the same. Unlike the Kangxi radicals,
// they have no normal form.
constexpr std::u32string_view kRadicals =
    U"⺠⻁⻄⻅⻆⻉⻋⻑⻓⻔⻘⻙⻚⻛⻜⻝⻢⻣⻤⻥⻦⻧⻨⻩⻫⻬⻭⻮⻯⻰⻲";
constexpr std::u32string_view kCharactersOfRadicals =
    U"民虎西见角贝车長长门青韦页风飞食马骨鬼鱼鸟卤麦黄斉齐歯齿竜龙亀";
static_assert(kRadicals.size() == kCharactersOfRadicals.size());

bool IsRadical(uint32_t character) { return character >= 0x2E80 && character <= 0x2FDF; }

// Invisible characters, such as a soft hyphen, divide no word.
bool BelongsToRun(uint32_t character) {
  if (WritingOf(character) != Writing::kNone) return true;
  return character >= 0x80 &&
         (IsRadical(character) ||
          utf8proc_get_property(static_cast<int32_t>(character))->ignorable != 0);
}

// Whether writers may leave this out after that letter. The marks of Hindi, Thai and Japanese count.
bool IsOptional(int32_t character, int32_t letter) {
  constexpr int32_t kGrave = 0x0300, kAcute = 0x0301, kDiaeresis = 0x0308, kTatweel = 0x0640;
  if (character == kTatweel) return true;
  if (utf8proc_category(character) != UTF8PROC_CATEGORY_MN) return false;
  if (letter >= 0x0370 && letter <= 0x03FF) return true;  // Greek
  if (letter >= 0x0400 && letter <= 0x052F)               // Cyrillic, in which "й" is a letter.
    return character == kGrave || character == kAcute ||
           (character == kDiaeresis && letter == U'е');
  return character >= 0x0591 && character <= 0x06FF;  // Hebrew and Arabic
}

// Unicode's NFKC_Casefold, without what is optional.
std::string FoldedRun(std::string_view run) {
  const auto decompose = [run](std::vector<int32_t>& characters) {
    constexpr auto kOptions =
        static_cast<utf8proc_option_t>(UTF8PROC_STABLE | UTF8PROC_DECOMPOSE | UTF8PROC_COMPAT |
                                       UTF8PROC_CASEFOLD | UTF8PROC_IGNORE);
    const utf8proc_ssize_t count =
        utf8proc_decompose(reinterpret_cast<const utf8proc_uint8_t*>(run.data()), std::ssize(run),
                           characters.data(), std::ssize(characters), kOptions);
    return static_cast<size_t>(std::max<utf8proc_ssize_t>(count, 0));
  };
  std::vector<int32_t> characters(run.size());
  const size_t count = decompose(characters);
  characters.resize(count);
  if (count > run.size()) decompose(characters);

  size_t kept = 0;
  for (int32_t character : characters) {
    if (IsOptional(character, kept == 0 ? 0 : characters[kept - 1])) continue;
    const size_t radical = IsRadical(static_cast<uint32_t>(character))
                               ? kRadicals.find(static_cast<char32_t>(character))
                               : kRadicals.npos;
    if (radical != kRadicals.npos) character = static_cast<int32_t>(kCharactersOfRadicals[radical]);
    characters[kept++] = character;
  }
  const utf8proc_ssize_t composed =
      utf8proc_normalize_utf32(characters.data(), static_cast<utf8proc_ssize_t>(kept),
                               static_cast<utf8proc_option_t>(UTF8PROC_STABLE | UTF8PROC_COMPOSE));
  characters.resize(static_cast<size_t>(composed));
  std::string folded;
  for (const int32_t character : characters) AppendUtf8(static_cast<uint32_t>(character), &folded);
  return folded;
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

// The start of `text` whose characters all give the same answer to `kind_of` as the first.
std::string_view FirstRun(std::string_view text, const auto& kind_of) {
  const auto kind = kind_of(DecodeUtf8(text, 0).code_point);
  size_t end = 0;
  while (end < text.size()) {
    const Utf8Char next = DecodeUtf8(text, end);
    if (kind_of(next.code_point) != kind) break;
    end += next.length;
  }
  return text.substr(0, end);
}

void AddWordsOfRun(std::string_view run, std::vector<std::string>* words) {
  if (IsAscii(run)) {
    words->push_back(LowerCase(run));
    return;
  }
  const std::string folded = FoldedRun(run);
  for (std::string_view rest = folded; !rest.empty();) {
    const std::string_view piece = FirstRun(rest, WritingOf);
    const Writing writing = WritingOf(DecodeUtf8(piece, 0).code_point);
    if (writing == Writing::kSpaced) words->emplace_back(StemOf(piece));
    if (writing == Writing::kUnspaced) AddPairs(piece, words);
    rest.remove_prefix(piece.size());
  }
}

// Whether `gap` is a hyphen at the end of a line, which a converter may have turned into a blank.
// Digits beside it make a range, or a name.
bool DividesWord(std::string_view before, std::string_view gap, std::string_view after) {
  const size_t hyphen_bytes = gap.starts_with('-') ? 1 : gap.starts_with("\u2010") ? 3 : 0;
  if (hyphen_bytes == 0 || gap.size() == hyphen_bytes || before.empty()) return false;
  const auto is_digit = [](char byte) { return byte >= '0' && byte <= '9'; };
  return Trim(gap.substr(hyphen_bytes)).empty() && !is_digit(before.back()) &&
         !is_digit(after.front());
}

}  // namespace

std::vector<std::string> SearchWords(std::string_view text, size_t max_count) {
  std::vector<std::string> words;
  std::string_view previous, gap;
  while (!text.empty() && words.size() < max_count) {
    const std::string_view run = FirstRun(text, BelongsToRun);
    text.remove_prefix(run.size());
    if (!BelongsToRun(DecodeUtf8(run, 0).code_point)) {
      gap = run;
      continue;
    }
    AddWordsOfRun(run, &words);
    if (DividesWord(previous, gap, run)) AddWordsOfRun(std::string(previous).append(run), &words);
    previous = run;
  }
  words.resize(std::min(words.size(), max_count));
  return words;
}

bool IsHalfOfPair(std::string_view word) {
  const Utf8Char first = DecodeUtf8(word, 0);
  return first.length == word.size() && WritingOf(first.code_point) == Writing::kUnspaced;
}

}  // namespace kvasir
