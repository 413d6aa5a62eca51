#include "text/tokenizer/word_pattern.h"

#include <utf8proc.h>

#include <algorithm>
#include <bit>
#include <optional>
#include <span>

#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kNoMatch = ~size_t{0};

// The script Han in Unicode 16.
constexpr std::pair<uint32_t, uint32_t> kHanRanges[] = {
    {0x2E80, 0x2E99},   {0x2E9B, 0x2EF3},   {0x2F00, 0x2FD5},   {0x3005, 0x3005},
    {0x3007, 0x3007},   {0x3021, 0x3029},   {0x3038, 0x303B},   {0x3400, 0x4DBF},
    {0x4E00, 0x9FFF},   {0xF900, 0xFA6D},   {0xFA70, 0xFAD9},   {0x16FE2, 0x16FE3},
    {0x16FF0, 0x16FF1}, {0x20000, 0x2A6DF}, {0x2A700, 0x2B739}, {0x2B740, 0x2B81D},
    {0x2B820, 0x2CEA1}, {0x2CEB0, 0x2EBE0}, {0x2EBF0, 0x2EE5D}, {0x2F800, 0x2FA1D},
    {0x30000, 0x3134A}, {0x31350, 0x323AF}};

// REQUIRES: the ranges are sorted and apart.
bool IsInRanges(std::span<const std::pair<uint32_t, uint32_t>> ranges, uint32_t code_point) {
  const auto after = std::upper_bound(
      ranges.begin(), ranges.end(), code_point,
      [](uint32_t c, const std::pair<uint32_t, uint32_t>& range) { return c < range.first; });
  return after != ranges.begin() && code_point <= std::prev(after)->second;
}

bool IsContinuation(char c) { return (static_cast<uint8_t>(c) & 0xC0) == 0x80; }

constexpr size_t kMaxBranches = 32;       // The bits of firsts_.
constexpr ptrdiff_t kMaxRepetitions = 6;  // In one alternative; each multiplies the backtracking.

constexpr std::string_view kCategoryNames[] = {
    "Cn", "Lu", "Ll", "Lt", "Lm", "Lo", "Mn", "Mc", "Me", "Nd", "Nl", "No", "Pc", "Pd", "Ps",
    "Pe", "Pi", "Pf", "Po", "Sm", "Sc", "Sk", "So", "Zs", "Zl", "Zp", "Cc", "Cf", "Cs", "Co"};

uint32_t CategoryOf(uint32_t c) {
  return static_cast<uint32_t>(utf8proc_category(static_cast<utf8proc_int32_t>(c)));
}

}  // namespace

bool IsUnicodeSpace(uint32_t c) {
  if (c < 0x80) return c == ' ' || (c >= '\t' && c <= '\r');
  return c == 0x85 || c == 0xA0 || c == 0x1680 || (c >= 0x2000 && c <= 0x200A) || c == 0x2028 ||
         c == 0x2029 || c == 0x202F || c == 0x205F || c == 0x3000;
}

size_t LeadingSpaceBytes(std::string_view text) {
  size_t bytes = 0;
  while (bytes < text.size()) {
    const Utf8Char character = DecodeUtf8(text, bytes);
    if (!character.valid || !IsUnicodeSpace(character.code_point)) break;
    bytes += character.length;
  }
  return bytes;
}

std::string_view WithoutTrailingSpace(std::string_view text) {
  size_t end = 0;
  for (size_t at = LeadingSpaceBytes(text); at < text.size();
       at += LeadingSpaceBytes(text.substr(at))) {
    end = ++at;
  }
  return text.substr(0, end);
}

size_t WordPattern::Before(std::string_view text, size_t offset) const {
  const size_t last = offset - 1;
  if (alphabet_ == Alphabet::kBytes || !IsContinuation(text[last])) return last;
  size_t lead = last;
  while (lead > 0 && last - lead < 3 && IsContinuation(text[lead])) --lead;
  // The character at `lead` is the wanted one if it is valid and ends at `offset`.
  const Utf8Char character = DecodeUtf8(text, lead);
  return character.valid && lead + character.length == offset ? lead : last;
}

