#include "store/sqlite_statements.h"

#include <sqlite3.h>

#include <cerrno>
#include <utility>

namespace kvasir {

int64_t SqliteStatements::Row::Number(int column) const {
  return sqlite3_column_int64(statement, column);
}

double SqliteStatements::Row::Real(int column) const {
  return sqlite3_column_double(statement, column);
}

std::string SqliteStatements::Row::Bytes(int column) const {
  const auto* const data = static_cast<const char*>(sqlite3_column_blob(statement, column));
  return {data, data + sqlite3_column_bytes(statement, column)};
}

SqliteStatements::SqliteStatements(std::function<Status()> last_error)
    : last_error_(std::move(last_error)) {}

StatusOr<int64_t> SqliteStatements::Run(sqlite3* database, std::string_view sql, Values values,
                                        const OnRow& on_row) {
  sqlite3_stmt*& statement = prepared_[sql.data()];
  if (statement == nullptr && sqlite3_prepare_v2(database, sql.data(), static_cast<int>(sql.size()),
                                                 &statement, nullptr) != SQLITE_OK) {
    return last_error_();
  }
  int index = 0;
  for (const auto& value : values) {
    if (const auto* const bytes = std::get_if<std::string_view>(&value)) {
      sqlite3_bind_blob64(statement, ++index, bytes->data(), bytes->size(), SQLITE_STATIC);
    } else {
      sqlite3_bind_int64(statement, ++index, std::get<int64_t>(value));
    }
  }
  StatusOr<int64_t> result = 0;
  errno = 0;
  int step = sqlite3_step(statement);
  for (; step == SQLITE_ROW; step = sqlite3_step(statement)) {
    result = sqlite3_column_int64(statement, 0);
    if (on_row != nullptr) on_row({statement});
  }
  if (step != SQLITE_DONE) result = last_error_();
  sqlite3_reset(statement);
  return result;
}

void SqliteStatements::Clear() {
  for (const auto& [sql, statement] : std::exchange(prepared_, {})) sqlite3_finalize(statement);
}

}  // namespace kvasir
