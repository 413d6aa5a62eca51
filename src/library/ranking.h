// Ranking: how well the passages of a library fit one question. Values.
#ifndef KVASIR_LIBRARY_RANKING_H_
#define KVASIR_LIBRARY_RANKING_H_

#include <cstdint>
#include <string>
#include <vector>

#include "library/document.h"

namespace kvasir {

struct RankedPassage {
  ChosenPart part;
  uint32_t number = 0;  // In PassagesOf(part).
  double score = 0;
};

struct WeighedWord {
  std::string word;
  double weight = 1;  // What it adds to a score, as in BM25.
  // From 0 for a word that all parts have, to 1 if at most one part, or one in a hundred, has it.
  // Unlike the weight, it does not grow with the library.
  double rarity = 1;
  bool is_specific = true;
};

struct Ranking {
  std::vector<RankedPassage> passages;  // The best 2,000, best first. Ties go by name and place.
  std::vector<WeighedWord> words;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_RANKING_H_