bool WordPattern::CharSet::Has(uint32_t code_point) const {
  bool inside = (white_space && IsUnicodeSpace(code_point)) ||
                (categories != 0 &&
                 (categories >> utf8proc_category(static_cast<utf8proc_int32_t>(code_point)) & 1));
  inside = inside || IsInRanges(ranges, code_point);
  if (without_han && IsInRanges(kHanRanges, code_point)) inside = false;
  return inside != negated;
}

// Reads an expression into the pattern's sets and branches.
class WordPattern::Parser {
 public:
  Parser(std::string_view expression, WordPattern* out) : expression_(expression), out_(*out) {}

  Status Parse() {
    if (FindInvalidUtf8(expression_)) return Unsupported("the expression is not UTF-8");
    KV_RETURN_IF_ERROR(ParseAlternatives(false, false, &out_.branches_));
    if (!AtEnd()) return Unsupported("a ')' without '('");
    for (const Branch& branch : out_.branches_) {
      const bool empty = std::all_of(branch.items.begin(), branch.items.end(),
                                     [](const Item& item) { return item.min == 0; });
      if (empty) return Unsupported("an alternative may match nothing");
      if (std::count_if(branch.items.begin(), branch.items.end(), Varies) > kMaxRepetitions) {
        return Unsupported("more than 6 repetitions in one alternative");
      }
    }
    return OkStatus();
  }

 private:
  static bool Varies(const Item& item) { return item.min != item.max; }
  bool AtEnd() const { return offset_ >= expression_.size(); }

  Status Unsupported(std::string_view what) const {
    return InvalidArgument("pre-tokenizer expression, byte {}: {}", offset_, what);
  }

  bool Accept(std::string_view token) {
    if (expression_.substr(offset_, token.size()) != token) return false;
    offset_ += token.size();
    return true;
  }

  uint32_t TakeCharacter() {
    const Utf8Char character = DecodeUtf8(expression_, offset_);
    offset_ += character.length;
    return character.code_point;
  }

  uint16_t Intern(CharSet set) {
    // Sorted and apart, which is what CharSet::Has searches.
    std::sort(set.ranges.begin(), set.ranges.end());
    size_t kept = 0;
    for (const auto& range : set.ranges) {
      if (kept > 0 && range.first <= set.ranges[kept - 1].second) {
        set.ranges[kept - 1].second = std::max(set.ranges[kept - 1].second, range.second);
      } else {
        set.ranges[kept++] = range;
      }
    }
    set.ranges.resize(kept);
    for (uint32_t c = 0; c < 128; ++c) {
      bool inside = (set.categories >> CategoryOf(c) & 1) || (set.white_space && IsUnicodeSpace(c));
      for (const auto& [first, last] : set.ranges) inside = inside || (first <= c && c <= last);
      if (inside != set.negated) set.ascii[c / 64] |= uint64_t{1} << (c % 64);
    }
    const auto found = std::find(out_.sets_.begin(), out_.sets_.end(), set);
    if (found != out_.sets_.end()) return static_cast<uint16_t>(found - out_.sets_.begin());
    out_.sets_.push_back(std::move(set));
    return static_cast<uint16_t>(out_.sets_.size() - 1);
  }

  // Alternatives up to `)` (inside a group) or the end.
  Status ParseAlternatives(bool in_group, bool ignore_case, std::vector<Branch>* branches) {
    do {
      std::vector<Branch> sequence(1);
      KV_RETURN_IF_ERROR(ParseSequence(ignore_case, &sequence));
      branches->insert(branches->end(), sequence.begin(), sequence.end());
      if (branches->size() > kMaxBranches) return Unsupported("more than 32 alternatives");
    } while (Accept("|"));
    if (in_group && !Accept(")")) return Unsupported("expected ')'");
    return OkStatus();
  }

