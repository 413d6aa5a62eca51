#include "text/grammar/pattern_search.h"

#include <algorithm>

#include "text/grammar/states.h"

namespace kvasir {

StatusOr<bool> PatternSearch::Matches(std::string_view pattern, std::string_view text,
                                      std::string_view path) {
  KV_RETURN_IF_ERROR(budget_.Pay(pattern.size() + text.size() + path.size()));
  const bool is_plain = std::ranges::all_of(text, [](char c) { return c >= ' ' && c <= '~'; });
  for (const PatternPart& part : SplitLookAhead(pattern)) {
    const StatusOr<bool> surely = Search(part.text, RegexUse::kFound, text);
    const StatusOr<bool> perhaps =
        is_plain || !surely.ok() ? surely : Search(part.text, RegexUse::kPerhapsFound, text);
    if (!perhaps.ok()) return WithPrefix(perhaps.status(), path);
    if (*surely != *perhaps) {
      return InvalidArgument(
          "{} is not supported: validators differ on which names or values it matches", path);
    }
    if (*surely == part.forbidden) return false;
  }
  return true;
}

StatusOr<bool> PatternSearch::Search(const std::string& pattern, RegexUse use,
                                     std::string_view text) {
  const std::pair key(pattern, use);
  if (!programs_.contains(key)) {
    GrammarBuilder builder(&budget_);
    KV_ASSIGN_OR_RETURN(const GrammarBuilder::Piece root, AddRegex(pattern, use, builder));
    KV_ASSIGN_OR_RETURN(programs_[key], builder.Build(root));
  }
  const GrammarProgram& program = programs_.at(key);
  GrammarStates states(program, nullptr);
  KV_RETURN_IF_ERROR(budget_.Pay(states.effort() + program.class_count));
  uint32_t state = states.start();
  for (const char byte : text) {
    const size_t effort = states.effort();
    state = states.Next(state, static_cast<uint8_t>(byte));
    KV_RETURN_IF_ERROR(budget_.Pay(1 + states.effort() - effort));
    if (states.limited() || states.bytes() > GrammarStates::kMaxBytes) {
      return InvalidArgument("the expression is too complex");
    }
  }
  return states.can_end(state);
}

}  // namespace kvasir
