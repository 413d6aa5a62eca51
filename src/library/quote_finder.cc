#include "library/quote_finder.h"

#include <algorithm>
#include <functional>
#include <utility>

namespace kvasir {
namespace {

struct Candidate {
  Quote sentence;
  double score = 0;
  std::vector<std::string> stems = {};
  bool has_specific_word = false;
};

// The sentences that lie in one of the passages at least in part, with the best score of those.
std::vector<Candidate> CandidatesIn(std::span<const RankedPassage> ranked) {
  const std::vector<Quote> passages = PassagesOf(ranked.front().part);
  std::vector<Candidate> candidates;
  for (const Quote& sentence : SentencesOf(ranked.front().part)) {
    const auto found = std::ranges::find_if(ranked, [&](const RankedPassage& one) {
      return sentence.begin < passages[one.number].end && sentence.end > passages[one.number].begin;
    });
    if (found != ranked.end()) candidates.push_back({sentence, found->score});
  }
  return candidates;
}

// A long sentence has more words by chance. A usual one has 25.
double LengthPenalty(size_t word_count) { return 0.8 + 0.2 * static_cast<double>(word_count) / 25; }

}  // namespace

QuoteFinder::QuoteFinder(const Stemmer& stemmer, std::span<const WeighedWord> words)
    : stemmer_(stemmer), words_(words) {
  for (const WeighedWord& word : words) stems_.push_back(stemmer.StemOf(word.word));
}

// The sentences that have a word share its weight. So the passage's own subject counts for little.
std::vector<Quote> QuoteFinder::BestSentences(std::span<const RankedPassage> passages) const {
  std::vector<Candidate> candidates = CandidatesIn(passages);
  for (Candidate& candidate : candidates)
    candidate.stems = stemmer_.StemsOf(candidate.sentence.text());
  for (size_t i = 0; i < words_.size(); ++i) {
    std::vector<Candidate*> matches;
    for (Candidate& candidate : candidates) {
      if (std::ranges::count(candidate.stems, stems_[i]) > 0) matches.push_back(&candidate);
    }
    for (Candidate* const match : matches) {
      match->score += words_[i].weight / static_cast<double>(matches.size()) /
                      LengthPenalty(match->stems.size());
      match->has_specific_word |= words_[i].is_specific;
    }
  }
  std::ranges::stable_sort(candidates, std::greater(), &Candidate::score);
  std::vector<Quote> sentences;
  for (Candidate& candidate : candidates) {
    if (candidate.has_specific_word) sentences.push_back(std::move(candidate.sentence));
  }
  return sentences;
}

std::optional<Quote> QuoteFinder::WholePassage(const RankedPassage& passage) const {
  std::vector<Candidate> candidates = CandidatesIn({&passage, 1});
  if (candidates.empty()) return std::nullopt;
  const std::vector<Quote> best = BestSentences({&passage, 1});
  const uint32_t page = (best.empty() ? candidates.front().sentence : best.front()).Page();
  std::erase_if(candidates, [page](const Candidate& one) { return one.sentence.Page() != page; });
  return Quote{passage.part, candidates.front().sentence.begin, candidates.back().sentence.end};
}

QuoteFinder::Evidence QuoteFinder::EvidenceIn(const RankedPassage& passage) const {
  const std::vector<std::string> of_text =
      stemmer_.StemsOf(PassagesOf(passage.part)[passage.number].text());
  const std::vector<std::string> of_name = stemmer_.StemsOf(passage.part.document->title());
  Evidence evidence;
  for (size_t i = 0; i < words_.size(); ++i) {
    if (!words_[i].is_specific) continue;
    const auto count =
        std::ranges::count(of_text, stems_[i]) + 2 * std::ranges::count(of_name, stems_[i]);
    evidence.asked += words_[i].rarity;
    if (count >= 1) evidence.found += words_[i].rarity;
    if (count >= 2) evidence.repeated += words_[i].rarity;
  }
  return evidence;
}

}  // namespace kvasir
