#include "text/grammar/program.h"

#include <algorithm>

#include "base/check.h"
#include "text/grammar/start_merger.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using Op = GrammarInstruction::Op;

constexpr uint32_t kFailAt = kGrammarFailAt;
constexpr uint32_t kReturnAt = kGrammarReturnAt;
constexpr uint32_t kLastCharacter = 0x10FFFF;
constexpr uint64_t kEndless = uint64_t{1} << 40;  // As a length; sums and products stop here.
constexpr uint32_t kMaxCopies = 32;  // The limit for a repeated body that may be empty.
constexpr uint64_t kMaxInlineSize = 64;
// Prices in steps. They bound the memory too: no step stands for more than a few bytes.
constexpr uint64_t kStepsPerPiece = 24;
constexpr uint64_t kStepsPerEmit = 24;

uint64_t Bounded(uint64_t length) { return std::min(length, kEndless); }
uint64_t BoundedProduct(uint64_t a, uint64_t b) {
  return b > 0 && a > kEndless / b ? kEndless : a * b;
}

std::string JsonEscape(uint32_t character) {
  constexpr std::string_view kLetters = "\"\"\\\\\bb\ff\nn\rr\tt";  // Each after its character.
  for (size_t i = 0; i < kLetters.size(); i += 2) {
    if (character == static_cast<uint8_t>(kLetters[i])) return {'\\', kLetters[i + 1]};
  }
  if (character <= 0xFFFF) return fmt::format("\\u{:04x}", character);
  const uint32_t rest = character - 0x10000;
  return fmt::format("\\u{:04x}\\u{:04x}", 0xD800 + (rest >> 10), 0xDC00 + (rest & 0x3FF));
}

}  // namespace

CharacterSet::CharacterSet(std::initializer_list<Range> ranges) : CharacterSet(Of(ranges)) {}

CharacterSet CharacterSet::Of(std::vector<Range> ranges) {
  std::sort(ranges.begin(), ranges.end(), [](Range a, Range b) { return a.low < b.low; });
  CharacterSet set;
  for (const Range& range : ranges) set.Append(range.low, range.high);
  return set;
}

CharacterSet CharacterSet::All() { return {{0, 0xD7FF}, {0xE000, kLastCharacter}}; }

void CharacterSet::Append(uint32_t low, uint32_t high) {
  if (ranges_.empty() || ranges_.back().high + 1 < low) ranges_.push_back({low, high});
  ranges_.back().high = std::max(ranges_.back().high, high);
}

CharacterSet CharacterSet::Without(const CharacterSet& other) const {
  CharacterSet rest;
  auto first = other.ranges_.begin();  // The holes before it lie below all remaining ranges.
  for (const Range& range : ranges_) {
    uint32_t low = range.low;
    while (first != other.ranges_.end() && first->high < low) ++first;
    for (auto hole = first; hole != other.ranges_.end() && hole->low <= range.high; ++hole) {
      if (hole->low > low) rest.ranges_.push_back({low, hole->low - 1});
      low = hole->high + 1;
    }
    if (low <= range.high) rest.ranges_.push_back({low, range.high});
  }
  return rest;
}

GrammarBuilder::GrammarBuilder(WorkBudget* budget)
    : budget_(budget), nodes_{{.kind = Kind::kSequence}, {.kind = Kind::kChoice}} {}

GrammarBuilder::Piece GrammarBuilder::Add(Node node) {
  budget_->Spend(kStepsPerPiece + node.text.size() + node.set.ranges().size() + node.parts.size());
  if (status().ok() && nodes_.size() >= kMaxPieces) {
    too_large_ =
        ResourceExhausted("the grammar is too large: it has more than {} parts", kMaxPieces);
  }
  if (!status().ok()) return Never();
  nodes_.push_back(std::move(node));
  return Piece{static_cast<uint32_t>(nodes_.size() - 1)};
}

GrammarBuilder::Piece GrammarBuilder::Text(std::string_view bytes) {
  return Add({.kind = Kind::kText, .text = std::string(bytes)});
}

GrammarBuilder::Piece GrammarBuilder::Character(CharacterSet set, Spelling spelling) {
  return Add({.kind = Kind::kCharacter, .spelling = spelling, .set = std::move(set)});
}

