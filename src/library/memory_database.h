// MemoryDatabase: an SQLite database in one buffer, whose memory returns to the system afterwards.
// It has no journal, so it must not be used after a write has failed. Thread: one at a time.
#ifndef KVASIR_LIBRARY_MEMORY_DATABASE_H_
#define KVASIR_LIBRARY_MEMORY_DATABASE_H_

#include <cstdint>
#include <functional>
#include <string_view>

#include "base/status.h"
#include "store/sqlite_statements.h"

namespace kvasir {

class MemoryDatabase {
 public:
  MemoryDatabase();
  ~MemoryDatabase();

  // `bytes` are empty, or were those of another one. REQUIRES: it is the first call.
  Status Open(std::string_view bytes);
  // Gives SQL a function of one integer, with this name. REQUIRES: at most one call.
  void DefineTest(const char* name, std::function<bool(int64_t)> test);
  // As SqliteStatements::Run.
  StatusOr<int64_t> Run(std::string_view sql, SqliteStatements::Values values = {},
                        const SqliteStatements::OnRow& on_row = nullptr) {
    return statements_.Run(database_, sql, values, on_row);
  }
  // Valid until the next write. REQUIRES: no transaction is open.
  std::string_view bytes() const;

 private:
  Status LastError() const;

  sqlite3* database_ = nullptr;
  SqliteStatements statements_;
  std::function<bool(int64_t)> test_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_MEMORY_DATABASE_H_
