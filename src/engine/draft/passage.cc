#include "engine/draft/passage.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <unordered_map>
#include <vector>

#include "base/check.h"

namespace kvasir {
namespace {

// A distinct token of the question.
struct Term {
  size_t last_place = 0;  // In the question, counted from 1.
  size_t count_in_text = 0;
  size_t count_in_run = 0;  // In the tokens that are being scored.
  int64_t weight = 0;       // An integer, so that leaving a run undoes entering it exactly.
};

struct Match {
  size_t position;  // In the text.
  Term* term;
};

// Returns the position of the last match in the best run of `length` tokens. Each term counts once in a
// run. REQUIRES: `matches` is ordered, and not empty.
size_t EndOfBestRun(std::span<const Match> matches, size_t length) {
  int64_t score = 0, best_score = 0;
  size_t best_end = matches.back().position;
  auto oldest = matches.begin();
  for (const Match& match : matches) {
    if (match.term->count_in_run == 0) score += match.term->weight;
    ++match.term->count_in_run;
    for (; oldest->position + length <= match.position; ++oldest) {
      --oldest->term->count_in_run;
      if (oldest->term->count_in_run == 0) score -= oldest->term->weight;
    }
    if (score <= best_score) continue;
    best_score = score;
    best_end = match.position;
  }
  return best_end;
}

}  // namespace

std::span<const TokenId> FindPassage(std::span<const TokenId> text,
                                     std::span<const TokenId> question, size_t length) {
  KV_CHECK(0 < length && length <= text.size());
  std::unordered_map<TokenId, Term> terms;
  for (size_t i = 0; i < question.size(); ++i) terms[question[i]].last_place = i + 1;
  std::vector<Match> matches;
  for (size_t position = 0; position < text.size(); ++position) {
    const auto found = terms.find(text[position]);
    if (found == terms.end()) continue;
    ++found->second.count_in_text;
    matches.push_back({position, &found->second});
  }
  if (matches.empty()) return text.last(length);
  for (auto& [token, term] : terms) {
    if (term.count_in_text == 0) continue;
    const double rarity =
        std::log(static_cast<double>(text.size()) / static_cast<double>(term.count_in_text));
    term.weight = std::lround(rarity * static_cast<double>(term.last_place));
  }
  // The answer tends to follow the words of the question, so the passage goes on behind them.
  const size_t before = length / 8, after = length / 3;
  const size_t end = EndOfBestRun(matches, length - before - after) + 1 + after;
  return text.first(std::clamp(end, length, text.size())).last(length);
}

}  // namespace kvasir
