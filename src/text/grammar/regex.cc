#include "text/grammar/regex.h"

#include <cctype>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;

constexpr uint32_t kMaxRepeats = 1'000'000'000;

// \d, \w and \s. Python counts letters and digits of all scripts, so \W has only ASCII, and \D
// lacks the blocks of Unicode that have digits.
std::optional<CharacterSet> ClassOfLetter(char letter) {
  const CharacterSet digits = {{'0', '9'}};
  const CharacterSet word = {{'0', '9'}, {'A', 'Z'}, {'_', '_'}, {'a', 'z'}};
  switch (letter) {
    case 'd':
      return digits;
    case 'D':
      return CharacterSet::All().Without({{'0', '9'},
                                          {0x660, 0x1C59},
                                          {0xA620, 0xABF9},
                                          {0xFF10, 0xFF19},
                                          {0x10000, 0x1EFFF},
                                          {0x1FBF0, 0x1FBF9}});
    case 'w':
      return word;
    case 'W':
      return CharacterSet{{0, 0x7F}}.Without(word);
    case 's':
      return CharacterSet{{'\t', '\r'}, {' ', ' '}};
    case 'S':
      return CharacterSet::All().Without({{'\t', '\r'},
                                          {0x1C, ' '},
                                          {0x85, 0x85},
                                          {0xA0, 0xA0},
                                          {0x1680, 0x1680},
                                          {0x2000, 0x200A},
                                          {0x2028, 0x2029},
                                          {0x202F, 0x202F},
                                          {0x205F, 0x205F},
                                          {0x3000, 0x3000},
                                          {0xFEFF, 0xFEFF}});
    default:
      return std::nullopt;
  }
}

// Where the group that begins at `begin` ends, behind its parenthesis; or where the pattern has a
// choice outside of groups, if `begin` is no group. npos: nowhere.
size_t FindEndOrChoice(std::string_view pattern, size_t begin) {
  int depth = 0;
  bool in_class = false;
  for (size_t i = begin; i < pattern.size(); ++i) {
    const char c = pattern[i];
    if (c == '\\') {
      ++i;
    } else if (in_class) {
      in_class = c != ']';
    } else if (c == '[') {
      in_class = true;
    } else if (c == '(') {
      ++depth;
    } else if (c == ')') {
      if (--depth == 0 && pattern[begin] == '(') return i + 1;
    } else if (c == '|' && depth == 0) {
      return i;
    }
  }
  return std::string_view::npos;
}

class RegexParser {
 public:
  RegexParser(std::string_view text, RegexUse use, GrammarBuilder& builder)
      : text_(text),
        use_(use),
        spelling_(use == RegexUse::kJsonString ? GrammarBuilder::Spelling::kJson
                                               : GrammarBuilder::Spelling::kPlain),
        builder_(builder) {}

  StatusOr<Piece> Parse() {
    const Edge edge = use_ == RegexUse::kWholeText ? Edge::kEnd : Edge::kAnyText;
    KV_ASSIGN_OR_RETURN(const Piece all, ParseChoice({0, edge, edge}));
    if (at_ < text_.size()) return Wrong("')' without '('");
    return all;
  }

 private:
  // What lies beside a group: more of the expression, the end of the text, or any text.
  enum class Edge : uint8_t { kMore, kEnd, kAnyText };
  struct Context {
    int depth;
    Edge left = Edge::kMore, right = Edge::kMore;
  };

  bool is_wide() const { return use_ == RegexUse::kPerhapsFound; }
  bool EndsSequence(size_t at) const {
    return at >= text_.size() || text_[at] == '|' || text_[at] == ')';
  }
  bool Next(std::string_view expected) {
    if (text_.substr(at_, expected.size()) != expected) return false;
    at_ += expected.size();
    return true;
  }
  Status Wrong(std::string_view what) const {
    return InvalidArgument("the expression has {} at byte {}", what, at_);
  }
  Status Unsupported(std::string_view what) const {
    return InvalidArgument("the expression has {} at byte {}, which is not supported", what, at_);
  }