GrammarBuilder::Piece GrammarBuilder::Sequence(std::vector<Piece> pieces) {
  if (pieces.size() == 1) return pieces.front();
  return Add({.kind = Kind::kSequence, .parts = std::move(pieces)});
}

GrammarBuilder::Piece GrammarBuilder::Choice(std::vector<Piece> pieces) {
  if (pieces.size() == 1) return pieces.front();
  return Add({.kind = Kind::kChoice, .parts = std::move(pieces)});
}

GrammarBuilder::Piece GrammarBuilder::Repeat(Piece piece, uint32_t min, uint32_t max,
                                             std::optional<Piece> separator) {
  if (min > max) return Never();
  std::vector<Piece> parts = {piece};
  if (separator.has_value()) parts.push_back(*separator);
  return Add({.kind = Kind::kRepeat, .min = min, .max = max, .parts = std::move(parts)});
}

GrammarBuilder::Piece GrammarBuilder::AnyOrder(const std::vector<Member>& members, uint32_t min,
                                               uint32_t max, Piece separator) {
  if (min > max) return Never();
  // The parts are the separator, all required members as one, and each of the others.
  std::vector<Piece> required, parts = {separator, Empty()};
  for (const Member& member : members) {
    (IsRequired(member.occurrence) ? required : parts).push_back(member.piece);
  }
  parts[1] = Sequence(std::move(required));
  const auto index = static_cast<uint32_t>(lists_.size());
  lists_.push_back(members);
  return Add(
      {.kind = Kind::kList, .min = min, .max = max, .index = index, .parts = std::move(parts)});
}

GrammarBuilder::Piece GrammarBuilder::Counted(Piece body, uint32_t max, uint32_t max_needed) {
  return Add({.kind = Kind::kCount, .min = max_needed, .max = max, .parts = {body}});
}

GrammarBuilder::Piece GrammarBuilder::Tick(uint32_t needed) {
  return Add({.kind = Kind::kTick, .min = needed});
}

GrammarBuilder::Piece GrammarBuilder::AsRule(Piece body) {
  if (body == Never() || at(body).kind == Kind::kRule) return body;
  const Piece rule = NewRule("part");
  Define(rule, body);
  return rule;
}

GrammarBuilder::Piece GrammarBuilder::NewRule(std::string name) {
  if (status().ok() && rules_.size() >= kMaxRules) {
    too_large_ =
        ResourceExhausted("the grammar is too large: it has more than {} rules", kMaxRules);
  }
  if (!status().ok()) return Never();
  rules_.push_back({.name = std::move(name)});
  return Add({.kind = Kind::kRule, .index = static_cast<uint32_t>(rules_.size() - 1)});
}

void GrammarBuilder::Define(Piece rule, Piece body) {
  if (!status().ok()) return;
  KV_CHECK(at(rule).kind == Kind::kRule);
  rules_[at(rule).index].body = body;
}

GrammarBuilder::Lengths GrammarBuilder::LengthsOf(Piece piece) const {
  const Node& node = at(piece);
  Lengths sum{0, 0};
  budget_->Spend(1);
  switch (node.kind) {
    case Kind::kCharacter:
      return {1, 1};
    case Kind::kSequence:
      for (const Piece part : node.parts) {
        const Lengths lengths = LengthsOf(part);
        sum = {Bounded(sum.min + lengths.min), Bounded(sum.max + lengths.max)};
      }
      return sum;
    case Kind::kChoice:
      sum.min = node.parts.empty() ? 0 : kEndless;
      for (const Piece part : node.parts) {
        const Lengths lengths = LengthsOf(part);
        sum = {std::min(sum.min, lengths.min), std::max(sum.max, lengths.max)};
      }
      return sum;
    case Kind::kRepeat: {
      const Lengths once = LengthsOf(node.parts.front());
      const uint64_t max = node.max == kUnlimited ? kEndless : node.max;
      return {BoundedProduct(once.min, node.min), BoundedProduct(once.max, max)};
    }
    default:
      break;
  }
  KV_CHECK(!"a piece whose characters cannot be counted");
  return sum;
}

