#include "tests/simulation/machine.h"

#include <sqlite3.h>

#include <map>
#include <vector>

#include "base/check.h"

namespace kvasir {

// These stand for steady_clock::now and system_clock::now, in nanoseconds.
int64_t SimulatedSteadyTime() asm("__wrap__ZNSt6chrono3_V212steady_clock3nowEv");
int64_t SimulatedUnixTime() asm("__wrap__ZNSt6chrono3_V212system_clock3nowEv");

int64_t SimulatedSteadyTime() {
  return 1000 *
         (MachineClock::true_time + (MachineClock::current ? MachineClock::current->waited : 0));
}

int64_t SimulatedUnixTime() {
  return 1000 *
         (MachineClock::true_time + (MachineClock::current ? MachineClock::current->skew : 0));
}

std::shared_ptr<RecordDisk> RecordDisk::Take(uint64_t quota_bytes) {
  static std::map<uint64_t, std::vector<std::shared_ptr<RecordDisk>>> disks;
  for (const auto& disk : disks[quota_bytes]) {
    if (disk.use_count() > 1) continue;
    disk->Wipe();
    return disk;
  }
  return disks[quota_bytes].emplace_back(std::make_shared<RecordDisk>(quota_bytes));
}

RecordDisk::RecordDisk(uint64_t quota_bytes)
    : table(std::make_shared<RecordTable>(RecordTable::Options{"", quota_bytes})) {
  static sqlite3* opened = nullptr;
  const auto note = +[](sqlite3* database, char**, const sqlite3_api_routines*) {
    opened = database;
    return SQLITE_OK;
  };
  if (opened == nullptr) {  // These only save time.
    sqlite3_config(SQLITE_CONFIG_SINGLETHREAD);
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    sqlite3_config(SQLITE_CONFIG_PAGECACHE, nullptr, 0, 0);
  }
  sqlite3_auto_extension(reinterpret_cast<void (*)()>(note));
  KV_CHECK(table->Merge({"opens", "the", "table", "now"}).ok());
  database_ = opened;
  sqlite3_commit_hook(
      database_, [](void* full) { return *static_cast<bool*>(full) ? 1 : 0; }, &is_full);
  sqlite3_stmt* find = nullptr;
  sqlite3_prepare_v2(database_,
                     "SELECT expires_at FROM records WHERE name = ? AND NOT is_tombstone "
                     "AND substr(sealed, -7) != CAST('corrupt' AS BLOB)",
                     -1, &find, nullptr);
  find_.reset(find, sqlite3_finalize);
  Wipe();
}

void RecordDisk::Execute(const std::string& sql) {
  const bool was_full = std::exchange(is_full, false);
  KV_CHECK_EQ(sqlite3_exec(database_, sql.c_str(), nullptr, nullptr, nullptr), SQLITE_OK);
  is_full = was_full;
}

void RecordDisk::Wipe() {
  is_full = false;
  Execute("DELETE FROM records");
}

void RecordDisk::Corrupt(const std::string& name) {
  Execute(
      fmt::format("UPDATE records SET sealed = CAST(substr(sealed, 1, length(sealed) - 7) || "
                  "'corrupt' AS BLOB) "
                  "WHERE name = CAST('{}' AS BLOB) AND NOT is_tombstone",
                  name));
}

TimeUs RecordDisk::SoundUntil(const std::string& name) const {
  sqlite3_bind_blob64(find_.get(), 1, name.data(), name.size(), SQLITE_STATIC);
  const TimeUs until =
      sqlite3_step(find_.get()) == SQLITE_ROW ? sqlite3_column_int64(find_.get(), 0) : 0;
  sqlite3_reset(find_.get());
  return until;
}

}  // namespace kvasir