  Status ParseSequence(bool ignore_case, std::vector<Branch>* branches) {
    while (!AtEnd() && expression_[offset_] != '|' && expression_[offset_] != ')') {
      if (branches->front().ending != Ending::kAny || !branches->front().tails.empty()) {
        return Unsupported("something behind $, a look-ahead or (...)?");
      }
      if (expression_[offset_] == '$' || expression_.substr(offset_, 3) == "(?!") {
        KV_RETURN_IF_ERROR(ParseEnding(branches));
        continue;
      }
      if (expression_[offset_] == '(') {
        KV_RETURN_IF_ERROR(ParseGroup(ignore_case, branches));
        continue;
      }
      CharSet set;
      KV_RETURN_IF_ERROR(ParseSet(&set));
      if (ignore_case) KV_RETURN_IF_ERROR(AddOtherCase(&set));
      Item item{Intern(std::move(set)), 1, 1};
      KV_RETURN_IF_ERROR(ParseQuantifier(&item.min, &item.max));
      for (Branch& branch : *branches) branch.items.push_back(item);
    }
    return OkStatus();
  }

  Status ParseEnding(std::vector<Branch>* branches) {
    Ending ending = Ending::kLineEnd;
    if (Accept("(?!\\S)")) {
      ending = Ending::kNoWordFollows;
    } else if (!Accept("$")) {
      return Unsupported("a look-ahead other than (?!\\S)");
    }
    for (Branch& branch : *branches) branch.ending = ending;
    return OkStatus();
  }

  // Whether `head` can end at only one place before `tail`. Otherwise other engines try all
  // alternatives of a group at each place, which is not the order of the copies made here.
  bool EndsClearly(const Branch& head, const Branch& tail) const {
    const auto varying = std::find_if(head.items.begin(), head.items.end(), Varies);
    if (varying == head.items.end()) return true;
    if (varying + 1 != head.items.end() || tail.items.empty() || tail.items[0].min == 0)
      return false;
    const CharSet& a = out_.sets_[varying->set];
    const CharSet& b = out_.sets_[tail.items[0].set];
    if ((a.ascii[0] & b.ascii[0]) != 0 || (a.ascii[1] & b.ascii[1]) != 0) return false;
    for (uint32_t c = 0x80; c < 0x20000; ++c) {
      if (a.Has(c) && b.Has(c)) return false;
    }
    return true;
  }

  // A group behind what `branches` hold: each is continued by each alternative.
  Status ParseGroup(bool ignore_case, std::vector<Branch>* branches) {
    if (Accept("(?i:")) {
      ignore_case = true;
    } else if (!Accept("(?:")) {
      return Unsupported("a group other than (?:...) or (?i:...)");
    }
    std::vector<Branch> inside;
    KV_RETURN_IF_ERROR(ParseAlternatives(true, ignore_case, &inside));
    for (const Branch& tail : inside) {
      if (tail.ending != Ending::kAny || !tail.tails.empty()) {
        return Unsupported("$, a look-ahead or (...)? inside a group");
      }
    }
    if (Accept("?")) {
      // If the group does not fit, the match ends before it. So this never needs backtracking.
      for (Branch& head : *branches) {
        for (const Branch& tail : inside) {
          const bool is_fixed =
              std::all_of(tail.items.begin(), tail.items.end(),
                          [](const Item& item) { return item.min == 1 && item.max == 1; });
          if (!is_fixed) return Unsupported("repetition inside (...)?");
          head.tails.push_back(tail.items);
        }
      }
      return OkStatus();
    }
    if (branches->size() * inside.size() > kMaxBranches) {
      return Unsupported("more than 32 alternatives");
    }
    std::vector<Branch> product;
    for (const Branch& head : *branches) {
      for (const Branch& tail : inside) {
        if (inside.size() > 1 && !EndsClearly(head, tail)) {
          return Unsupported("alternatives in a group that overlap a repetition before it");
        }
        product.push_back(head);
        product.back().items.insert(product.back().items.end(), tail.items.begin(),
                                    tail.items.end());
      }
    }
    *branches = std::move(product);
    return OkStatus();
  }

