#include "text/grammar/intersection.h"

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <utility>

#include "text/grammar/states.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;
using Combination = std::vector<uint32_t>;  // A state of each grammar.

constexpr size_t kMaxEffort = 5'000'000;  // Some 100 ms.
constexpr size_t kMaxClasses = 256;       // They stand in the place of bytes.

class Intersection {
 public:
  // Characters from borders[n] up to the next border are not told apart.
  explicit Intersection(std::vector<uint32_t> borders) : borders_(std::move(borders)) {}

  Status Add(CharacterGrammar& grammar) {
    KV_ASSIGN_OR_RETURN(GrammarProgram program,
                        grammar.builder.BuildForClasses(grammar.root, borders_));
    Automaton& automaton = automata_.emplace_back();
    automaton.program = std::make_unique<const GrammarProgram>(std::move(program));
    automaton.states = std::make_unique<GrammarStates>(*automaton.program, nullptr);
    automaton.forbidden = grammar.forbidden;
    return grammar.builder.budget().Pay(automaton.states->effort());
  }

  StatusOr<Piece> AddTo(GrammarBuilder& builder, GrammarBuilder::Spelling spelling) {
    Combination start;
    for (const Automaton& automaton : automata_) start.push_back(automaton.states->start());
    std::vector<Piece> rules = {builder.NewRule("pattern")};
    IdOf(start);
    for (size_t i = 0; i < found_.size(); ++i) {
      if (found_.size() > kMaxIntersectionStates || Effort() > kMaxEffort) {
        return ResourceExhausted("too complex together with the other keywords");
      }
      std::vector<Piece> choices;
      if (Ends(found_[i])) choices.push_back(builder.Empty());
      // Each automaton may get a new state, with a step for every class of characters.
      builder.budget().Spend(2 * borders_.size() * automata_.size());
      KV_RETURN_IF_ERROR(builder.status());
      const std::map<size_t, CharacterSet> steps = StepsOf(found_[i], builder.budget());
      while (rules.size() < found_.size()) rules.push_back(builder.NewRule("pattern"));
      for (const auto& [to, characters] : steps) {
        const Piece character = builder.Character(characters, spelling);
        choices.push_back(builder.Sequence({character, rules[to]}));
      }
      builder.Define(rules[i], builder.Choice(std::move(choices)));
    }
    return rules.front();
  }

 private:
  struct Automaton {
    std::unique_ptr<const GrammarProgram> program;
    std::unique_ptr<GrammarStates> states;
    bool forbidden = false;
  };

  size_t IdOf(const Combination& states) {
    const auto [found, is_new] = ids_.emplace(states, found_.size());
    if (is_new) found_.push_back(states);
    return found->second;
  }

  size_t Effort() const {
    size_t effort = 0;
    for (const Automaton& automaton : automata_) effort += automaton.states->effort();
    return effort;
  }

  bool Ends(const Combination& states) const {
    for (size_t i = 0; i < automata_.size(); ++i) {
      if (automata_[i].states->can_end(states[i]) == automata_[i].forbidden) return false;
    }
    return true;
  }

  // Which characters lead to which combination.
  std::map<size_t, CharacterSet> StepsOf(Combination from,
                                         WorkBudget& budget) {  // A copy: found_ grows.
    std::map<size_t, CharacterSet> steps;
    for (size_t n = 0; n + 1 < borders_.size(); ++n) {
      Combination to;
      bool allowed = true;
      for (size_t i = 0; i < automata_.size() && allowed; ++i) {
        GrammarStates& states = *automata_[i].states;
        const size_t effort = states.effort();
        to.push_back(states.Next(from[i], static_cast<uint8_t>(n)));
        if (!budget.Spend(states.effort() - effort)) return steps;
        allowed = automata_[i].forbidden || to.back() != GrammarStates::kDead;
      }
      if (allowed) steps[IdOf(to)].Append(borders_[n], borders_[n + 1] - 1);
    }
    return steps;
  }

  const std::vector<uint32_t> borders_;
  std::vector<Automaton> automata_;
  std::map<Combination, size_t> ids_;
  std::vector<Combination> found_;  // By id.
};

}  // namespace

StatusOr<Piece> AddIntersection(std::vector<CharacterGrammar>& grammars,
                                GrammarBuilder::Spelling spelling, GrammarBuilder& builder) {
  std::set<uint32_t> borders;
  for (const CharacterGrammar& grammar : grammars) grammar.builder.AddBorders(&borders);
  if (borders.size() > kMaxClasses) return ResourceExhausted("has too many kinds of characters");
  Intersection intersection({borders.begin(), borders.end()});
  for (CharacterGrammar& grammar : grammars) KV_RETURN_IF_ERROR(intersection.Add(grammar));
  return intersection.AddTo(builder, spelling);
}

}  // namespace kvasir
