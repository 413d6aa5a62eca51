#include "library/document_index.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <tuple>
#include <unordered_set>
#include <utility>

#include "base/strings.h"
#include "library/parts.h"
#include "library/search_words.h"

namespace kvasir {
namespace {

// The table keeps no text. Thai needs its marks, which are separators by default.
constexpr const char* kCreatePassages = R"(
CREATE VIRTUAL TABLE passages USING fts5(words, content = '',
  tokenize = "porter unicode61 remove_diacritics 2 categories 'L* N* M*'"))";
constexpr const char* kCreateParts =
    "CREATE TABLE parts(first_row INTEGER PRIMARY KEY, end_row, document, number)";
constexpr std::string_view kAddPassage = "INSERT INTO passages (rowid, words) VALUES (?, ?)";
// As the table has no text, it must be told the words that a row had.
constexpr std::string_view kRemovePassage =
    "INSERT INTO passages (passages, rowid, words) VALUES ('delete', ?, ?)";

// FTS5 gives no weight to a word that half of all rows have. In a library of two documents, that is the
// very subject of one. So there is an empty row for each passage, from this number on.
constexpr int64_t kFirstEmptyRow = int64_t{1} << 40;

// About a paragraph. Shorter ones are joined, so that a heading lies with its text.
constexpr uint32_t kPassageBytes = 1200;
// These bound the time of one choice. A word in more passages says little, and ranking them is slow.
constexpr size_t kMaxQuestions = 32, kMaxQuestionWords = 128;
constexpr int64_t kMaxPassagesOfWord = 1000;
// A chat moves for a lead of this many words that only one passage has. docs/dev/NAMED_PROMPTS.md has
// the measurement.
constexpr double kLeadInRareWords = 1.3;

// Questions abound in these, but a small library may have them in only a few passages.
constexpr std::string_view kFillerWords =
    " a about an and any are as at be been but by can could did do does for from had has have how "
    "i if in is it its me my of on or our please s should so tell than that the their them there "
    "these they this those to was we were what when where which who whom whose why will with "
    "would you your ";

void AppendSearchWords(std::string_view text, std::string* words) {
  for (const std::string& word : SearchWords(text)) words->append(word).push_back(' ');
}

// In a long message, the question stands before or after the pasted text.
std::vector<std::string> WordsOfQuestion(std::string_view question) {
  std::vector<std::string> words = SearchWords(question);
  if (words.size() > kMaxQuestionWords)
    words.erase(words.begin() + kMaxQuestionWords / 2, words.end() - kMaxQuestionWords / 2);
  return words;
}

// The words of each passage. They begin with those of the document's name.
std::vector<std::string> RowsOfPart(const ChosenPart& part) {
  const Document& document = *part.document;
  std::string name_words;
  AppendSearchWords(document.name.substr(0, document.name.rfind('.')), &name_words);
  const auto bytes_of = [](std::string_view text) { return static_cast<uint32_t>(text.size()); };
  std::vector<std::string> rows;
  for (const Document::Part& passage :
       CutIntoParts(document.parts[part.number].text, kPassageBytes, bytes_of)) {
    AppendSearchWords(passage.text, &rows.emplace_back(name_words));
  }
  return rows;
}

// A word has no quote in it, so quoting keeps it text.
std::set<std::string> TermsOfQuestion(std::string_view question) {
  std::set<std::string> terms;
  for (const std::string& word : WordsOfQuestion(question)) {
    if (kFillerWords.find(fmt::format(" {} ", word)) == std::string_view::npos)
      terms.insert(fmt::format("\"{}\"", word));
  }
  return terms;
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
  for (uint32_t number = 0; number < document->parts.size(); ++number) {
    const ChosenPart part = {document, number};
    const int64_t first_row = next_row_;
    for (const std::string& words : RowsOfPart(part))
      KV_RETURN_IF_ERROR(Write(kAddPassage, {next_row_++, words}));
    added->push_back({part, first_row, next_row_});
    KV_RETURN_IF_ERROR(Write("INSERT INTO parts VALUES (?, ?, ?, ?)",
                             {first_row, next_row_, document->name, int64_t{number}}));
  }
  return OkStatus();
}

Status DocumentIndex::RemoveRows(const IndexedPart& indexed) {
  has_removed_rows_ = true;
  int64_t row = indexed.first_row;
  for (const std::string& words : RowsOfPart(indexed.part))
    KV_RETURN_IF_ERROR(Write(kRemovePassage, {row++, words}));
  return Write("DELETE FROM parts WHERE first_row = ?", {indexed.first_row});
}

// FTS5 is much faster if the rows come in ascending order.
Status DocumentIndex::PadRows(int64_t count) {
  const int64_t earlier_count = std::exchange(empty_row_count_, count);
  const std::string_view sql = count > earlier_count ? kAddPassage : kRemovePassage;
  for (int64_t i = std::min(count, earlier_count); i < std::max(count, earlier_count); ++i)
    KV_RETURN_IF_ERROR(Write(sql, {kFirstEmptyRow + i, ""}));
  return OkStatus();
}

Status DocumentIndex::Write(std::string_view sql, SqliteStatements::Values values) {
  MutexLock lock(mutex_);
  return database_.Run(sql, values).status();
}

// FTS5 only marks a removed row, whose words stay until the next merge. A copy is merged, so that no
// choice waits for it.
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
  if (path.empty()) return {};
  Scope scope = {INT64_MAX, -1};
  for (const IndexedPart& indexed : parts_) {
    const std::string& name = indexed.part.document->name;
    scope.has_part.push_back(path.ends_with('/') ? name.starts_with(path) : name == path);
    if (!scope.has_part.back()) continue;
    scope.first_row = std::min(scope.first_row, indexed.first_row);
    scope.last_row = indexed.end_row - 1;
  }
  return scope;
}