  Status ParseSet(CharSet* set) {
    if (Accept("[")) return ParseClass(set);
    std::optional<uint32_t> character;
    if (expression_[offset_] == '\\') {
      KV_RETURN_IF_ERROR(ParseEscape(set, &character));
    } else if (std::string_view("?*+{^.").find(expression_[offset_]) != std::string_view::npos) {
      return Unsupported("nothing that could repeat, or an unsupported operator");
    } else {
      character = TakeCharacter();
    }
    if (character) set->ranges.emplace_back(*character, *character);
    return OkStatus();
  }

  Status AddOtherCase(CharSet* set) const {
    constexpr uint32_t kCasedLetters = 0b1110;  // Lu, Ll and Lt in kCategoryNames.
    const uint32_t cased = set->categories & kCasedLetters;
    if (cased != 0 && cased != kCasedLetters) return Unsupported("a letter case inside (?i:...)");
    std::vector<uint32_t> others;
    for (const auto& [first, last] : set->ranges) {
      for (uint32_t c = first; c <= last; ++c) {
        if (others.size() > 4096) return Unsupported("a large class inside (?i:...)");
        others.push_back(utf8proc_tolower(static_cast<utf8proc_int32_t>(c)));
        others.push_back(utf8proc_toupper(static_cast<utf8proc_int32_t>(c)));
        // The two other characters that fold to an ASCII letter.
        if (c == 's' || c == 'S') others.push_back(0x17F);
        if (c == 'k' || c == 'K') others.push_back(0x212A);
      }
    }
    for (const uint32_t c : others) set->ranges.emplace_back(c, c);
    return OkStatus();
  }

  Status ParseClass(CharSet* set) {
    set->negated = Accept("^");
    if (Accept("]")) return Unsupported("an empty class");
    while (!Accept("]")) {
      if (AtEnd()) return Unsupported("a class without ']'");
      if (Accept(R"(&&[^\p{Han}]])")) {
        set->without_han = true;
        return OkStatus();
      }
      if (Accept("[") || Accept("&&")) return Unsupported("a class inside a class");
      std::optional<uint32_t> first;
      if (expression_[offset_] == '\\') {
        KV_RETURN_IF_ERROR(ParseEscape(set, &first));
        if (!first) continue;
      } else {
        first = TakeCharacter();
      }
      uint32_t last = *first;
      if (expression_.substr(offset_, 1) == "-" && expression_.substr(offset_ + 1, 1) != "]") {
        ++offset_;
        std::optional<uint32_t> end;
        if (!AtEnd() && expression_[offset_] == '\\') {
          KV_RETURN_IF_ERROR(ParseEscape(set, &end));
        } else if (!AtEnd()) {
          end = TakeCharacter();
        }
        if (!end || *end < *first) return Unsupported("a range that ends before it begins");
        last = *end;
      }
      set->ranges.emplace_back(*first, last);
    }
    return OkStatus();
  }

  Status ParseEscape(CharSet* set, std::optional<uint32_t>* character) {
    ++offset_;
    if (AtEnd()) return Unsupported("a '\\' at the end");
    const char c = expression_[offset_++];
    switch (c) {
      case 'r':
        *character = '\r';
        return OkStatus();
      case 'n':
        *character = '\n';
        return OkStatus();
      case 't':
        *character = '\t';
        return OkStatus();
      case 's':
        set->white_space = true;
        return OkStatus();
      case 'p':
        return ParseCategory(set);
      default:
        break;
    }
    const bool is_punctuation =
        c > ' ' && c < 0x7F && (c < '0' || c > '9') && (c < 'A' || c > 'Z') && (c < 'a' || c > 'z');
    if (!is_punctuation) return Unsupported("an unsupported escape");
    *character = static_cast<uint32_t>(c);
    return OkStatus();
  }

  Status ParseCategory(CharSet* set) {
    if (Accept("{Han}")) {
      set->ranges.insert(set->ranges.end(), std::begin(kHanRanges), std::end(kHanRanges));
      return OkStatus();
    }
    const size_t end = expression_.find('}', offset_);
    if (!Accept("{") || end == std::string_view::npos) return Unsupported("\\p without {..}");
    const std::string_view name = expression_.substr(offset_, end - offset_);
    uint32_t mask = 0;
    for (size_t i = 0; i < std::size(kCategoryNames); ++i) {
      const bool is_part = name.size() == 1 && kCategoryNames[i][0] == name[0];
      if (kCategoryNames[i] == name || is_part) mask |= uint32_t{1} << i;
    }
    if (mask == 0) return Unsupported("an unknown category");
    set->categories |= mask;
    offset_ = end + 1;
    return OkStatus();
  }

