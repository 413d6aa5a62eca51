#include "text/grammar/gbnf.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "text/grammar/regex.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;

// Each sign nests the piece one level deeper, and pieces are compiled recursively.
constexpr int kMaxRepeatSigns = 16;

bool IsNameCharacter(char c) {
  return (c >= '0' && c <= '9') || (c >= 'A' && c <= 'Z') || (c >= 'a' && c <= 'z') || c == '-' ||
         c == '_';
}

class GbnfParser {
 public:
  GbnfParser(std::string_view text, GrammarBuilder& builder) : text_(text), builder_(builder) {}

  StatusOr<Piece> Parse() {
    for (SkipSpace(true); at_ < text_.size(); SkipSpace(true)) KV_RETURN_IF_ERROR(ParseRule());
    for (const auto& [name, rule] : rules_) {
      if (!rule.defined) return InvalidArgument("the rule '{}' is used, but not defined", name);
    }
    const auto root = rules_.find("root");
    if (root == rules_.end()) return InvalidArgument("the rule 'root' is missing");
    return root->second.piece;
  }

 private:
  struct Rule {
    Piece piece{};
    bool defined = false;
  };

  Status Wrong(std::string_view what) const {
    const auto line = std::count(text_.begin(), text_.begin() + static_cast<ptrdiff_t>(at_), '\n');
    return InvalidArgument("line {}: {}", line + 1, what);
  }
  char Peek() const { return at_ < text_.size() ? text_[at_] : '\0'; }
  bool Next(std::string_view expected) {
    if (text_.substr(at_, expected.size()) != expected) return false;
    at_ += expected.size();
    return true;
  }
  void SkipSpace(bool newlines) {
    while (at_ < text_.size()) {
      const char c = text_[at_];
      if (c == '#') {
        at_ = std::min(text_.find('\n', at_), text_.size());
      } else if (c == ' ' || c == '\t' || (newlines && (c == '\n' || c == '\r'))) {
        ++at_;
      } else {
        return;
      }
    }
  }
  // Also over the ends of lines, up to the next rule.
  void SkipWithinRule() {
    SkipSpace(false);
    const size_t line_end = at_;
    SkipSpace(true);
    const size_t next = at_;
    const bool named = !ReadName().empty();
    SkipSpace(false);
    const bool rule_ends = next == text_.size() || (named && Next("::="));
    at_ = rule_ends ? line_end : next;
  }
  std::string ReadName() {
    const size_t begin = at_;
    while (at_ < text_.size() && IsNameCharacter(text_[at_])) ++at_;
    return std::string(text_.substr(begin, at_ - begin));
  }
  Piece RuleNamed(const std::string& name) {
    const auto [found, is_new] = rules_.try_emplace(name);
    if (is_new) found->second.piece = builder_.NewRule(name);
    return found->second.piece;
  }

  Status ParseRule() {
    const std::string name = ReadName();
    if (name.empty()) return Wrong("a rule must begin with its name");
    SkipSpace(false);
    if (!Next("::=")) return Wrong("'::=' is missing after the name of the rule");
    const Piece rule = RuleNamed(name);
    if (rules_[name].defined) return Wrong(fmt::format("the rule '{}' is defined twice", name));
    rules_[name].defined = true;
    KV_ASSIGN_OR_RETURN(const Piece body, ParseChoice(0));
    builder_.Define(rule, body);
    if (at_ < text_.size() && Peek() != '\n' && Peek() != '\r') {
      return Wrong("the rule does not end with its line");
    }
    return OkStatus();
  }

  StatusOr<Piece> ParseChoice(int depth) {
    if (depth > kMaxGroupDepth) return Wrong("too many groups within groups");
    std::vector<Piece> choices;
    do {
      KV_RETURN_IF_ERROR(builder_.status());
      KV_ASSIGN_OR_RETURN(const Piece sequence, ParseSequence(depth));
      choices.push_back(sequence);
    } while (Next("|"));
    return builder_.Choice(std::move(choices));
  }

