// GrammarProgram: a grammar as instructions for a pushdown automaton over bytes, and the builder
// that all notations use.
//
// A grammar is put together from pieces. A piece stands for a set of texts: characters, sequences,
// choices, repetitions, and calls of rules, which may be recursive. Counted repetitions cost
// nothing, however high the count: the automaton counts while it runs. Likewise, it remembers which
// members of an unordered list it has seen, so the program does not grow with their permutations.
// Thread: one per builder; a program is immutable.
#ifndef KVASIR_TEXT_GRAMMAR_PROGRAM_H_
#define KVASIR_TEXT_GRAMMAR_PROGRAM_H_

#include <array>
#include <cstdint>
#include <initializer_list>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/status.h"
#include "text/work_budget.h"

namespace kvasir {

// A set of Unicode characters.
class CharacterSet {
 public:
  struct Range {
    uint32_t low, high;  // Inclusive.
  };
  CharacterSet() = default;
  CharacterSet(std::initializer_list<Range> ranges);
  // The ranges may overlap and come in any order.
  static CharacterSet Of(std::vector<Range> ranges);
  static CharacterSet All();

  // REQUIRES: no range begins after `low`.
  void Append(uint32_t low, uint32_t high);
  CharacterSet Without(const CharacterSet& other) const;
  const std::vector<Range>& ranges() const { return ranges_; }  // Sorted, apart.

 private:
  std::vector<Range> ranges_;
};

struct GrammarInstruction {
  enum class Op : uint8_t {
    kBytes,   // A byte from `low` to `high`, then `next`.
    kSplit,   // `next` or `other`.
    kCall,    // The rule that begins at `other`, then `next`.
    kRepeat,  // The body at `other`, `min` to `max` times, then `next`; `again` before a repetition.
    kReturn,  // The end of a rule or a body.
    kFail,    // No text.
    kList,    // The members in lists[other], then `next`; `again` between two. See AnyOrder.
    kPick,    // Any member that the innermost list still allows.
    kMark,    // The end of a member of the innermost list.
    kCount,   // The body at `other` with `max` ticks, then `next`. No tick needs more than `min`.
    kTick,    // If at least `min` ticks are left, takes one and goes on at `next`.
  };
  Op op = Op::kFail;
  uint8_t low = 0, high = 0;
  uint32_t next = 0;
  uint32_t other = 0;
  uint32_t again = 0;
  uint32_t min = 0, max = 0;
};

// The first two instructions of every program.
inline constexpr uint32_t kGrammarFailAt = 0;
inline constexpr uint32_t kGrammarReturnAt = 1;

// How often a member occurs in an unordered list.
enum class Occurrence : uint8_t {
  kInOrder,  // Once, and behind the earlier members of this kind.
  kOnce,
  kOptional,
  kRepeated,  // Any number of times.
};
inline bool IsRequired(Occurrence occurrence) { return occurrence <= Occurrence::kOnce; }

struct GrammarProgram {
  static constexpr uint32_t kUnlimited = UINT32_MAX;  // As `max`.

  struct Member {
    uint32_t start, mark;  // Its first and its last instruction.
    Occurrence occurrence;
  };

  std::vector<GrammarInstruction> code;
  std::vector<std::vector<Member>> lists;
  uint32_t start = 0;
  // Bytes of one class are never told apart.
  std::array<uint8_t, 256> class_of{};
  uint32_t class_count = 0;
};

class StartMerger;

class GrammarBuilder {
 public:
  enum class Piece : uint32_t {};
  // How a character is written: as itself in UTF-8, inside a JSON string, or between Python's
  // single quotes.
  enum class Spelling : uint8_t { kPlain, kJson, kPython };
  struct Member {
    Piece piece;
    Occurrence occurrence;
  };
  static constexpr uint32_t kUnlimited = GrammarProgram::kUnlimited;
  static constexpr size_t kMaxPieces = 200'000;
  static constexpr size_t kMaxInstructions = 400'000;
  static constexpr size_t kMaxRules = 20'000;

  // `budget` pays for every piece and for Build, and must outlive the builder.
  explicit GrammarBuilder(WorkBudget* budget);

  WorkBudget& budget() const { return *budget_; }
  // The first limit that was reached, or the end of the budget. From then on every new piece is
  // Never, so a caller that loops over its input must look at this.
  const Status& status() const { return too_large_.ok() ? budget_->status() : too_large_; }

