#include "library/chat_reader.h"

#include <algorithm>
#include <utility>

#include "base/strings.h"
#include "library/quote_finder.h"

namespace kvasir {
namespace {

// So many distinct questions are ranked at a chat's beginning, and so many in all. While none of the
// last ones is strong, more are ranked.
constexpr size_t kFirstRankedCount = 16, kUsualRankedCount = 64, kMaxRankedCount = 256;
// At most twice as many of the last questions have quotes.
constexpr size_t kDroppedTurnCount = 16;

// A match is strong if the best passage has this much of the question, in rare words. Less suffices
// for words that the passage repeats, as in "What is Sentry?".
constexpr double kStrongFoundWords = 1.5, kStrongRepeatedWords = 0.6;
constexpr double kLeadToMove = 1.5;  // The best score, divided by that of the chat's document.

constexpr size_t kSearchedPassageCount = 3;
// Two sentences are quoted, and up to four if they are short.
constexpr size_t kUsualSentenceCount = 2, kMaxSentenceCount = 4, kMaxSentencesBytes = 400;
// Another part's passage is close if it is among the best five, with this share of the best score.
constexpr size_t kMaxOtherPassages = 2, kClosePassageRank = 5;
constexpr double kCloseScore = 0.8;

double ScoreOfPart(const Ranking& ranking, const ChosenPart& part) {
  const auto best = std::ranges::find(ranking.passages, part, &RankedPassage::part);
  return best != ranking.passages.end() ? best->score : 0;
}

// A passage without a score stands for a named file as a whole.
bool LiesIn(const RankedPassage& passage, const ChosenPart& part) {
  return passage.score > 0 ? passage.part == part : passage.part.document == part.document;
}

// `ranked` are the matching sentences, best first.
std::vector<Quote> QuotedSentences(std::span<const Quote> ranked) {
  std::vector<Quote> quoted;
  size_t bytes = 0;
  for (const Quote& sentence : ranked.first(std::min(ranked.size(), kMaxSentenceCount))) {
    if (quoted.size() >= kUsualSentenceCount && bytes + sentence.text().size() > kMaxSentencesBytes)
      continue;
    quoted.push_back(sentence);
    bytes += sentence.text().size();
  }
  if (quoted.size() != 1) return quoted;
  // The answer may follow a single match, as in "It lasts six weeks", or on the next page.
  const std::vector<Quote> all = SentencesOf(quoted.front().part);
  const auto next = std::ranges::upper_bound(all, quoted.front().begin, {}, &Quote::begin);
  const bool goes_on =
      next != all.end() && !next->text().starts_with('#') &&
      (QuestionWords(next->text()).refers_back ||
       (next->Page() != quoted.front().Page() && !quoted.front().text().ends_with('.')));
  if (goes_on) quoted.push_back(*next);
  return quoted;
}

size_t FirstQuotedTurn(size_t turn_count) {
  if (turn_count <= 2 * kDroppedTurnCount) return 0;
  return (turn_count - kDroppedTurnCount - 1) / kDroppedTurnCount * kDroppedTurnCount;
}

}  // namespace

ChatReader::ChatReader(const DocumentIndex& index, std::string_view path, LibraryFiles files)
    : index_(index), path_(path), named_files_(files) {
  if (files.size() == 1 && files.front()->file.name == path)
    usual_part_ = ChosenPart{files.front()->document};
}

StatusOr<ChatReading> ChatReader::Read(std::span<const std::string> questions) {
  KV_RETURN_IF_ERROR(RankQuestions(questions));
  part_ = usual_part_;
  std::vector<Turn> turns;
  size_t first = FirstQuotedTurn(questions.size());
  for (const std::string& question : questions) {
    const auto found = findings_.find(question);
    Turn& turn = turns.emplace_back();
    if (found == findings_.end()) continue;
    const Finding& finding = found->second;
    turn = {&finding, ChoosesAnew(finding)};
    hold_ = std::max(hold_, finding.match);
    has_subject_ |= finding.match != Match::kVague;
    if (!turn.has_chosen) continue;
    const std::optional<ChosenPart> chosen = PartFor(finding);
    // After a move, all turns are computed again. They cost less without their quotes.
    if (chosen != part_) first = std::max(first, turns.size() - 1);
    part_ = chosen;
    const bool has_found_nothing = finding.named.empty() && finding.ranking.passages.empty();
    if (has_found_nothing) hold_ = Match::kVague;
  }
  const std::span<const Turn> quoted = std::span(turns).subspan(first);
  ChatReading reading = {part_};
  for (const Turn& turn : quoted) reading.turns.push_back(QuotesOf(turn));
  reading.sources = SourcesOf(quoted, reading);
  return reading;
}

// A vague question moves no chat, so any number of later ones cost nothing.
Status ChatReader::RankQuestions(std::span<const std::string> questions) {
  const auto rank = [this](const std::string& question, bool is_early) -> Status {
    if (findings_.contains(question)) return OkStatus();
    if (!is_early && QuestionWords(question).is_vague()) return OkStatus();
    KV_ASSIGN_OR_RETURN(findings_[question], Find(question));
    return OkStatus();
  };
  size_t begin = 0;
  for (; begin < questions.size() && findings_.size() < kFirstRankedCount; ++begin)
    KV_RETURN_IF_ERROR(rank(questions[begin], /*is_early=*/true));
  size_t max_count = kMaxRankedCount;
  for (size_t end = questions.size(); end > begin && findings_.size() < max_count; --end) {
    KV_RETURN_IF_ERROR(rank(questions[end - 1], /*is_early=*/false));
    const auto found = findings_.find(questions[end - 1]);
    if (found != findings_.end() && found->second.match == Match::kStrong)
      max_count = kUsualRankedCount;
  }
  return OkStatus();
}

StatusOr<ChatReader::Finding> ChatReader::Find(std::string_view question) {
  const auto [mentions, unknown_names] = named_files_.In(question);
  const auto name_of = [](const NamedFiles::Mention& one) { return one.front()->file.name; };
  std::string file_names = JoinTexts(mentions, " ", name_of);
  Finding finding;
  for (const std::string_view name : unknown_names) {
    KV_ASSIGN_OR_RETURN(const bool is_subject, IsInAText(name));
    if (is_subject) continue;
    file_names += fmt::format(" {}", name);
    finding.note += fmt::format(
        "You have no file {}. If the question is about its content, say so, and do not guess.\n\n",
        name);
  }
  const QuestionWords words(question, file_names);
  finding.refers_back = words.refers_back;
  if (file_names.empty() || !words.is_vague()) {
    KV_ASSIGN_OR_RETURN(finding.ranking, index_.Rank(words, path_));
  }
  if (file_names.empty() && words.is_vague()) return finding;
  finding.match = Match::kWeak;
  if (!mentions.empty()) {
    for (const NamedFiles::Mention& mention : mentions) AddNamedFile(mention, &finding);
    if (finding.named.empty()) finding.ranking = {};  // No other file may answer in their place.
    if (!finding.named.empty()) finding.match = Match::kStrong;
    return finding;
  }
  if (finding.ranking.passages.empty()) return finding;
  const QuoteFinder::Evidence evidence =
      QuoteFinder(stemmer_, finding.ranking.words).EvidenceIn(finding.ranking.passages.front());
  const bool is_mostly_found = evidence.found > evidence.asked / 2;
  const bool names_subject =
      evidence.repeated >= kStrongRepeatedWords && is_mostly_found && !finding.refers_back;
  if (names_subject || evidence.found >= kStrongFoundWords) finding.match = Match::kStrong;
  return finding;
}

// A name that a document mentions, such as robots.txt, is a subject and not a missing file.
StatusOr<bool> ChatReader::IsInAText(std::string_view name) const {
  KV_ASSIGN_OR_RETURN(Ranking ranking, index_.Rank(QuestionWords(name), path_));
  ranking.passages.resize(std::min(ranking.passages.size(), kClosePassageRank));
  return std::ranges::any_of(ranking.passages, [lower = LowerCase(name)](const RankedPassage& one) {
    return LowerCase(one.part.text()).find(lower) != std::string::npos;
  });
}

// If several files have the name, the one that fits the question best is meant.
void ChatReader::AddNamedFile(const NamedFiles::Mention& mention, Finding* finding) {
  Documents documents;
  for (const std::shared_ptr<const LibraryFile>& file : mention) {
    if (file->state == FileState::kNew) unread_file_ = file;
    if (file->wins_questions()) documents.push_back(file->document);
  }
  const LibraryFile& first = *mention.front();
  if (documents.empty() && first.state == FileState::kSkipped) {
    finding->note += fmt::format(
        "The file {} is skipped, because {}. Say that it cannot be read, and do not guess its "
        "content.\n\n",
        first.file.name, first.document->problem);
  }
  if (documents.empty()) return;
  const std::vector<RankedPassage>& passages = finding->ranking.passages;
  const auto best = std::ranges::find_if(passages, [&](const RankedPassage& passage) {
    return std::ranges::count(documents, passage.part.document) > 0;
  });
  finding->named.push_back(best != passages.end() ? *best : RankedPassage{{documents.front()}});
}

bool ChatReader::ChoosesAnew(const Finding& finding) const {
  if (finding.match == Match::kVague) return !has_subject_ && part_ == usual_part_;
  if (hold_ == Match::kVague || !finding.named.empty()) return true;
  if (finding.ranking.passages.empty()) return false;
  const bool may_move =
      finding.match == Match::kStrong || (hold_ == Match::kWeak && !finding.refers_back);
  return may_move && finding.ranking.passages.front().score >=
                         kLeadToMove * ScoreOfPart(finding.ranking, *part_);
}

std::optional<ChosenPart> ChatReader::PartFor(const Finding& finding) const {
  for (const RankedPassage& named : finding.named) {
    if (part_.has_value() && LiesIn(named, *part_)) return part_;
  }
  if (!finding.named.empty()) return finding.named.front().part;
  if (finding.ranking.passages.empty()) return usual_part_;
  return finding.ranking.passages.front().part;
}

ChatReading::Turn ChatReader::QuotesOf(const Turn& turn) const {
  if (turn.finding == nullptr) return {};
  const Finding& finding = *turn.finding;
  if (!part_.has_value() || finding.match == Match::kVague) return {.note = finding.note};
  const QuoteFinder finder(stemmer_, finding.ranking.words);
  std::vector<RankedPassage> own;
  for (const RankedPassage& passage : finding.ranking.passages) {
    if (passage.part == *part_ && own.size() < kSearchedPassageCount) own.push_back(passage);
  }
  std::vector<Quote> quotes;
  if (!own.empty()) quotes = QuotedSentences(finder.BestSentences(own));

  const double own_score = own.empty() ? 0 : own.front().score;
  size_t better_count = 0, other_count = 0;
  for (const RankedPassage& passage : OtherPassagesOf(turn)) {
    const std::optional<Quote> quote = finder.WholePassage(passage);
    // Libraries often have copies of a file, or several of its versions.
    const auto repeats = [&](const Quote& other) { return other.text() == quote->text(); };
    if (!quote.has_value() || std::ranges::any_of(quotes, repeats) ||
        (finding.named.empty() && part_->text().find(quote->text()) != std::string_view::npos))
      continue;
    const bool is_better = finding.named.empty() && passage.score > own_score;
    quotes.insert(
        is_better ? quotes.begin() + static_cast<ptrdiff_t>(better_count++) : quotes.end(), *quote);
    if (++other_count == kMaxOtherPassages) break;
  }
  return {std::move(quotes), finding.note, /*names_files=*/!finding.named.empty()};
}

std::vector<RankedPassage> ChatReader::OtherPassagesOf(const Turn& turn) const {
  const Finding& finding = *turn.finding;
  std::vector<RankedPassage> others = finding.named;
  // A chance word of a follow-up would cost hundreds of tokens, and mislead.
  const bool is_doubtful = !turn.has_chosen && finding.match != Match::kStrong;
  if (others.empty() && !(is_doubtful && finding.refers_back)) {
    const std::vector<RankedPassage>& ranked = finding.ranking.passages;
    for (size_t i = 0; i < std::min<size_t>(ranked.size(), is_doubtful ? 1 : kClosePassageRank);
         ++i) {
      if (ranked[i].score >= kCloseScore * ranked.front().score) others.push_back(ranked[i]);
    }
  }
  std::erase_if(others, [this](const RankedPassage& passage) { return LiesIn(passage, *part_); });
  return others;
}

// A vague question goes on with the last one's. The document's beginning stands for the whole.
std::vector<Quote> ChatReader::SourcesOf(std::span<const Turn> turns,
                                         const ChatReading& reading) const {
  if (!part_.has_value()) return {};
  const auto is_vague = [](const Turn& turn) {
    return turn.finding == nullptr || turn.finding->match == Match::kVague;
  };
  size_t end = turns.size();
  while (end > 0 && is_vague(turns[end - 1])) --end;
  std::vector<Quote> sources = end > 0 ? reading.turns[end - 1].quotes : std::vector<Quote>();
  const auto asks_for_document = [](const Turn& turn) {
    return !turn.finding->named.empty() || (turn.has_chosen && turn.finding->note.empty());
  };
  const bool goes_on_without_quotes = sources.empty() && (end == 0 || end < turns.size());
  const bool is_read = goes_on_without_quotes || asks_for_document(turns[end - 1]);
  if (is_read && std::ranges::count(sources, *part_, &Quote::part) == 0) {
    const std::vector<Quote> sentences = SentencesOf(*part_);
    if (!sentences.empty()) sources.insert(sources.begin(), sentences.front());
  }
  return sources;
}

}  // namespace kvasir