std::optional<GrammarBuilder::Piece> GrammarBuilder::WithLength(Piece piece, uint32_t min,
                                                                uint32_t max) {
  if (!status().ok()) return Never();
  const Lengths lengths = LengthsOf(piece);
  const uint64_t limit = max == kUnlimited ? kEndless : max;
  if (lengths.min >= min && lengths.max <= limit) return piece;
  if (lengths.max < min || lengths.min > limit) return Never();
  const Node node = at(piece);  // A copy: the vector grows below.
  std::vector<Piece> parts = node.parts;
  if (node.kind == Kind::kChoice) {
    for (Piece& part : parts) {
      const std::optional<Piece> limited = WithLength(part, min, max);
      if (!limited.has_value()) return std::nullopt;
      part = *limited;
    }
    return Choice(std::move(parts));
  }
  if (node.kind == Kind::kRepeat) {
    const Lengths once = LengthsOf(parts.front());
    if (once.min != once.max) {
      if (node.max != 1) return std::nullopt;
      const std::optional<Piece> limited = WithLength(parts.front(), min, max);
      if (!limited.has_value() || node.min == 1 || min > 0) return limited;
      return Optional(*limited);
    }
    const uint32_t unit = static_cast<uint32_t>(once.min);
    const uint32_t most = max == kUnlimited ? kUnlimited : max / unit;
    return Repeat(parts.front(), std::max(node.min, (min + unit - 1) / unit),
                  std::min(node.max, most));
  }
  // A sequence: one part may vary, the others have fixed lengths.
  Piece* varying = nullptr;
  uint64_t fixed = 0;
  for (Piece& part : parts) {
    const Lengths of_part = LengthsOf(part);
    if (of_part.min == of_part.max) {
      fixed += of_part.min;
    } else if (varying == nullptr) {
      varying = &part;
    } else {
      return std::nullopt;
    }
  }
  const uint32_t others = static_cast<uint32_t>(fixed);  // At most `limit`.
  const std::optional<Piece> limited =
      WithLength(*varying, min > others ? min - others : 0, max == kUnlimited ? max : max - others);
  if (!limited.has_value()) return std::nullopt;
  *varying = *limited;
  return Sequence(std::move(parts));
}

// The least solution of: a sequence has the property if all its parts have it, a choice if one has,
// a rule if its body has. `empty`: allows the empty text; otherwise: allows any finite text.
std::vector<bool> GrammarBuilder::Spread(bool empty) const {
  std::vector<bool> has(nodes_.size());
  std::vector<size_t> missing(nodes_.size());  // How many more of its parts must have it.
  std::vector<std::vector<uint32_t>> users(nodes_.size());
  std::vector<uint32_t> found;
  for (uint32_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = nodes_[i];
    const auto uses = [&](Piece part) { users[static_cast<uint32_t>(part)].push_back(i); };
    switch (node.kind) {
      case Kind::kText:
        missing[i] = empty && !node.text.empty() ? 1 : 0;
        break;
      case Kind::kCharacter:
        missing[i] = empty || node.set.ranges().empty() ? 1 : 0;
        break;
      case Kind::kList:
        // The required members weigh more than all others together, which cannot replace them.
        missing[i] = node.parts.size() + node.min;
        for (size_t k = 0; k < node.parts.size(); ++k) uses(node.parts[1]);
        for (size_t k = 2; k < node.parts.size(); ++k) uses(node.parts[k]);
        break;
      case Kind::kCount:
      case Kind::kTick:
      case Kind::kSequence:
      case Kind::kChoice:
        missing[i] = node.kind == Kind::kChoice ? 1 : node.parts.size();
        for (const Piece part : node.parts) uses(part);
        break;
      case Kind::kRepeat:
        missing[i] = node.min == 0 ? 0 : 1;
        uses(node.parts.front());
        break;
      case Kind::kRule:
        missing[i] = 1;
        uses(rules_[node.index].body);
        break;
    }
    if (missing[i] == 0) found.push_back(i);
  }
  budget_->Spend(nodes_.size());
  while (!found.empty()) {
    const uint32_t i = found.back();
    found.pop_back();
    has[i] = true;
    for (const uint32_t user : users[i]) {
      if (missing[user] > 0 && --missing[user] == 0) found.push_back(user);
    }
  }
  return has;
}

