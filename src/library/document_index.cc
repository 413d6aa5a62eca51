#include "library/document_index.h"

#include <sqlite3.h>

#include <algorithm>
#include <cmath>
#include <set>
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

class IndexStatement {
 public:
  IndexStatement(sqlite3* database, const char* sql) : database_(database) {
    sqlite3_stmt* statement = nullptr;
    sqlite3_prepare_v2(database, sql, -1, &statement, nullptr);
    statement_.reset(statement);
  }

  // ?1 is the text, and the numbers follow. `on_row` may be empty.
  Status Run(std::string_view text, std::initializer_list<int64_t> numbers,
             const std::function<void(sqlite3_stmt* row)>& on_row = nullptr) {
    sqlite3_stmt* const statement = statement_.get();
    if (statement == nullptr) return Failure();
    sqlite3_reset(statement);
    int place = 1;
    sqlite3_bind_text64(statement, place, text.data(), text.size(), SQLITE_STATIC, SQLITE_UTF8);
    for (const int64_t number : numbers) sqlite3_bind_int64(statement, ++place, number);
    int result = sqlite3_step(statement);
    for (; result == SQLITE_ROW; result = sqlite3_step(statement)) on_row(statement);
    return result == SQLITE_DONE ? OkStatus() : Failure();
  }

 private:
  Status Failure() const { return Internal("the search index: {}", sqlite3_errmsg(database_)); }

  sqlite3* const database_;
  std::unique_ptr<sqlite3_stmt, int (*)(sqlite3_stmt*)> statement_{nullptr, sqlite3_finalize};
};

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

std::vector<Document::Part> PassagesOf(const Document::Part& part) {
  const auto bytes_of = [](std::string_view text) { return static_cast<uint32_t>(text.size()); };
  return CutIntoParts(part.text, kPassageBytes, bytes_of);
}

Status InsertRows(sqlite3* database, const Documents& documents, const std::atomic<bool>& stops) {
  IndexStatement insert(database, "INSERT INTO passages (words, rowid) VALUES (?1, ?2)");
  int64_t passage_count = 0;
  for (const std::shared_ptr<const Document>& document : documents) {
    if (stops.load()) return Internal("stopped");
    // Each passage also has the words of its document's name.
    std::string name_words;
    AppendSearchWords(document->name.substr(0, document->name.rfind('.')), &name_words);
    for (const Document::Part& part : document->parts) {
      for (const Document::Part& passage : PassagesOf(part)) {
        std::string words = name_words;
        AppendSearchWords(passage.text, &words);
        KV_RETURN_IF_ERROR(insert.Run(words, {passage_count++}));
      }
    }
  }
  // FTS5 gives no weight to a word that half of all rows have. In a library of two documents, that is the
  // very subject of one. So as many empty rows follow.
  for (int64_t row = passage_count; row < 2 * passage_count; ++row)
    KV_RETURN_IF_ERROR(insert.Run("", {row}));
  return OkStatus();
}

}  // namespace

StatusOr<std::string> DocumentIndex::Write(const Documents& documents,
                                           const std::atomic<bool>& stops) {
  sqlite3* database = nullptr;
  sqlite3_open(":memory:", &database);
  const std::unique_ptr<sqlite3, int (*)(sqlite3*)> closer(database, sqlite3_close);
  // The database then lies in one buffer, whose memory returns to the system afterwards.
  sqlite3_deserialize(database, "main", nullptr, 0, 0,
                      SQLITE_DESERIALIZE_RESIZEABLE | SQLITE_DESERIALIZE_FREEONCLOSE);
  for (const char* sql : {kCreatePassages, "BEGIN"})
    KV_RETURN_IF_ERROR(IndexStatement(database, sql).Run("", {}));
  KV_RETURN_IF_ERROR(InsertRows(database, documents, stops));
  KV_RETURN_IF_ERROR(IndexStatement(database, "COMMIT").Run("", {}));
  sqlite3_int64 size = 0;
  const unsigned char* bytes = sqlite3_serialize(database, "main", &size, SQLITE_SERIALIZE_NOCOPY);
  if (bytes == nullptr) return Internal("the search index has no memory");
  return std::string(bytes, bytes + size);
}

