// SqliteStatements: runs the statements of one SQLite connection, and prepares each only once.
// Thread: one at a time.
#ifndef KVASIR_STORE_SQLITE_STATEMENTS_H_
#define KVASIR_STORE_SQLITE_STATEMENTS_H_

#include <cstdint>
#include <functional>
#include <initializer_list>
#include <map>
#include <string>
#include <string_view>
#include <variant>

#include "base/status.h"

struct sqlite3;
struct sqlite3_stmt;

namespace kvasir {

class SqliteStatements {
 public:
  // The values of a statement's `?` parameters, in order. Strings are bound as blobs.
  using Values = std::initializer_list<std::variant<int64_t, std::string_view>>;
  // A row of a result, valid only during the call of OnRow. Columns count from 0.
  struct Row {
    int64_t Number(int column) const;
    double Real(int column) const;
    std::string Bytes(int column) const;

    sqlite3_stmt* statement;
  };
  using OnRow = std::function<void(const Row&)>;

  // `last_error` describes a failure. It is called while the connection and errno still show it.
  explicit SqliteStatements(std::function<Status()> last_error);
  ~SqliteStatements() { Clear(); }
  SqliteStatements(const SqliteStatements&) = delete;
  SqliteStatements& operator=(const SqliteStatements&) = delete;

  // Runs one statement, and returns the first column of its last row, or 0 if it has no rows.
  // REQUIRES: `sql` is a constant, because statements are cached by its address. `database` is the
  // same until Clear.
  StatusOr<int64_t> Run(sqlite3* database, std::string_view sql, Values values,
                        const OnRow& on_row);
  // Must precede the closing of the connection.
  void Clear();

 private:
  const std::function<Status()> last_error_;
  std::map<const char*, sqlite3_stmt*> prepared_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_SQLITE_STATEMENTS_H_