// The rules that `piece`, a part of `rule`, can call before its first byte.
void GrammarBuilder::AddStarts(Piece piece, uint32_t rule, std::vector<uint32_t>* seen_by,
                               std::vector<uint32_t>* rules) const {
  if (std::exchange((*seen_by)[static_cast<uint32_t>(piece)], rule) == rule) return;
  if (!budget_->Spend(1)) return;
  const Node& node = at(piece);
  if (node.kind == Kind::kRule) rules->push_back(node.index);
  for (const Piece part : node.parts) {
    AddStarts(part, rule, seen_by, rules);
    const bool in_order = node.kind != Kind::kChoice && node.kind != Kind::kList;
    if (in_order && !empty_[static_cast<uint32_t>(part)]) break;
  }
}

// A rule that begins with itself would call itself forever.
Status GrammarBuilder::CheckStarts() const {
  std::vector<std::vector<uint32_t>> called_by(rules_.size());
  std::vector<size_t> open(rules_.size());  // Rules at its start that are not known to be good.
  std::vector<uint32_t> good;
  std::vector<uint32_t> seen_by(nodes_.size(), UINT32_MAX);
  for (uint32_t i = 0; i < rules_.size(); ++i) {
    std::vector<uint32_t> starts;
    AddStarts(rules_[i].body, i, &seen_by, &starts);
    open[i] = starts.size();
    for (const uint32_t callee : starts) called_by[callee].push_back(i);
    if (starts.empty()) good.push_back(i);
  }
  for (size_t next = 0; next < good.size(); ++next) {
    for (const uint32_t caller : called_by[good[next]]) {
      if (--open[caller] == 0) good.push_back(caller);
    }
  }
  for (uint32_t i = 0; i < rules_.size(); ++i) {
    if (open[i] > 0) return InvalidArgument("'{}' begins with itself", rules_[i].name);
  }
  return OkStatus();
}

StatusOr<GrammarProgram> GrammarBuilder::Build(Piece root) {
  KV_RETURN_IF_ERROR(status());
  finite_ = Spread(/*empty=*/false);
  empty_ = Spread(/*empty=*/true);
  KV_RETURN_IF_ERROR(CheckStarts());
  if (!finite_[static_cast<uint32_t>(root)]) return InvalidArgument("no text is allowed");
  program_.code = {{.op = Op::kFail}, {.op = Op::kReturn}};
  FindSizes();
  StartMerger merger(&program_.code, budget_);
  merger_ = &merger;
  program_.start = Emit(root, kReturnAt);
  for (size_t i = 0; i < called_.size(); ++i) {
    const uint32_t start = Emit(rules_[called_[i]].body, kReturnAt);
    rules_[called_[i]].start = start;
  }
  merger_ = nullptr;
  KV_RETURN_IF_ERROR(status());
  if (endless_copies_) {
    return InvalidArgument("something that may be empty is repeated up to a limit above {}",
                           kMaxCopies);
  }
  for (GrammarInstruction& instruction : program_.code) {
    if (instruction.op == Op::kCall) instruction.other = rules_[instruction.other].start;
  }
  FindClasses();
  return std::move(program_);
}

void GrammarBuilder::AddBorders(std::set<uint32_t>* borders) const {
  for (const Node& node : nodes_) {
    for (const CharacterSet::Range& range : node.set.ranges()) {
      borders->insert({range.low, range.high + 1});
    }
    for (const char c : node.text)
      borders->insert({static_cast<uint8_t>(c), static_cast<uint8_t>(c) + 1u});
  }
}

StatusOr<GrammarProgram> GrammarBuilder::BuildForClasses(Piece root,
                                                         const std::vector<uint32_t>& borders) {
  borders_ = &borders;
  StatusOr<GrammarProgram> program = Build(root);
  borders_ = nullptr;
  return program;
}

// Instructions that a piece needs, if it repeats and calls nothing. Such rules are written where
// they are called, so that masks are remembered for what is around them too.
void GrammarBuilder::FindSizes() {
  sizes_.assign(nodes_.size(), kEndless);
  for (size_t i = 0; i < nodes_.size(); ++i) {
    const Node& node = nodes_[i];
    if (node.kind == Kind::kRule || node.kind == Kind::kList ||
        (node.kind == Kind::kRepeat && node.max > 1))
      continue;
    uint64_t size = node.kind == Kind::kCharacter ? node.set.ranges().size() : node.text.size();
    for (const Piece part : node.parts) size += sizes_[static_cast<uint32_t>(part)] + 1;
    sizes_[i] = Bounded(size);
  }
}

