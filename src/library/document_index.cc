#include "library/document_index.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <functional>
#include <map>
#include <tuple>
#include <unordered_set>

#include "base/strings.h"
#include "library/quote.h"
#include "library/search_words.h"
#include "library/stemmer.h"

namespace kvasir {
namespace {

constexpr const char* kCreateParts =
    "CREATE TABLE parts(first_row INTEGER PRIMARY KEY, end_row, document, number)";
constexpr std::string_view kAddPassage =
    "INSERT INTO passages (rowid, words, name) VALUES (?, ?, ?)";
// As the table has no text, it must be told the words that a row had.
constexpr std::string_view kRemovePassage =
    "INSERT INTO passages (passages, rowid, words, name) VALUES ('delete', ?, ?, ?)";

// FTS5 gives no weight to a word that half of all rows have. In a library of two documents, that is the
// very subject of one. So there is an empty row for each passage, from this number on.
constexpr int64_t kFirstEmptyRow = int64_t{1} << 40;

// A word in more passages says little, and ranking them is slow.
constexpr int64_t kMaxPassagesOfWord = 1000;
constexpr ptrdiff_t kMaxRankedPassages = 2000;  // It bounds the memory of a long chat.
constexpr double kWeightOfGeneralWords = 0.25;
constexpr double kPartsPerRareWord = 100;

std::string IndexedWords(std::string_view text) { return JoinTexts(SearchWords(text), " "); }

// A word has no quote in it, so quoting keeps it text.
std::string TermOf(const std::string& word) { return fmt::format("\"{}\"", word); }

// As BM25 has it, with the empty rows.
double WeightOfWord(double matching_passages, double all_passages) {
  return std::log((2 * all_passages - matching_passages + 0.5) / (matching_passages + 0.5));
}

double RarityOfWord(double matching_parts, double all_parts) {
  if (matching_parts <= 1) return 1;
  return std::min(
      1.0, std::log(all_parts / matching_parts) / std::log(std::min(all_parts, kPartsPerRareWord)));
}

// Common words match most passages, so only the best ones are looked up. Ties with the last one stay.
void KeepBestScores(std::vector<std::pair<int64_t, double>>* scores) {
  if (std::ssize(*scores) <= kMaxRankedPassages) return;
  const auto last = scores->begin() + kMaxRankedPassages - 1;
  std::ranges::nth_element(*scores, last, std::greater(), &std::pair<int64_t, double>::second);
  std::erase_if(*scores, [least = last->second](const auto& one) { return one.second < least; });
}

bool RanksBefore(const RankedPassage& one, const RankedPassage& other) {
  return std::tie(other.score, one.part.document->name, one.part.number, one.number) <
         std::tie(one.score, other.part.document->name, other.part.number, other.number);
}

}  // namespace

StatusOr<std::unique_ptr<DocumentIndex>> DocumentIndex::Open(std::string_view bytes,
                                                             const Documents& documents) {
  std::unique_ptr<DocumentIndex> index(new DocumentIndex());
  KV_RETURN_IF_ERROR(index->Load(bytes, documents));
  return index;
}

Status DocumentIndex::Load(std::string_view bytes, const Documents& documents) {
  MutexLock lock(mutex_);
  KV_RETURN_IF_ERROR(database_.Open(bytes));
  database_.DefineTest("is_in_scope", [this](int64_t row) { return IsInScope(row); });
  if (bytes.empty()) {
    // The table keeps no text.
    static const std::string kCreatePassages =
        "CREATE VIRTUAL TABLE passages USING fts5(words, name, content = '', tokenize = " +
        Stemmer::TokenizeOption() + ")";
    KV_RETURN_IF_ERROR(database_.Run(kCreatePassages).status());
    return database_.Run(kCreateParts).status();
  }
  std::vector<IndexedPart> parts;
  bool fits = true;
  const auto add = [&](const SqliteStatements::Row& row) {
    const auto document = std::ranges::lower_bound(documents, row.Bytes(2), {}, &Document::name);
    fits &= document != documents.end() && row.Number(3) < std::ssize((*document)->parts);
    if (!fits) return;
    parts.push_back(
        {{*document, static_cast<uint32_t>(row.Number(3))}, row.Number(0), row.Number(1)});
  };
  KV_RETURN_IF_ERROR(database_.Run("SELECT * FROM parts ORDER BY first_row", {}, add).status());
  if (!fits) return Internal("the search index is that of other documents");
  parts_ = std::move(parts);
  for (const IndexedPart& indexed : parts_) passage_count_ += indexed.end_row - indexed.first_row;
  empty_row_count_ = passage_count_;
  next_row_ = parts_.empty() ? 0 : parts_.back().end_row;
  return OkStatus();
}

// The new rows come first, and count for no part until all are there. So a changed document never lacks
// rows, and the lock is held only for one row at a time.
Status DocumentIndex::Update(const Documents& documents, const std::atomic<bool>& stops) {
  std::vector<IndexedPart> parts;
  {
    MutexLock lock(mutex_);
    parts = parts_;
  }
  std::unordered_set<const Document*> wanted, known;
  for (const std::shared_ptr<const Document>& document : documents) wanted.insert(document.get());
  for (const IndexedPart& indexed : parts) known.insert(indexed.part.document.get());

  KV_RETURN_IF_ERROR(Write("BEGIN"));
  for (const std::shared_ptr<const Document>& document : documents) {
    if (stops.load()) return Internal("stopped");
    if (!known.contains(document.get())) KV_RETURN_IF_ERROR(AddRows(document, &parts));
  }
  std::vector<IndexedPart> kept, gone;
  int64_t passage_count = 0;
  for (IndexedPart& indexed : parts) {
    const bool stays = wanted.contains(indexed.part.document.get());
    if (stays) passage_count += indexed.end_row - indexed.first_row;
    (stays ? kept : gone).push_back(std::move(indexed));
  }
  {
    MutexLock lock(mutex_);
    parts_ = std::move(kept);
    passage_count_ = passage_count;
  }
  for (const IndexedPart& indexed : gone) {
    if (stops.load()) return Internal("stopped");
    KV_RETURN_IF_ERROR(RemoveRows(indexed));
  }
  KV_RETURN_IF_ERROR(PadRows(passage_count));
  return Write("COMMIT");
}

Status DocumentIndex::AddRows(const std::shared_ptr<const Document>& document,
                              std::vector<IndexedPart>* added) {
  const std::string name = IndexedWords(document->title());
  for (uint32_t number = 0; number < document->parts.size(); ++number) {
    const ChosenPart part = {document, number};
    const int64_t first_row = next_row_;
    for (const Quote& passage : PassagesOf(part))
      KV_RETURN_IF_ERROR(Write(kAddPassage, {next_row_++, IndexedWords(passage.text()), name}));
    added->push_back({part, first_row, next_row_});
    KV_RETURN_IF_ERROR(Write("INSERT INTO parts VALUES (?, ?, ?, ?)",
                             {first_row, next_row_, document->name, int64_t{number}}));
  }
  return OkStatus();
}

Status DocumentIndex::RemoveRows(const IndexedPart& indexed) {
  has_removed_rows_ = true;
  int64_t row = indexed.first_row;
  const std::string name = IndexedWords(indexed.part.document->title());
  for (const Quote& passage : PassagesOf(indexed.part))
    KV_RETURN_IF_ERROR(Write(kRemovePassage, {row++, IndexedWords(passage.text()), name}));
  return Write("DELETE FROM parts WHERE first_row = ?", {indexed.first_row});
}

// FTS5 is much faster if the rows come in ascending order.
Status DocumentIndex::PadRows(int64_t count) {
  const int64_t earlier_count = std::exchange(empty_row_count_, count);
  const std::string_view sql = count > earlier_count ? kAddPassage : kRemovePassage;
  for (int64_t i = std::min(count, earlier_count); i < std::max(count, earlier_count); ++i)
    KV_RETURN_IF_ERROR(Write(sql, {kFirstEmptyRow + i, "", ""}));
  return OkStatus();
}

Status DocumentIndex::Write(std::string_view sql, SqliteStatements::Values values) {
  MutexLock lock(mutex_);
  return database_.Run(sql, values).status();
}

// FTS5 only marks a removed row, whose words stay until the next merge. A copy is merged, so that no
// search waits for it.
Status DocumentIndex::Save(const std::function<void(std::string_view)>& write) const {
  std::string_view bytes;  // Only this thread changes them.
  {
    MutexLock lock(mutex_);
    bytes = database_.bytes();
  }
  MemoryDatabase copy;
  if (has_removed_rows_) {
    KV_RETURN_IF_ERROR(copy.Open(bytes));
    KV_RETURN_IF_ERROR(copy.Run("INSERT INTO passages (passages) VALUES ('optimize')").status());
    KV_RETURN_IF_ERROR(copy.Run("VACUUM").status());
    bytes = copy.bytes();
  }
  write(bytes);
  return OkStatus();
}

std::optional<size_t> DocumentIndex::PartOfRow(int64_t row) const {
  const auto found = std::ranges::upper_bound(parts_, row, {}, &IndexedPart::end_row);
  if (found == parts_.end() || found->first_row > row) return std::nullopt;
  return static_cast<size_t>(found - parts_.begin());
}

bool DocumentIndex::IsInScope(int64_t row) const {
  if (scope_.has_part.empty()) return true;
  const std::optional<size_t> part = PartOfRow(row);
  return part.has_value() && scope_.has_part[*part];
}

DocumentIndex::Scope DocumentIndex::ScopeOf(std::string_view path) const {
  if (path.empty()) return {.part_count = std::ssize(parts_), .passage_count = passage_count_};
  Scope scope = {INT64_MAX, -1};
  for (const IndexedPart& indexed : parts_) {
    const std::string& name = indexed.part.document->name;
    scope.has_part.push_back(path.ends_with('/') ? name.starts_with(path) : name == path);
    if (!scope.has_part.back()) continue;
    scope.first_row = std::min(scope.first_row, indexed.first_row);
    scope.last_row = indexed.end_row - 1;
    ++scope.part_count;
    scope.passage_count += indexed.end_row - indexed.first_row;
  }
  return scope;
}

StatusOr<std::vector<int64_t>> DocumentIndex::RowsWith(const std::string& query,
                                                       int64_t max_count) const {
  std::vector<int64_t> rows;
  const auto add = [&rows](const SqliteStatements::Row& row) { rows.push_back(row.Number(0)); };
  KV_RETURN_IF_ERROR(database_
                         .Run("SELECT rowid FROM passages(?) "
                              "WHERE rowid BETWEEN ? AND ? AND is_in_scope(rowid) LIMIT ?",
                              {query, scope_.first_row, scope_.last_row, max_count}, add)
                         .status());
  return rows;
}

// A common word has no rarity. Its first rows would give one, but depend on the order in which the
// documents came.
StatusOr<DocumentIndex::Terms> DocumentIndex::Weigh(const std::set<std::string>& words,
                                                    bool is_specific,
                                                    std::vector<WeighedWord>* weighed) const {
  Terms terms;
  for (const std::string& word : words) {
    KV_ASSIGN_OR_RETURN(const std::vector<int64_t> rows,
                        RowsWith(TermOf(word), kMaxPassagesOfWord + 1));
    const bool is_rare = std::ssize(rows) <= kMaxPassagesOfWord;
    if (!rows.empty()) (is_rare ? terms.rare : terms.common).push_back(TermOf(word));
    std::vector<std::optional<size_t>> parts;
    for (size_t i = 0; is_rare && i < rows.size(); ++i) parts.push_back(PartOfRow(rows[i]));
    const auto part_count = std::unique(parts.begin(), parts.end()) - parts.begin();
    const auto all_passages = static_cast<double>(scope_.passage_count);
    const double weight = WeightOfWord(std::min<double>(rows.size(), all_passages), all_passages);
    weighed->push_back({word, is_specific ? weight : kWeightOfGeneralWords * weight,
                        is_rare ? RarityOfWord(static_cast<double>(part_count),
                                               static_cast<double>(scope_.part_count))
                                : 0,
                        is_specific});
  }
  return terms;
}

StatusOr<DocumentIndex::Scores> DocumentIndex::Score(const Terms& terms) const {
  if (!terms.rare.empty()) return Score(JoinTexts(terms.rare, " OR "));
  if (terms.common.empty()) return Scores();
  // The passages that have all common words are usually few, and so are ranked much sooner.
  KV_ASSIGN_OR_RETURN(Scores scores, Score(JoinTexts(terms.common, " AND ")));
  return scores.empty() ? Score(JoinTexts(terms.common, " OR ")) : std::move(scores);
}

StatusOr<DocumentIndex::Scores> DocumentIndex::Score(const std::string& query) const {
  Scores scores;
  const auto add = [&scores](const SqliteStatements::Row& row) {
    scores.emplace_back(row.Number(0), row.Real(1));
  };
  KV_RETURN_IF_ERROR(database_
                         .Run("SELECT rowid, -bm25(passages) FROM passages(?) "
                              "WHERE rowid BETWEEN ? AND ? AND is_in_scope(rowid) ORDER BY rowid",
                              {query, scope_.first_row, scope_.last_row}, add)
                         .status());
  return scores;
}

StatusOr<Ranking> DocumentIndex::Rank(const QuestionWords& question, std::string_view path) const {
  MutexLock lock(mutex_);
  scope_ = ScopeOf(path);
  Ranking ranking;
  KV_ASSIGN_OR_RETURN(const Terms specific, Weigh(question.specific, true, &ranking.words));
  KV_ASSIGN_OR_RETURN(const Terms general, Weigh(question.general, false, &ranking.words));
  KV_ASSIGN_OR_RETURN(Scores scores, Score(question.is_vague() ? general : specific));
  Scores additions;
  if (!question.is_vague()) {
    KV_ASSIGN_OR_RETURN(additions, Score(Terms{general.rare, {}}));
  }
  for (const auto& [row, addition] : additions) {
    const auto found = std::ranges::lower_bound(scores, row, {}, &Scores::value_type::first);
    if (found != scores.end() && found->first == row)
      found->second += kWeightOfGeneralWords * addition;
  }
  KeepBestScores(&scores);
  for (const auto& [row, score] : scores) {
    const std::optional<size_t> place = PartOfRow(row);
    if (!place.has_value()) continue;
    const IndexedPart& indexed = parts_[*place];
    ranking.passages.push_back(
        {indexed.part, static_cast<uint32_t>(row - indexed.first_row), score});
  }
  const auto end =
      ranking.passages.begin() + std::min(std::ssize(ranking.passages), kMaxRankedPassages);
  std::ranges::partial_sort(ranking.passages, end, RanksBefore);
  ranking.passages = {ranking.passages.begin(), end};
  return ranking;
}

StatusOr<std::vector<RankedPassage>> DocumentIndex::Search(const std::set<std::string>& words,
                                                           std::string_view path) const {
  MutexLock lock(mutex_);
  scope_ = ScopeOf(path);
  std::map<int64_t, uint32_t> words_of_row;  // A bit for each word.
  uint32_t all_words = 0;
  for (const std::string& word : words) {
    const uint32_t bit = all_words + 1;
    KV_ASSIGN_OR_RETURN(const std::vector<int64_t> rows,
                        RowsWith("words : " + TermOf(word), INT64_MAX));
    for (const int64_t row : rows) words_of_row[row] |= bit;
    all_words |= bit;
  }
  struct Found {
    RankedPassage best;
    uint32_t words = 0;
  };
  std::map<std::string_view, Found> by_name;
  for (const auto& [row, bits] : words_of_row) {
    const std::optional<size_t> place = PartOfRow(row);
    if (!place.has_value()) continue;
    const IndexedPart& indexed = parts_[*place];
    Found& found = by_name[indexed.part.document->name];
    found.words |= bits;
    const double count = std::popcount(bits);
    if (count > found.best.score)
      found.best = {indexed.part, static_cast<uint32_t>(row - indexed.first_row), count};
  }
  std::vector<RankedPassage> passages;
  for (const auto& [name, found] : by_name) {
    if (found.words == all_words) passages.push_back(found.best);
  }
  return passages;
}

}  // namespace kvasir
