#include "library/memory_database.h"

#include <sqlite3.h>

#include <algorithm>
#include <utility>

namespace kvasir {

MemoryDatabase::MemoryDatabase() : statements_([this] { return LastError(); }) {}

MemoryDatabase::~MemoryDatabase() {
  statements_.Clear();
  sqlite3_close(database_);
}

Status MemoryDatabase::Open(std::string_view bytes) {
  if (sqlite3_open(":memory:", &database_) != SQLITE_OK) return LastError();
  auto* const buffer = static_cast<unsigned char*>(sqlite3_malloc64(bytes.size()));
  if (buffer == nullptr && !bytes.empty()) return Internal("the search index has no memory");
  std::ranges::copy(bytes, reinterpret_cast<char*>(buffer));
  if (sqlite3_deserialize(database_, "main", buffer, std::ssize(bytes), std::ssize(bytes),
                          SQLITE_DESERIALIZE_RESIZEABLE | SQLITE_DESERIALIZE_FREEONCLOSE) !=
      SQLITE_OK) {
    return LastError();
  }
  KV_RETURN_IF_ERROR(Run("PRAGMA journal_mode = OFF").status());
  return Run("PRAGMA temp_store = MEMORY").status();  // No text may reach a temporary file.
}

void MemoryDatabase::DefineTest(const char* name, std::function<bool(int64_t)> test) {
  test_ = std::move(test);
  const auto call = [](sqlite3_context* context, int, sqlite3_value** arguments) {
    const auto& self = *static_cast<const MemoryDatabase*>(sqlite3_user_data(context));
    sqlite3_result_int(context, self.test_(sqlite3_value_int64(arguments[0])) ? 1 : 0);
  };
  sqlite3_create_function(database_, name, 1, SQLITE_UTF8, this, call, nullptr, nullptr);
}

std::string_view MemoryDatabase::bytes() const {
  sqlite3_int64 size = 0;
  const unsigned char* const start =
      sqlite3_serialize(database_, "main", &size, SQLITE_SERIALIZE_NOCOPY);
  if (start == nullptr) return {};
  return {reinterpret_cast<const char*>(start), static_cast<size_t>(size)};
}

Status MemoryDatabase::LastError() const {
  return Internal("the search index: {}", sqlite3_errmsg(database_));
}

}  // namespace kvasir