uint32_t GrammarBuilder::New(GrammarInstruction instruction) {
  budget_->Spend(1);
  if (status().ok() && program_.code.size() - merger_->added_count() >= kMaxInstructions) {
    too_large_ = ResourceExhausted(
        "the grammar is too large: it has more than {} instructions, and each byte of a text, a "
        "name or an enum value is at least one",
        kMaxInstructions);
  }
  if (!status().ok()) return kFailAt;
  program_.code.push_back(instruction);
  return static_cast<uint32_t>(program_.code.size() - 1);
}

// The instruction where `piece`, followed by the instruction at `next`, begins.
uint32_t GrammarBuilder::Emit(Piece piece, uint32_t next) {
  budget_->Spend(1);
  if (!status().ok() || next == kFailAt || !finite_[static_cast<uint32_t>(piece)]) return kFailAt;
  // Pieces that several others end with are written once.
  const uint64_t key = (uint64_t{static_cast<uint32_t>(piece)} << 32) | next;
  const auto found = emitted_.find(key);
  if (found != emitted_.end()) return found->second;
  budget_->Spend(kStepsPerEmit);
  const uint32_t start = EmitNew(at(piece), next);
  emitted_.emplace(key, start);
  return start;
}

uint32_t GrammarBuilder::EmitNew(const Node& node, uint32_t next) {
  std::vector<uint32_t> starts;
  switch (node.kind) {
    case Kind::kText:
      return EmitText(node.text, next);
    case Kind::kCharacter:
      return EmitCharacter(node, next);
    case Kind::kSequence:
      for (size_t i = node.parts.size(); i-- > 0;) next = Emit(node.parts[i], next);
      return next;
    case Kind::kChoice:
      for (const Piece part : node.parts) starts.push_back(Emit(part, next));
      if (starts.size() <= StartMerger::kFewStarts || !status().ok()) return EmitAny(starts);
      return merger_->Merge(std::move(starts));
    case Kind::kRepeat:
      return EmitRepeat(node, next);
    case Kind::kList:
      return EmitList(node, next);
    case Kind::kCount: {
      const uint32_t body = Emit(node.parts.front(), kReturnAt);
      return New({.op = Op::kCount, .next = next, .other = body, .min = node.min, .max = node.max});
    }
    case Kind::kTick:
      return New({.op = Op::kTick, .next = next, .min = node.min});
    case Kind::kRule:
      break;
  }
  Rule& rule = rules_[node.index];
  if (sizes_[static_cast<uint32_t>(rule.body)] <= kMaxInlineSize) return Emit(rule.body, next);
  if (!rule.called) called_.push_back(node.index);
  rule.called = true;
  return New({.op = Op::kCall, .next = next, .other = node.index});
}

uint32_t GrammarBuilder::EmitAny(const std::vector<uint32_t>& starts) {
  uint32_t any = kFailAt;
  for (size_t i = starts.size(); i-- > 0;) {
    if (starts[i] == kFailAt || starts[i] == any) continue;
    any = any == kFailAt ? starts[i] : New({.op = Op::kSplit, .next = starts[i], .other = any});
  }
  return any;
}

uint32_t GrammarBuilder::EmitText(std::string_view text, uint32_t next) {
  for (size_t i = text.size(); i-- > 0;) {
    const uint8_t byte = static_cast<uint8_t>(text[i]);
    if (borders_ != nullptr) {
      next = EmitClasses({{byte, byte}}, next);
      continue;
    }
    next = New({.op = Op::kBytes, .low = byte, .high = byte, .next = next});
  }
  return next;
}

uint32_t GrammarBuilder::EmitRepeat(const Node& node, uint32_t next) {
  const Piece body = node.parts.front();
  const bool may_be_empty = empty_[static_cast<uint32_t>(body)];
  const uint32_t min = may_be_empty ? 0 : node.min;
  if (node.max == 0 || !finite_[static_cast<uint32_t>(body)]) return next;
  if (node.max == 1) return EmitAny({Emit(body, next), min == 0 ? next : kFailAt});
  const auto emit_again = [&](uint32_t start) {
    return node.parts.size() > 1 ? Emit(node.parts[1], start) : start;
  };
  if (node.max == kUnlimited && min <= 1) {
    const uint32_t end = New({.op = Op::kSplit, .next = kFailAt, .other = next});
    const uint32_t start = Emit(body, end);
    const uint32_t again = emit_again(start);
    if (!status().ok()) return kFailAt;
    program_.code[end].next = again;
    return min == 1 ? start : EmitAny({start, next});
  }
  if (may_be_empty) {
    // Counting while it runs would have to tell empty repetitions apart.
    endless_copies_ = endless_copies_ || node.max > kMaxCopies;
    uint32_t start = next;
    for (uint32_t i = 0; i < std::min(node.max, kMaxCopies); ++i) start = Emit(body, start);
    return start;
  }
  const uint32_t start = Emit(body, kReturnAt);
  const uint32_t again = emit_again(start);
  if (start == kFailAt) return kFailAt;
  return New({.op = Op::kRepeat,
              .next = next,
              .other = start,
              .again = again,
              .min = min,
              .max = node.max});
}

