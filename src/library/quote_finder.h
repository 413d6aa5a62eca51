// QuoteFinder: finds the words of one question in the texts of ranked passages.
// Thread: that of its Stemmer.
#ifndef KVASIR_LIBRARY_QUOTE_FINDER_H_
#define KVASIR_LIBRARY_QUOTE_FINDER_H_

#include <optional>
#include <span>
#include <string>
#include <vector>

#include "library/quote.h"
#include "library/ranking.h"
#include "library/stemmer.h"

namespace kvasir {

class QuoteFinder {
 public:
  // How far a passage is about the question's specific words. Each is a sum of their rarities.
  struct Evidence {
    double asked = 0;
    double found = 0;
    double repeated = 0;  // The passage has these twice, or its file's name has them.
  };

  // Both must outlive it.
  QuoteFinder(const Stemmer& stemmer, std::span<const WeighedWord> words);

  // The sentences of these passages that have a specific word, best first.
  // REQUIRES: they are of one part, and there is one.
  std::vector<Quote> BestSentences(std::span<const RankedPassage> passages) const;
  // The passage in whole sentences. In a PDF, those on the page of the best one. nullopt if it is blank.
  std::optional<Quote> WholePassage(const RankedPassage& passage) const;
  Evidence EvidenceIn(const RankedPassage& passage) const;

 private:
  const Stemmer& stemmer_;
  const std::span<const WeighedWord> words_;
  std::vector<std::string> stems_;  // Those of words_.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_QUOTE_FINDER_H_