  StatusOr<Piece> ParseSequence(int depth) {
    std::vector<Piece> parts;
    for (SkipWithinRule(); at_ < text_.size(); SkipWithinRule()) {
      const char c = Peek();
      if (c == '|' || c == ')' || c == '\n' || c == '\r') break;
      KV_RETURN_IF_ERROR(builder_.status());
      KV_ASSIGN_OR_RETURN(Piece item, ParseItem(depth));
      for (int repeats = 1;; ++repeats) {
        const StatusOr<std::optional<RepeatCount>> count = ReadRepeatCount(text_, &at_);
        if (!count.ok()) return Wrong(MessageOf(count.status()));
        if (!count->has_value()) break;
        if (repeats > kMaxRepeatSigns) {
          return Wrong(fmt::format("more than {} signs of repetition in a row", kMaxRepeatSigns));
        }
        item = builder_.Repeat(item, (*count)->min, (*count)->max);
      }
      parts.push_back(item);
    }
    return builder_.Sequence(std::move(parts));
  }

  StatusOr<Piece> ParseItem(int depth) {
    if (Next("\"")) return ParseLiteral();
    if (Next("[")) return ParseClass();
    if (Next(".")) return builder_.Character(CharacterSet::All());
    if (Next("(")) {
      KV_ASSIGN_OR_RETURN(const Piece group, ParseChoice(depth + 1));
      if (!Next(")")) return Wrong("')' is missing");
      return group;
    }
    const std::string name = ReadName();
    if (name.empty()) return Wrong(fmt::format("'{}' is not expected here", Peek()));
    return RuleNamed(name);
  }

  StatusOr<Piece> ParseLiteral() {
    std::string literal;
    while (!Next("\"")) {
      KV_ASSIGN_OR_RETURN(const uint32_t character, ParseCharacter());
      AppendUtf8(character, &literal);
    }
    return builder_.Text(literal);
  }

  StatusOr<Piece> ParseClass() {
    const bool negated = Next("^");
    std::vector<CharacterSet::Range> ranges;
    while (!Next("]")) {
      KV_ASSIGN_OR_RETURN(const uint32_t low, ParseCharacter());
      uint32_t high = low;
      if (at_ + 1 < text_.size() && text_[at_] == '-' && text_[at_ + 1] != ']') {
        ++at_;
        KV_ASSIGN_OR_RETURN(high, ParseCharacter());
      }
      if (low > high) return Wrong("a range of characters is the wrong way round");
      ranges.push_back({low, high});
    }
    // A range may go across the surrogates, which are no characters.
    const CharacterSet others = CharacterSet::All().Without(CharacterSet::Of(std::move(ranges)));
    return builder_.Character(negated ? others : CharacterSet::All().Without(others));
  }

  StatusOr<uint32_t> ParseCharacter() {
    if (at_ >= text_.size() || text_[at_] == '\n') return Wrong("the line ends inside a literal");
    if (!Next("\\")) {
      const Utf8Char character = DecodeUtf8(text_, at_);
      at_ += character.length;
      return character.code_point;
    }
    const char letter = Peek();
    if (at_ < text_.size()) ++at_;
    constexpr std::string_view kLetters = "tnr\\\"[]-^/", kMeanings = "\t\n\r\\\"[]-^/";
    const size_t known = letter == '\0' ? std::string_view::npos : kLetters.find(letter);
    if (known != std::string_view::npos) return static_cast<uint8_t>(kMeanings[known]);
    const size_t digits = letter == 'x' ? 2 : letter == 'u' ? 4 : letter == 'U' ? 8 : 0;
    const std::optional<uint32_t> character =
        digits == 0 ? std::nullopt : ReadHexCharacter(text_, digits, &at_);
    if (!character.has_value()) return Wrong("an escape is unknown or stands for no character");
    return *character;
  }

  std::string_view text_;
  GrammarBuilder& builder_;
  size_t at_ = 0;
  std::map<std::string, Rule> rules_;
};

}  // namespace

StatusOr<Piece> AddGbnf(std::string_view text, GrammarBuilder& builder) {
  KV_RETURN_IF_ERROR(builder.budget().Pay(text.size()));
  KV_RETURN_IF_ERROR(ValidateUtf8(text));
  return GbnfParser(text, builder).Parse();
}

}  // namespace kvasir