uint32_t GrammarBuilder::EmitList(const Node& node, uint32_t next) {
  std::vector<GrammarProgram::Member> members;
  for (const auto& [piece, occurrence] : lists_[node.index]) {
    // A member ends at the same mark in every list, so that it is written only once.
    if (!marks_.contains(piece)) marks_[piece] = New({.op = Op::kMark});
    const uint32_t mark = marks_[piece];
    const uint32_t start = Emit(piece, mark);
    if (start != kFailAt) members.push_back({start, mark, occurrence});
  }
  const uint32_t again = Emit(node.parts.front(), New({.op = Op::kPick}));
  const auto list = static_cast<uint32_t>(program_.lists.size());
  program_.lists.push_back(std::move(members));
  return New({.op = Op::kList,
              .next = next,
              .other = list,
              .again = again,
              .min = node.min,
              .max = node.max});
}

// The bytes of one character between `low` and `high`, from byte i on. Both have the same length.
uint32_t GrammarBuilder::EmitUtf8(const std::string& low, const std::string& high, size_t i,
                                  uint32_t next) {
  uint8_t first = static_cast<uint8_t>(low[i]), last = static_cast<uint8_t>(high[i]);
  if (i + 1 == low.size()) return New({.op = Op::kBytes, .low = first, .high = last, .next = next});
  const std::string lowest(low.size(), '\x80'), highest(low.size(), '\xBF');
  std::vector<uint32_t> starts;
  const auto add = [&](uint8_t a, uint8_t b, const std::string& from, const std::string& to) {
    const uint32_t rest = EmitUtf8(from, to, i + 1, next);
    starts.push_back(New({.op = Op::kBytes, .low = a, .high = b, .next = rest}));
  };
  if (first == last) {
    add(first, last, low, high);
    return starts.front();
  }
  if (low.substr(i + 1) != lowest.substr(i + 1)) {
    add(first, first, low, highest);
    ++first;
  }
  const bool cut = high.substr(i + 1) != highest.substr(i + 1);
  if (cut) {
    add(last, last, lowest, high);
    --last;
  }
  if (first <= last) add(first, last, lowest, highest);
  return EmitAny(starts);
}

uint32_t GrammarBuilder::EmitRanges(const CharacterSet& set, uint32_t next) {
  std::vector<uint32_t> starts;
  constexpr std::array<uint32_t, 4> kLastOfLength = {0x7F, 0x7FF, 0xFFFF, kLastCharacter};
  for (const CharacterSet::Range& range : set.ranges()) {
    uint32_t low = range.low;
    for (const uint32_t last : kLastOfLength) {
      if (low > std::min(range.high, last)) continue;
      std::string from, to;
      AppendUtf8(low, &from);
      AppendUtf8(std::min(range.high, last), &to);
      starts.push_back(EmitUtf8(from, to, 0, next));
      low = last + 1;
    }
  }
  return EmitAny(starts);
}

uint32_t GrammarBuilder::EmitBytes(const std::vector<CharacterSet::Range>& ranges, uint32_t next) {
  std::vector<uint32_t> starts;
  for (const auto& [low, high] : ranges) {
    starts.push_back(New({.op = Op::kBytes,
                          .low = static_cast<uint8_t>(low),
                          .high = static_cast<uint8_t>(high),
                          .next = next}));
  }
  return EmitAny(starts);
}

