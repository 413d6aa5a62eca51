#include "text/grammar/intersection.h"

#include <algorithm>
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
constexpr uint32_t kNoEnd = UINT32_MAX;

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

  Status Explore(WorkBudget& budget) {
    Combination start;
    for (const Automaton& automaton : automata_) start.push_back(automaton.states->start());
    IdOf(start);
    const auto limited = [](const Automaton& automaton) { return automaton.states->limited(); };
    for (size_t i = 0; i < found_.size(); ++i) {
      steps_.push_back(StepsOf(found_[i], budget));
      // Each automaton may get a new state, with a step for every class of characters.
      KV_RETURN_IF_ERROR(budget.Pay(2 * borders_.size() * automata_.size()));
      if (found_.size() > kMaxIntersectionStates || Effort() > kMaxEffort ||
          std::ranges::any_of(automata_, limited)) {
        return ResourceExhausted("too complex together with the other keywords");
      }
    }
    return OkStatus();
  }

  Piece AddTo(GrammarBuilder& builder, uint32_t max_length,
              GrammarBuilder::Spelling spelling) const {
    const std::vector<uint32_t> distances = DistancesToEnd();
    if (distances[0] == kNoEnd || distances[0] > max_length) return builder.Never();
    const bool counts = max_length != GrammarBuilder::kUnlimited;
    std::vector<Piece> rules(found_.size()), ticks(found_.size(), builder.Empty());
    uint32_t max_needed = 0;
    for (size_t i = 0; i < found_.size(); ++i) {
      if (distances[i] == kNoEnd) continue;
      rules[i] = builder.NewRule("pattern");
      // A character may come only if the text can still end within its length.
      if (counts) ticks[i] = builder.Tick(1 + distances[i]);
      max_needed = std::max(max_needed, 1 + distances[i]);
    }
    // Most steps to a combination have the same characters, at least beyond ASCII.
    std::map<std::vector<uint32_t>, Piece> shared;
    for (size_t i = 0; i < found_.size(); ++i) {
      if (distances[i] == kNoEnd) continue;
      std::vector<Piece> choices;
      if (distances[i] == 0) choices.push_back(builder.Empty());
      for (const auto& [to, characters] : steps_[i]) {
        if (distances[to] == kNoEnd) continue;
        const bool is_all = CharacterSet::All().Without(characters).ranges().empty();
        const CharacterSet rare =
            is_all ? characters : characters.Without({{' ', '!'}, {'#', '['}, {']', '~'}});
        for (const CharacterSet& set : {characters.Without(rare), rare}) {
          if (set.ranges().empty()) continue;
          std::vector<uint32_t> key = {static_cast<uint32_t>(to)};
          for (const auto& [low, high] : set.ranges()) key.insert(key.end(), {low, high});
          const auto [step, is_new] = shared.try_emplace(std::move(key));
          if (is_new)
            step->second =
                builder.Sequence({ticks[to], builder.Character(set, spelling), rules[to]});
          choices.push_back(step->second);
        }
      }
      builder.Define(rules[i], builder.Choice(std::move(choices)));
    }
    return counts ? builder.Counted(rules[0], max_length, max_needed) : rules[0];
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

  // By combination: the fewest characters after which the text may end, or kNoEnd.
  std::vector<uint32_t> DistancesToEnd() const {
    std::vector<uint32_t> distances(found_.size(), kNoEnd);
    std::vector<std::vector<size_t>> sources(found_.size());
    std::vector<size_t> queue;
    for (size_t i = 0; i < found_.size(); ++i) {
      for (const auto& step : steps_[i]) sources[step.first].push_back(i);
      if (!Ends(found_[i])) continue;
      distances[i] = 0;
      queue.push_back(i);
    }
    for (size_t next = 0; next < queue.size(); ++next) {
      for (const size_t source : sources[queue[next]]) {
        if (distances[source] != kNoEnd) continue;
        distances[source] = distances[queue[next]] + 1;
        queue.push_back(source);
      }
    }
    return distances;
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
  std::vector<Combination> found_;                     // By id.
  std::vector<std::map<size_t, CharacterSet>> steps_;  // By id.
};

}  // namespace

StatusOr<Piece> AddIntersection(std::vector<CharacterGrammar>& grammars, uint32_t max_length,
                                GrammarBuilder::Spelling spelling, GrammarBuilder& builder) {
  std::set<uint32_t> borders;
  for (const CharacterGrammar& grammar : grammars) grammar.builder.AddBorders(&borders);
  if (borders.size() > kMaxClasses) return ResourceExhausted("has too many kinds of characters");
  Intersection intersection({borders.begin(), borders.end()});
  for (CharacterGrammar& grammar : grammars) {
    KV_RETURN_IF_ERROR(grammar.builder.status());
    if (grammar.builder.FindFinite()[static_cast<uint32_t>(grammar.root)]) {
      KV_RETURN_IF_ERROR(intersection.Add(grammar));
    } else if (!grammar.forbidden) {
      return builder.Never();
    }
  }
  KV_RETURN_IF_ERROR(intersection.Explore(builder.budget()));
  return intersection.AddTo(builder, max_length, spelling);
}

}  // namespace kvasir