  Status ParseQuantifier(uint16_t* min, uint16_t* max) {
    if (Accept("?")) {
      *min = 0;
    } else if (Accept("*")) {
      *min = 0;
      *max = kNoLimit;
    } else if (Accept("+")) {
      *max = kNoLimit;
    } else if (Accept("{")) {
      KV_RETURN_IF_ERROR(ParseCount(min));
      *max = *min;
      if (Accept(",")) KV_RETURN_IF_ERROR(ParseCount(max));
      if (!Accept("}")) return Unsupported("expected '}'");
      if (*max < *min || *max == 0) return Unsupported("a repetition that cannot be");
    }
    if (!AtEnd() && std::string_view("?*+").find(expression_[offset_]) != std::string_view::npos) {
      return Unsupported("lazy and possessive repetition");
    }
    return OkStatus();
  }

  Status ParseCount(uint16_t* count) {
    uint32_t value = 0;
    const size_t begin = offset_;
    while (!AtEnd() && expression_[offset_] >= '0' && expression_[offset_] <= '9') {
      value = 10 * value + static_cast<uint32_t>(expression_[offset_++] - '0');
      if (value > 1000) return Unsupported("more than 1000 repetitions");
    }
    if (offset_ == begin) return Unsupported("expected a number");
    *count = static_cast<uint16_t>(value);
    return OkStatus();
  }

  std::string_view expression_;
  size_t offset_ = 0;
  WordPattern& out_;
};

StatusOr<WordPattern> WordPattern::Compile(std::string_view expression, Alphabet alphabet) {
  WordPattern pattern;
  pattern.alphabet_ = alphabet;
  KV_RETURN_IF_ERROR(Parser(expression, &pattern).Parse());
  pattern.FindFirsts();
  return pattern;
}

void WordPattern::FindFirsts() {
  for (size_t b = 0; b < branches_.size(); ++b) {
    for (const Item& item : branches_[b].items) {
      const CharSet& set = sets_[item.set];
      for (uint32_t c = 0; c < 128; ++c) {
        if (set.ascii[c / 64] >> (c % 64) & 1) firsts_[c] |= uint32_t{1} << b;
      }
      if (item.min > 0) break;
    }
  }
}

size_t WordPattern::Step(const CharSet& set, std::string_view text, size_t offset) const {
  const uint8_t first = static_cast<uint8_t>(text[offset]);
  if (first < 0x80) return set.ascii[first / 64] >> (first % 64) & 1;
  if (alphabet_ == Alphabet::kBytes) return set.Has(first) ? 1 : 0;
  const Utf8Char character = DecodeUtf8(text, offset);
  if (!character.valid) return set.negated ? 1 : 0;
  return set.Has(character.code_point) ? character.length : 0;
}

bool WordPattern::Ends(const Branch& branch, std::string_view text, size_t offset) const {
  if (branch.ending == Ending::kAny || offset == text.size()) return true;
  return branch.ending == Ending::kLineEnd ? text[offset] == '\n'
                                           : IsUnicodeSpace(DecodeUtf8(text, offset).code_point);
}

size_t WordPattern::MatchItems(const Branch& branch, size_t index, std::string_view text,
                               size_t offset) const {
  if (index == branch.items.size()) return Ends(branch, text, offset) ? offset : kNoMatch;
  const Item& item = branch.items[index];
  const CharSet& set = sets_[item.set];
  size_t end = offset;
  size_t least = offset;  // Where the shortest allowed repetition ends.
  uint32_t count = 0;
  while (count < item.max && end < text.size()) {
    const size_t length = Step(set, text, end);
    if (length == 0) break;
    end += length;
    // Counting stops where it no longer matters: words may be longer than any counter.
    if (item.max != kNoLimit || count < item.min) ++count;
    if (count == item.min && least == offset) least = end;
  }
  if (count < item.min) return kNoMatch;
  if (item.min == 0) least = offset;
  while (true) {
    const size_t found = MatchItems(branch, index + 1, text, end);
    if (found != kNoMatch || end == least) return found;
    end = Before(text, end);
  }
}

