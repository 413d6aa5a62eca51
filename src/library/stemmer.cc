#include "library/stemmer.h"

#include <sqlite3.h>

#include <array>

#include "base/check.h"
#include "base/strings.h"
#include "library/search_words.h"

namespace kvasir {
namespace {

// Thai needs its marks, which are separators by default.
constexpr std::array<const char*, 5> kPorterArguments = {"unicode61", "remove_diacritics", "2",
                                                         "categories", "L* N* M*"};

// SQLite's manual prescribes this query, under "Extending FTS5".
fts5_api* Fts5Of(sqlite3* database) {
  fts5_api* api = nullptr;
  sqlite3_stmt* statement = nullptr;
  sqlite3_prepare_v2(database, "SELECT fts5(?)", -1, &statement, nullptr);
  sqlite3_bind_pointer(statement, 1, static_cast<void*>(&api), "fts5_api_ptr", nullptr);
  sqlite3_step(statement);
  sqlite3_finalize(statement);
  return api;
}

}  // namespace

struct Stemmer::Porter {
  sqlite3* database = nullptr;
  fts5_tokenizer methods = {};
  Fts5Tokenizer* tokenizer = nullptr;
};

std::string Stemmer::TokenizeOption() {
  return fmt::format("\"porter '{}'\"", JoinTexts(kPorterArguments, "' '"));
}

// An index has been opened before, so only a lack of memory can make this fail.
Stemmer::Stemmer() : porter_(std::make_unique<Porter>()) {
  KV_CHECK_EQ(sqlite3_open(":memory:", &porter_->database), SQLITE_OK);
  fts5_api* const api = Fts5Of(porter_->database);
  KV_CHECK(api != nullptr);
  void* context = nullptr;
  KV_CHECK_EQ(api->xFindTokenizer(api, "porter", &context, &porter_->methods), SQLITE_OK);
  std::array arguments = kPorterArguments;
  KV_CHECK_EQ(porter_->methods.xCreate(context, arguments.data(),
                                       static_cast<int>(arguments.size()), &porter_->tokenizer),
              SQLITE_OK);
}

Stemmer::~Stemmer() {
  porter_->methods.xDelete(porter_->tokenizer);
  sqlite3_close(porter_->database);
}

std::vector<std::string> Stemmer::StemsOf(std::string_view text) const {
  return Tokenize(JoinTexts(SearchWords(text), " "));
}

std::string Stemmer::StemOf(std::string_view word) const {
  const std::vector<std::string> stems = Tokenize(word);
  return stems.empty() ? std::string(word) : stems.front();
}

std::vector<std::string> Stemmer::Tokenize(std::string_view words) const {
  std::vector<std::string> stems;
  const auto add = [](void* found, int, const char* stem, int bytes, int, int) {
    static_cast<std::vector<std::string>*>(found)->emplace_back(stem, static_cast<size_t>(bytes));
    return SQLITE_OK;
  };
  porter_->methods.xTokenize(porter_->tokenizer, &stems, FTS5_TOKENIZE_DOCUMENT, words.data(),
                             static_cast<int>(words.size()), add);
  return stems;
}

}  // namespace kvasir