StatusOr<std::unique_ptr<DocumentIndex>> DocumentIndex::Open(const Documents& documents,
                                                             std::string bytes) {
  std::unique_ptr<DocumentIndex> index(new DocumentIndex());
  for (const std::shared_ptr<const Document>& document : documents) {
    for (uint32_t number = 0; number < document->parts.size(); ++number) {
      index->part_of_row_.insert(index->part_of_row_.end(),
                                 PassagesOf(document->parts[number]).size(),
                                 static_cast<uint32_t>(index->parts_.size()));
      index->parts_.push_back({document, number});
    }
  }
  index->bytes_ = std::move(bytes);
  const int64_t size = std::ssize(index->bytes_);
  sqlite3_open(":memory:", &index->database_);
  const int result = sqlite3_deserialize(index->database_, "main",
                                         reinterpret_cast<unsigned char*>(index->bytes_.data()),
                                         size, size, SQLITE_DESERIALIZE_READONLY);
  if (result != SQLITE_OK) return Internal("the search index: {}", sqlite3_errstr(result));
  return index;
}

DocumentIndex::~DocumentIndex() { sqlite3_close(database_); }

DocumentIndex::Rows DocumentIndex::RowsOf(std::string_view prefix) const {
  const auto start_of_name = [&](uint32_t part) {
    return std::string_view(parts_[part].document->name).substr(0, prefix.size());
  };
  const auto begin = std::ranges::lower_bound(part_of_row_, prefix, {}, start_of_name);
  const auto end = std::ranges::upper_bound(part_of_row_, prefix, {}, start_of_name);
  return {begin - part_of_row_.begin(), end - part_of_row_.begin() - 1};
}

// The question's rare words, joined by OR. A word has no quote in it, so quoting keeps it text.
StatusOr<std::string> DocumentIndex::QueryOf(const std::string& question, const Rows& rows) const {
  std::set<std::string> words;
  for (const std::string& word : WordsOfQuestion(question)) {
    if (kFillerWords.find(fmt::format(" {} ", word)) == std::string_view::npos)
      words.insert(fmt::format("\"{}\"", word));
  }
  IndexStatement count(
      database_,
      "SELECT count(*) FROM (SELECT 1 FROM passages(?1) WHERE rowid BETWEEN ?2 AND ?3 "
      "LIMIT ?4)");
  std::vector<std::string> rare, common;
  for (const std::string& word : words) {
    const auto sort_in = [&](sqlite3_stmt* row) {
      const int64_t passage_count = sqlite3_column_int64(row, 0);
      if (passage_count > 0) (passage_count <= kMaxPassagesOfWord ? rare : common).push_back(word);
    };
    KV_RETURN_IF_ERROR(count.Run(word, {rows.first, rows.last, kMaxPassagesOfWord + 1}, sort_in));
  }
  // With only common words, the passages that have them all are still few.
  return rare.empty() ? JoinTexts(common, " AND ") : JoinTexts(rare, " OR ");
}

StatusOr<DocumentIndex::Scores> DocumentIndex::Score(const std::string& question, const Rows& rows,
                                                     const Filter& allows) const {
  KV_ASSIGN_OR_RETURN(const std::string query, QueryOf(question, rows));
  Scores scores;
  if (query.empty()) return scores;
  IndexStatement rank(
      database_, "SELECT rowid, -bm25(passages) FROM passages(?1) WHERE rowid BETWEEN ?2 AND ?3");
  KV_RETURN_IF_ERROR(rank.Run(query, {rows.first, rows.last}, [&](sqlite3_stmt* row) {
    double& best = scores[part_of_row_[static_cast<size_t>(sqlite3_column_int64(row, 0))]];
    best = std::max(best, sqlite3_column_double(row, 1));
  }));
  std::erase_if(scores, [&](const auto& score) { return !allows(*parts_[score.first].document); });
  return scores;
}

StatusOr<std::optional<ChosenPart>> DocumentIndex::Choose(std::span<const std::string> questions,
                                                          std::string_view prefix,
                                                          const Filter& allows) const {
  const Rows rows = RowsOf(prefix);
  // BM25 weighs a word that n of N rows have by ln((N - n + 0.5) / (n + 0.5)).
  const double row_count = 2.0 * static_cast<double>(part_of_row_.size());
  const double lead = kLeadInRareWords * std::log((row_count - 0.5) / 1.5);
  std::optional<uint32_t> chosen;
  MutexLock lock(mutex_);
  for (const std::string& question : questions.last(std::min(questions.size(), kMaxQuestions))) {
    KV_ASSIGN_OR_RETURN(Scores scores, Score(question, rows, allows));
    if (scores.empty()) continue;
    // Of equal ones, it takes the first by name.
    const auto [best, score] = *std::ranges::max_element(scores, {}, &Scores::value_type::second);
    if (!chosen.has_value() || score > scores[*chosen] + lead) chosen = best;
  }
  return chosen.has_value() ? std::optional(parts_[*chosen]) : std::nullopt;
}

}  // namespace kvasir