size_t WordPattern::AddTail(const Branch& branch, std::string_view text, size_t offset) const {
  for (const std::vector<Item>& tail : branch.tails) {
    size_t end = offset;
    for (const Item& item : tail) {
      const size_t length = end < text.size() ? Step(sets_[item.set], text, end) : 0;
      end = length > 0 ? end + length : kNoMatch;
      if (end == kNoMatch) break;
    }
    if (end != kNoMatch) return end;
  }
  return offset;
}

size_t WordPattern::MatchAt(std::string_view text, size_t offset, Hopeless* hopeless) const {
  const uint8_t first = static_cast<uint8_t>(text[offset]);
  const uint32_t all = branches_.size() == 32 ? ~0u : (uint32_t{1} << branches_.size()) - 1;
  hopeless->resize(branches_.size());
  for (uint32_t left = first < 0x80 ? firsts_[first] : all; left != 0; left &= left - 1) {
    const size_t b = static_cast<size_t>(std::countr_zero(left));
    const Branch& branch = branches_[b];
    if (offset < (*hopeless)[b]) continue;
    const size_t end = MatchItems(branch, 0, text, offset);
    if (end != kNoMatch) return AddTail(branch, text, end) - offset;
    // The branch is one repeated class, and failed because of what follows the run. So it also
    // fails from inside the run. Otherwise a long run would be scanned from each character.
    if (branch.ending == Ending::kAny || branch.items.size() != 1) continue;
    size_t run = offset;
    while (run < text.size()) {
      const size_t length = Step(sets_[branch.items[0].set], text, run);
      if (length == 0) break;
      run += length;
    }
    if (branch.items[0].min <= 1 && branch.items[0].max == kNoLimit) (*hopeless)[b] = run;
  }
  return 0;
}

WordPattern::Match WordPattern::Find(std::string_view text, size_t offset,
                                     Hopeless* hopeless) const {
  while (offset < text.size()) {
    if (const size_t length = MatchAt(text, offset, hopeless); length > 0) {
      return {offset, offset + length};
    }
    const Utf8Char character = DecodeUtf8(text, offset);
    offset += character.valid && alphabet_ == Alphabet::kCharacters ? character.length : 1;
  }
  return {text.size(), text.size()};
}

bool WordPattern::MayJoin(std::string_view before, std::string_view after) const {
  if (alphabet_ == Alphabet::kBytes) return true;
  for (const Branch& branch : branches_) {
    bool follows = false;  // Whether `before` may be the character before the next item.
    for (const Item& item : branch.items) {
      const bool holds = Holds(item, before);
      if (holds && branch.ending != Ending::kAny) return true;
      if ((follows || (holds && item.max > 1)) && Holds(item, after)) return true;
      follows = holds || (follows && item.min == 0);
    }
    for (const std::vector<Item>& tail : branch.tails) {
      for (size_t i = 0; i < tail.size(); ++i) {
        if ((i == 0 ? follows : Holds(tail[i - 1], before)) && Holds(tail[i], after)) return true;
      }
    }
  }
  return false;
}

bool WordPattern::AlwaysMatches(std::string_view character) const {
  return std::ranges::any_of(branches_, [&](const Branch& branch) {
    return branch.ending == Ending::kAny && MatchItems(branch, 0, character, 0) == character.size();
  });
}

bool WordPattern::RepeatsAllOrNone(std::string_view text) const {
  for (const Branch& branch : branches_) {
    for (const Item& item : branch.items) {
      for (size_t at = 0; item.max > 1 && at < text.size(); at += DecodeUtf8(text, at).length) {
        if (Holds(item, text.substr(at)) != Holds(item, text)) return false;
      }
    }
  }
  return true;
}

}  // namespace kvasir