  Piece Empty() const { return Piece{0}; }  // Only the empty text.
  Piece Never() const { return Piece{1}; }  // No text at all.
  Piece Text(std::string_view bytes);
  Piece Character(CharacterSet set, Spelling spelling = Spelling::kPlain);
  Piece Sequence(std::vector<Piece> pieces);
  Piece Choice(std::vector<Piece> pieces);
  // `separator` stands between two repetitions.
  Piece Repeat(Piece piece, uint32_t min, uint32_t max, std::optional<Piece> separator = {});
  Piece Optional(Piece piece) { return Repeat(piece, 0, 1); }
  // An unordered list with `min` to `max` members beside the required ones. A repeated member counts
  // only once towards `min`. REQUIRES: the pieces differ, and none allows the empty text.
  Piece AnyOrder(const std::vector<Member>& members, uint32_t min, uint32_t max, Piece separator);
  // The texts of `body` that pass at most `max` ticks. A tick reads nothing, and can be passed only
  // while `needed` ticks are left, itself included. REQUIRES: some text fits; `body` has no counted
  // repetitions, and its rules call others only at their ends.
  Piece Counted(Piece body, uint32_t max, uint32_t max_needed);
  Piece Tick(uint32_t needed);

  // A rule is a piece that can be used before Define says what it is. `name` is for messages.
  Piece NewRule(std::string name);
  void Define(Piece rule, Piece body);
  // All places that use a rule share its instructions and its token masks.
  Piece AsRule(Piece body);

  // The texts of `piece` with `min` to `max` characters, or nullopt if that is too hard to say.
  // REQUIRES: it is made of characters, not of Text and rules.
  std::optional<Piece> WithLength(Piece piece, uint32_t min, uint32_t max);

  // By piece: whether it allows any finite text. REQUIRES: all rules are defined.
  std::vector<bool> FindFinite() const { return Spread(/*empty=*/false); }

  // InvalidArgument: a rule begins with itself, or no finite text is allowed; ResourceExhausted:
  // the grammar is too large. Other errors as status().
  StatusOr<GrammarProgram> Build(Piece root);

  // For grammars that are compared character by character: BuildForClasses makes a program that
  // reads numbers instead of bytes, one for each character. Number n stands for the characters from
  // borders[n] up to the next border. AddBorders adds the places where pieces tell characters apart.
  // REQUIRES: Text is ASCII.
  void AddBorders(std::set<uint32_t>* borders) const;
  StatusOr<GrammarProgram> BuildForClasses(Piece root, const std::vector<uint32_t>& borders);

 private:
  enum class Kind : uint8_t {
    kText,
    kCharacter,
    kSequence,
    kChoice,
    kRepeat,
    kRule,
    kList,
    kCount,
    kTick
  };
  struct Node {
    Kind kind;
    Spelling spelling = Spelling::kPlain;
    uint32_t min = 0, max = 0;
    uint32_t index = 0;  // The number of a rule or a list.
    std::string text = {};
    CharacterSet set = {};
    std::vector<Piece> parts = {};
  };
  struct Rule {
    std::string name;
    Piece body{1};
    uint32_t start = 0;  // Set by Build, if the rule is called.
    bool called = false;
  };
  struct Lengths {
    uint64_t min, max;
  };

  const Node& at(Piece piece) const { return nodes_[static_cast<uint32_t>(piece)]; }
  Piece Add(Node node);
  Lengths LengthsOf(Piece piece) const;
  std::vector<bool> Spread(bool empty) const;
  Status CheckStarts() const;
  void AddStarts(Piece piece, uint32_t rule, std::vector<uint32_t>* seen_by,
                 std::vector<uint32_t>* rules) const;
  void FindSizes();

  uint32_t Emit(Piece piece, uint32_t next);
  uint32_t EmitNew(const Node& node, uint32_t next);
  uint32_t EmitCharacter(const Node& node, uint32_t next);
  uint32_t EmitClasses(const CharacterSet& set, uint32_t next);
  uint32_t EmitAnyEscape(uint32_t next);
  uint32_t EmitBytes(const std::vector<CharacterSet::Range>& ranges, uint32_t next);
  uint32_t EmitRanges(const CharacterSet& set, uint32_t next);
  uint32_t EmitUtf8(const std::string& low, const std::string& high, size_t i, uint32_t next);
  uint32_t EmitText(std::string_view text, uint32_t next);
  uint32_t EmitRepeat(const Node& node, uint32_t next);
  uint32_t EmitList(const Node& node, uint32_t next);
  uint32_t EmitAny(const std::vector<uint32_t>& starts);
  uint32_t New(GrammarInstruction instruction);
  void FindClasses();

  WorkBudget* budget_;
  std::vector<Node> nodes_;
  std::vector<Rule> rules_;
  std::vector<std::vector<Member>> lists_;
  Status too_large_;
  // While Build runs:
  StartMerger* merger_ = nullptr;
  const std::vector<uint32_t>* borders_ = nullptr;  // Set by BuildForClasses.
  std::vector<bool> finite_;                        // By piece: allows some finite text.
  std::vector<bool> empty_;                         // By piece: allows the empty text.
  std::vector<uint64_t> sizes_;                     // By piece, see FindSizes.
  std::unordered_map<uint64_t, uint32_t> emitted_;  // Piece and next -> where it begins.
  std::vector<uint32_t> called_;                    // Rules, in the order of their first calls.
  std::unordered_map<Piece, uint32_t> marks_;       // The kMark instruction of each member.
  bool endless_copies_ = false;
  GrammarProgram program_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_PROGRAM_H_