StatusOr<DocumentIndex::Scores> DocumentIndex::Score(const std::string& question) const {
  std::vector<std::string> rare, common;
  for (const std::string& term : TermsOfQuestion(question)) {
    KV_ASSIGN_OR_RETURN(
        const int64_t passage_count,
        database_.Run("SELECT count(*) FROM (SELECT 1 FROM passages(?) "
                      "WHERE rowid BETWEEN ? AND ? AND is_in_scope(rowid) LIMIT ?)",
                      {term, scope_.first_row, scope_.last_row, kMaxPassagesOfWord + 1}));
    if (passage_count > 0) (passage_count <= kMaxPassagesOfWord ? rare : common).push_back(term);
  }
  if (!rare.empty()) return Rank(JoinTexts(rare, " OR "));
  if (common.empty()) return Scores();
  // The passages that have all common words are usually few, and so are ranked much sooner.
  KV_ASSIGN_OR_RETURN(Scores scores, Rank(JoinTexts(common, " AND ")));
  return scores.empty() ? Rank(JoinTexts(common, " OR ")) : std::move(scores);
}

StatusOr<DocumentIndex::Scores> DocumentIndex::Rank(const std::string& query) const {
  std::vector<std::pair<int64_t, double>> rows;
  const auto add = [&rows](const SqliteStatements::Row& row) {
    rows.emplace_back(row.Number(0), row.Real(1));
  };
  KV_RETURN_IF_ERROR(database_
                         .Run("SELECT rowid, -bm25(passages) FROM passages(?) "
                              "WHERE rowid BETWEEN ? AND ? AND is_in_scope(rowid)",
                              {query, scope_.first_row, scope_.last_row}, add)
                         .status());
  Scores scores;
  for (const auto& [row, score] : rows) {
    const std::optional<size_t> part = PartOfRow(row);
    if (!part.has_value()) continue;
    double& best = scores[*part];
    best = std::max(best, score);
  }
  return scores;
}

// If scores are equal, the first document by name wins. REQUIRES: `scores` is not empty.
size_t DocumentIndex::BestOf(const Scores& scores) const {
  auto best = scores.begin();
  for (auto next = scores.begin(); next != scores.end(); ++next) {
    if (next->second < best->second) continue;
    const ChosenPart &one = parts_[next->first].part, &other = parts_[best->first].part;
    if (next->second > best->second ||
        std::tie(one.document->name, one.number) < std::tie(other.document->name, other.number))
      best = next;
  }
  return best->first;
}

StatusOr<std::optional<ChosenPart>> DocumentIndex::Choose(std::span<const std::string> questions,
                                                          std::string_view path) const {
  if (questions.empty()) return std::nullopt;
  MutexLock lock(mutex_);
  scope_ = ScopeOf(path);
  // BM25 weighs a word that n of N rows have by ln((N - n + 0.5) / (n + 0.5)).
  const double row_count = 2.0 * static_cast<double>(passage_count_);
  const double lead = kLeadInRareWords * std::log((row_count - 0.5) / 1.5);
  std::optional<size_t> chosen;
  for (const std::string& question : questions.last(std::min(questions.size(), kMaxQuestions))) {
    KV_ASSIGN_OR_RETURN(Scores scores, Score(question));
    if (scores.empty()) continue;
    const size_t best = BestOf(scores);
    if (!chosen.has_value() || scores[best] > scores[*chosen] + lead) chosen = best;
  }
  return chosen.has_value() ? std::optional(parts_[*chosen].part) : std::nullopt;
}

}  // namespace kvasir
