#include "text/tokenizer/normalizer.h"

#include <utf8proc.h>

#include <cstring>
#include <map>

#include "gguf/quoted_text.h"
#include "text/tokenizer/nfc.h"
#include "text/tokenizer/word_pattern.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Returns what `Write` appends for each character.
template <void (*Write)(int32_t c, std::string* out)>
std::string MapCharacters(std::string_view text) {
  std::string out;
  for (size_t at = 0; at < text.size();) {
    const Utf8Char character = DecodeUtf8(text, at);
    Write(static_cast<int32_t>(character.code_point), &out);
    at += character.length;
  }
  return out;
}

void WriteVisible(int32_t c, std::string* out) {
  if (c == '\t' || c == '\n' || c == '\r') c = ' ';
  // The last four categories are Cc, Cf, Cs and Co.
  if (c == kReplacementCharacter || utf8proc_category(c) >= UTF8PROC_CATEGORY_CC) return;
  AppendUtf8(IsUnicodeSpace(c) ? ' ' : c, out);
}

void WriteIdeographApart(int32_t c, std::string* out) {
  const auto in = [c](int32_t first, int32_t last) { return c >= first && c <= last; };
  const bool apart = in(0x3400, 0x4DBF) || in(0x4E00, 0x9FFF) || in(0xF900, 0xFAFF) ||
                     in(0x20000, 0x2A6DF) || in(0x2A700, 0x2B81F) || in(0x2B920, 0x2CEAF) ||
                     in(0x2F800, 0x2FA1F);
  if (apart) out->push_back(' ');
  AppendUtf8(c, out);
  if (apart) out->push_back(' ');
}

void WriteUnlessAccent(int32_t c, std::string* out) {
  if (utf8proc_category(c) != UTF8PROC_CATEGORY_MN) AppendUtf8(c, out);
}

void WriteLowercase(int32_t c, std::string* out) {
  AppendUtf8(utf8proc_tolower(c), out);
  if (c == 0x130) out->append("\u0307");  // Only "İ" becomes two characters.
}

void WritePlainSpace(int32_t c, std::string* out) { AppendUtf8(c == 0x2581 ? ' ' : c, out); }

// Replaces each run of several spaces.
std::string SqueezeSpaces(std::string_view text, std::string_view replacement) {
  std::string out;
  for (size_t run; (run = text.find("  ")) != std::string_view::npos;) {
    out.append(text.substr(0, run)).append(replacement);
    text.remove_prefix(std::min(text.size(), text.find_first_not_of(' ', run)));
  }
  return out.append(text);
}

// SentencePiece's table of replacements. It holds the size of a double-array trie (Aoe 1989), the
// trie's units of 32 bits, and the replacements, each of which ends with a zero byte.
class CharacterMap {
 public:
  // Returns false if an offset leads outside the table.
  bool Read(std::string_view table) {
    uint32_t bytes = 0;
    if (table.size() >= 4) std::memcpy(&bytes, table.data(), 4);
    if (bytes == 0 || bytes % 4 != 0 || bytes > table.size() - 4) return false;
    units_.resize(bytes / 4);
    std::memcpy(units_.data(), table.data() + 4, bytes);
    replacements_ = table.substr(4).substr(bytes);
    for (size_t node = 0; node < units_.size(); ++node) {
      if ((units_[node] & (kIsValue | kHasValue)) != kHasValue) continue;
      if (Children(node) >= units_.size() || Value(node) >= replacements_.size()) return false;
      if (strnlen(&replacements_[Value(node)], kTooLongBytes) == kTooLongBytes) return false;
    }
    return true;
  }

  // A grapheme below six bytes is replaced as a whole if its beginning matches. Otherwise each of
  // its characters is looked up.
  std::string operator()(std::string_view text) const {
    std::string out;
    while (!text.empty()) {
      const std::string_view grapheme = FirstGrapheme(text);
      text.remove_prefix(grapheme.size());
      if (grapheme.size() < 6 && AppendShortestMatch(grapheme, out)) continue;
      for (size_t at = 0; at < grapheme.size();) {
        const std::string_view character = grapheme.substr(at, DecodeUtf8(grapheme, at).length);
        if (!AppendShortestMatch(character, out)) out.append(character);
        at += character.size();
      }
    }
    return RepairUtf8(out);  // The table may hold any bytes.
  }