  StatusOr<Piece> ParseChoice(Context context) {
    if (context.depth > kMaxGroupDepth) return Unsupported("too many groups within groups");
    std::vector<Piece> choices;
    do {
      KV_RETURN_IF_ERROR(builder_.status());
      KV_ASSIGN_OR_RETURN(const Piece sequence, ParseSequence(context));
      choices.push_back(sequence);
    } while (Next("|"));
    return builder_.Choice(std::move(choices));
  }

  // The context of the atom at `at_`. A group that may have an anchor, as in "(^a|b)c", takes over
  // the edges of `outer` that it touches, unless it is repeated.
  Context TakeEdges(Context* outer, bool is_first) {
    Context inner{outer->depth + 1};
    if (text_[at_] != '(') return inner;
    size_t end = std::min(FindEndOrChoice(text_, at_), text_.size());
    const std::string_view group = text_.substr(at_, end - at_);
    builder_.budget().Spend(group.size() / 8);
    if (group.find_first_of("^$") == std::string_view::npos) return inner;
    if (ReadRepeatCount(text_, &end).value_or(RepeatCount()).has_value()) return inner;
    if (is_first) std::swap(inner.left, outer->left);
    if (EndsSequence(end)) std::swap(inner.right, outer->right);
    if (text_.substr(end, 1) == "$") inner.right = Edge::kEnd;
    return inner;
  }

  StatusOr<Piece> ParseSequence(Context context) {
    while (context.left != Edge::kMore && Next("^")) context.left = Edge::kEnd;
    std::vector<Piece> parts;
    while (!EndsSequence(at_)) {
      if (context.right != Edge::kMore && Next("$")) {
        if (!EndsSequence(at_)) return Wrong("'$' before its end");
        context.right = Edge::kEnd;
        // Python's '$' also matches before a last line break.
        if (is_wide()) parts.push_back(builder_.Optional(builder_.Character({{'\n', '\n'}})));
        break;
      }
      KV_RETURN_IF_ERROR(builder_.status());
      KV_ASSIGN_OR_RETURN(const Piece atom, ParseAtom(TakeEdges(&context, parts.empty())));
      KV_ASSIGN_OR_RETURN(const std::optional<RepeatCount> count, ReadRepeatCount(text_, &at_));
      if (count.has_value()) {
        if (!Next("?") && Next("+")) return Unsupported("a possessive repetition");
        parts.push_back(builder_.Repeat(atom, count->min, count->max));
      } else {
        parts.push_back(atom);
      }
    }
    if (context.left == Edge::kAnyText || context.right == Edge::kAnyText) {
      const Piece any = builder_.Repeat(builder_.Character(CharacterSet::All(), spelling_), 0,
                                        GrammarBuilder::kUnlimited);
      if (context.left == Edge::kAnyText) parts.insert(parts.begin(), any);
      if (context.right == Edge::kAnyText) parts.push_back(any);
    }
    return builder_.Sequence(std::move(parts));
  }

  StatusOr<Piece> ParseAtom(Context context) {
    if (Next("(")) return ParseGroup(context);
    if (text_[at_] == '^' || text_[at_] == '$') return Unsupported("an anchor inside");
    if (text_[at_] == '*' || text_[at_] == '+' || text_[at_] == '?') {
      return Wrong("a repetition of nothing");
    }
    CharacterSet set;
    if (Next(".")) {
      set = CharacterSet::All().Without({{'\n', '\n'}});
      if (!is_wide()) set = set.Without({{'\r', '\r'}, {0x2028, 0x2029}});
    } else if (Next("[")) {
      KV_ASSIGN_OR_RETURN(set, ParseClass());
    } else {
      KV_ASSIGN_OR_RETURN(set, ParseCharacter(/*in_class=*/false));
    }
    return builder_.Character(std::move(set), spelling_);
  }