// Any escape of JSON, except for halves of surrogate pairs, which are no characters.
uint32_t GrammarBuilder::EmitAnyEscape(uint32_t next) {
  const auto hex = [&](int digits, uint32_t then) {
    for (; digits > 0; --digits) then = EmitBytes({{'0', '9'}, {'A', 'F'}, {'a', 'f'}}, then);
    return then;
  };
  const auto emit_d = [&](uint32_t then) { return EmitBytes({{'D', 'D'}, {'d', 'd'}}, then); };
  const uint32_t two = hex(2, next);
  const uint32_t low_half = EmitText("\\u", emit_d(EmitBytes({{'C', 'F'}, {'c', 'f'}}, two)));
  const uint32_t high_half = EmitBytes({{'8', '9'}, {'A', 'B'}, {'a', 'b'}}, hex(2, low_half));
  const uint32_t unit =
      EmitAny({EmitBytes({{'0', '9'}, {'A', 'C'}, {'E', 'F'}, {'a', 'c'}, {'e', 'f'}}, hex(1, two)),
               emit_d(EmitBytes({{'0', '7'}}, two)), emit_d(high_half)});
  const uint32_t letter = EmitBytes({{'"', '"'},
                                     {'\\', '\\'},
                                     {'/', '/'},
                                     {'b', 'b'},
                                     {'f', 'f'},
                                     {'n', 'n'},
                                     {'r', 'r'},
                                     {'t', 't'}},
                                    next);
  return EmitText("\\", EmitAny({letter, EmitText("u", unit)}));
}

uint32_t GrammarBuilder::EmitClasses(const CharacterSet& set, uint32_t next) {
  const auto class_of = [&](uint32_t border) {
    const auto found = std::lower_bound(borders_->begin(), borders_->end(), border);
    return static_cast<uint32_t>(found - borders_->begin());
  };
  std::vector<CharacterSet::Range> classes;
  for (const auto& [low, high] : set.ranges()) {
    classes.push_back({class_of(low), class_of(high + 1) - 1});
  }
  return EmitBytes(classes, next);
}

uint32_t GrammarBuilder::EmitCharacter(const Node& node, uint32_t next) {
  if (borders_ != nullptr) return EmitClasses(node.set, next);
  if (node.spelling == Spelling::kPlain) return EmitRanges(node.set, next);
  if (node.spelling == Spelling::kPython) {
    std::vector<uint32_t> starts = {
        EmitRanges(node.set.Without({{'\'', '\''}, {'\\', '\\'}}), next)};
    for (const uint32_t c : {U'\'', U'"', U'\\', U'\n', U'\r', U'\t'}) {
      if (!CharacterSet{{c, c}}.Without(node.set).ranges().empty()) continue;
      starts.push_back(EmitText(c == '\'' ? "\\'" : JsonEscape(c), next));
    }
    return EmitAny(starts);
  }
  // JSON has these only as escapes.
  const CharacterSet special = {{0, 0x1F}, {'"', '"'}, {'\\', '\\'}};
  const CharacterSet plain = node.set.Without(special);
  std::vector<uint32_t> starts = {EmitRanges(plain, next)};
  if (CharacterSet::All().Without(node.set).ranges().empty()) {
    starts.push_back(EmitAnyEscape(next));
    return EmitAny(starts);
  }
  const CharacterSet escaped = node.set.Without(plain);
  for (const CharacterSet::Range& range : escaped.ranges()) {
    for (uint32_t character = range.low; character <= range.high; ++character) {
      const std::string escape = JsonEscape(character);
      // Rare control characters are left out where others may come.
      if (escape.size() > 2 && !plain.ranges().empty()) continue;
      starts.push_back(EmitText(escape, next));
    }
  }
  // Python writes characters beyond ASCII as escapes too.
  const bool single = plain.ranges().size() == 1 && plain.ranges()[0].low == plain.ranges()[0].high;
  if (single && plain.ranges()[0].low > 0x7F) {
    starts.push_back(EmitText(JsonEscape(plain.ranges()[0].low), next));
  }
  return EmitAny(starts);
}

void GrammarBuilder::FindClasses() {
  std::array<bool, 257> border{};
  for (const GrammarInstruction& instruction : program_.code) {
    if (instruction.op != Op::kBytes) continue;
    border[instruction.low] = border[instruction.high + 1] = true;
  }
  uint8_t current = 0;
  for (size_t byte = 0; byte < 256; ++byte) {
    if (byte > 0 && border[byte]) ++current;
    program_.class_of[byte] = current;
  }
  program_.class_count = current + 1u;
}

}  // namespace kvasir