 private:
  static constexpr uint32_t kIsValue = 1u << 31, kIsFar = 1u << 9, kHasValue = 1u << 8;
  static constexpr size_t kTooLongBytes = 64;  // The longest replacement of NFKC has 33.

  static std::string_view FirstGrapheme(std::string_view text) {
    Utf8Char last = DecodeUtf8(text, 0);
    size_t end = last.length;
    for (int32_t state = 0; end < text.size(); end += last.length) {
      const uint32_t before = std::exchange(last, DecodeUtf8(text, end)).code_point;
      if (utf8proc_grapheme_break_stateful(before, last.code_point, &state)) break;
    }
    return text.substr(0, end);
  }

  // The child for a byte is at this index XOR the byte. The child for zero holds the node's value.
  size_t Children(size_t node) const {
    return node ^ (units_[node] >> 10 << ((units_[node] & kIsFar) != 0 ? 8 : 0));
  }
  size_t Value(size_t node) const { return units_[Children(node)] & ~kIsValue; }

  bool AppendShortestMatch(std::string_view text, std::string& out) const {
    size_t node = 0;
    for (const uint8_t byte : text) {
      node = Children(node) ^ byte;
      if (byte == 0 || node >= units_.size() || (units_[node] & (kIsValue | 0xFF)) != byte) break;
      if ((units_[node] & kHasValue) == 0) continue;
      out.append(&replacements_[Value(node)]);
      return true;
    }
    return false;
  }

  std::vector<uint32_t> units_;
  std::string replacements_;
};

}  // namespace

StatusOr<Normalizer> Normalizer::Create(const TokenizerFields& fields) {
  CharacterMap map;
  if (std::ranges::count(fields.normalizers, "charsmap") > 0 && !map.Read(fields.charsmap)) {
    return InvalidArgument("the tokenizer's precompiled_charsmap is damaged; download it again");
  }
  // A step may occur once, which bounds the growth of a text.
  std::map<std::string_view, decltype(steps_)::value_type> unused = {
      {"clean_text", MapCharacters<WriteVisible>},
      {"handle_chinese_chars", MapCharacters<WriteIdeographApart>},
      {"strip_accents", [](auto text) { return MapCharacters<WriteUnlessAccent>(Nfd(text)); }},
      {"lowercase", MapCharacters<WriteLowercase>},
      {"charsmap", std::move(map)},
      {"strip_left", [](auto text) { return std::string(text.substr(LeadingSpaceBytes(text))); }},
      {"strip_right", [](auto text) { return std::string(WithoutTrailingSpace(text)); }},
      {"squeeze", [](auto text) { return SqueezeSpaces(text, " "); }},
      {"squeeze_visible", [](auto text) { return SqueezeSpaces(text, kVisibleSpace); }},
      {"plain_spaces", MapCharacters<WritePlainSpace>}};
  Normalizer normalizer;
  if (!fields.normalizers.empty()) normalizer.steps_.emplace_back(RepairUtf8);
  for (const std::string_view name : fields.normalizers) {
    if (name == "words") {
      normalizer.separates_words_ = true;
      continue;
    }
    const auto step = unused.extract(name);
    if (!step) return InvalidArgument("the normalizer {} is unknown or repeated", Quoted(name));
    normalizer.steps_.push_back(std::move(step.mapped()));
  }
  if (fields.nfc) normalizer.steps_.emplace_back(Nfc);
  return normalizer;
}

std::string Normalizer::SeparateWords(std::string_view text) {
  std::string out;
  while (!text.empty()) {
    const size_t spaces = LeadingSpaceBytes(text);
    if (spaces == 0) out.push_back(text[0]);
    text.remove_prefix(std::max<size_t>(spaces, 1));
    if (spaces > 0 && !text.empty() && !text.starts_with(kVisibleSpace)) out.push_back(' ');
  }
  return out;
}

std::string Normalizer::Apply(std::string_view text) const {
  if (steps_.empty()) return std::string(text);
  std::string out;
  for (const auto& step : steps_) text = out = step(text);
  return out;
}

}  // namespace kvasir