  StatusOr<Piece> ParseGroup(Context context) {
    if (Next("?")) {
      const bool named = !Next(":") && (Next("P<") || Next("<"));
      if (text_[at_ - 1] != ':' && !named) return Unsupported("a group of this kind");
      if (named && (Next("=") || Next("!"))) return Unsupported("look-behind");
      if (named) at_ = std::min(text_.find('>', at_), text_.size() - 1) + 1;
    }
    KV_ASSIGN_OR_RETURN(const Piece group, ParseChoice(context));
    if (!Next(")")) return Wrong("'(' without ')'");
    return group;
  }

  StatusOr<CharacterSet> ParseClass() {
    const bool negated = Next("^");
    negated_ = negated;
    class_letters_.clear();
    std::vector<CharacterSet::Range> ranges;
    while (!Next("]")) {
      if (at_ >= text_.size()) return Wrong("'[' without ']'");
      KV_ASSIGN_OR_RETURN(const CharacterSet first, ParseCharacter(/*in_class=*/true));
      KV_RETURN_IF_ERROR(builder_.budget().Pay(2 + 2 * first.ranges().size()));
      const bool is_range = at_ + 1 < text_.size() && text_[at_] == '-' && text_[at_ + 1] != ']';
      ranges.insert(ranges.end(), first.ranges().begin(), first.ranges().end());
      if (!is_range) continue;
      ++at_;
      KV_ASSIGN_OR_RETURN(const CharacterSet last, ParseCharacter(/*in_class=*/true));
      const uint32_t low = first.ranges().front().low, high = last.ranges().back().high;
      const bool single = first.ranges().front().high == low && last.ranges().front().low == high;
      if (single && low > high) return Wrong("a range that is none");
      ranges.push_back(single ? CharacterSet::Range{low, high} : CharacterSet::Range{'-', '-'});
      // Beside a class, as in [\w-.], JavaScript takes the hyphen for a character.
      ranges.insert(ranges.end(), last.ranges().begin(), last.ranges().end());
    }
    negated_ = false;
    // A range may go across the surrogates, which are no characters.
    const CharacterSet others = CharacterSet::All().Without(CharacterSet::Of(std::move(ranges)));
    return negated ? others : CharacterSet::All().Without(others);
  }

  // One character, or a class such as \d.
  StatusOr<CharacterSet> ParseCharacter(bool in_class) {
    if (!Next("\\")) {
      const Utf8Char character = DecodeUtf8(text_, at_);
      at_ += character.length;
      return CharacterSet{{character.code_point, character.code_point}};
    }
    if (at_ >= text_.size()) return Wrong("'\\' at the end");
    const char letter = text_[at_++];
    if (const std::optional<CharacterSet> set = ClassOfLetter(letter)) {
      const auto opposite = static_cast<char>(letter ^ ('a' ^ 'A'));
      // [\w\W] is any character, even one that the two languages put on different sides.
      if (in_class && class_letters_.contains(opposite)) return CharacterSet::All();
      class_letters_.insert(letter);
      // In a negated class, \d must also cover characters that are digits in only one language.
      return negated_ != is_wide() ? CharacterSet::All().Without(*ClassOfLetter(opposite)) : *set;
    }
    const auto one = [](uint32_t character) { return CharacterSet{{character, character}}; };
    if (letter == '0') return one(ParseOctal());
    constexpr std::string_view kLetters = "tnrfv", kMeanings = "\t\n\r\f\v";
    const size_t known = kLetters.find(letter);
    if (known != std::string_view::npos) return one(static_cast<uint8_t>(kMeanings[known]));
    if (letter == 'b' && in_class) return one('\b');
    if (letter == 'x' || letter == 'u') {
      const std::optional<uint32_t> character =
          ReadHexCharacter(text_, letter == 'x' ? 2 : 4, &at_);
      if (!character.has_value()) return Wrong("a number that is no character");
      return one(*character);
    }
    const bool special = static_cast<uint8_t>(letter) < 0x80 && !std::isalnum(letter);
    if (!special) return Unsupported(fmt::format("'\\{}'", letter));
    return one(static_cast<uint8_t>(letter));
  }

  // Up to two octal digits after \0 belong to the escape, as in \033.
  uint32_t ParseOctal() {
    uint32_t character = 0;
    for (const char digit : text_.substr(at_, 2)) {
      if (digit < '0' || digit > '7') break;
      character = 8 * character + static_cast<uint32_t>(digit - '0');
      ++at_;
    }
    return character;
  }

  std::string_view text_;
  RegexUse use_;
  GrammarBuilder::Spelling spelling_;
  GrammarBuilder& builder_;
  size_t at_ = 0;
  bool negated_ = false;          // Reading a negated class.
  std::set<char> class_letters_;  // The letters of escapes such as \d in the current class.
};

}  // namespace

StatusOr<Piece> AddRegex(std::string_view pattern, RegexUse use, GrammarBuilder& builder) {
  KV_RETURN_IF_ERROR(builder.budget().Pay(pattern.size()));
  KV_RETURN_IF_ERROR(ValidateUtf8(pattern));
  return RegexParser(pattern, use, builder).Parse();
}

std::vector<PatternPart> SplitLookAhead(std::string_view pattern) {
  std::vector<PatternPart> parts = {{std::string(pattern)}};
  // In a choice, the look-ahead belongs to the first branch only.
  if (!pattern.starts_with('^') || FindEndOrChoice(pattern, 0) != std::string_view::npos)
    return parts;
  size_t at = 1;
  while (pattern.substr(at, 3) == "(?!" || pattern.substr(at, 3) == "(?=") {
    const size_t end = FindEndOrChoice(pattern, at);
    if (end == std::string_view::npos) break;
    parts.push_back(
        {fmt::format("^(?:{})", pattern.substr(at + 3, end - at - 4)), pattern[at + 2] == '!'});
    at = end;
  }
  parts.front().text = "^" + std::string(pattern.substr(at));
  return parts;
}

StatusOr<std::optional<RepeatCount>> ReadRepeatCount(std::string_view text, size_t* at) {
  if (*at >= text.size()) return std::nullopt;
  const char sign = text[*at];
  if (sign == '*' || sign == '+' || sign == '?') {
    ++*at;
    return RepeatCount{sign == '+' ? 1u : 0u, sign == '?' ? 1u : GrammarBuilder::kUnlimited};
  }
  if (sign != '{') return std::nullopt;
  const size_t end = text.find_first_not_of("0123456789,", *at + 1);
  if (end == std::string_view::npos || text[end] != '}') return std::nullopt;
  const std::string_view counts = text.substr(*at + 1, end - *at - 1);
  const size_t comma = counts.find(',');
  const auto number = [](std::string_view digits) {
    const std::optional<uint32_t> value = ParseNumber<uint32_t>(digits);
    return value <= kMaxRepeats ? value : std::nullopt;
  };
  const std::string_view low = counts.substr(0, comma);
  const std::string_view high = comma == std::string_view::npos ? low : counts.substr(comma + 1);
  if (counts.empty() || counts == "," || high.find(',') != std::string_view::npos) {
    return std::nullopt;  // Not a count: the brace is a character.
  }
  const std::optional<uint32_t> min = low.empty() ? 0 : number(low);
  const std::optional<uint32_t> max = high.empty() ? GrammarBuilder::kUnlimited : number(high);
  if (!min.has_value() || !max.has_value() || *min > *max) {
    return InvalidArgument("the repetition {{{}}} at byte {} is too large or empty", counts, *at);
  }
  *at = end + 1;
  return RepeatCount{*min, *max};
}

std::optional<uint32_t> ReadHexCharacter(std::string_view text, size_t digits, size_t* at) {
  const std::string_view number = text.substr(*at, digits);
  if (number.size() != digits) return std::nullopt;
  const uint32_t value = ParseNumber<uint32_t>(number, 16).value_or(UINT32_MAX);
  if (value > 0x10FFFF || (value >= 0xD800 && value <= 0xDFFF)) return std::nullopt;
  *at += digits;
  return value;
}

}  // namespace kvasir
