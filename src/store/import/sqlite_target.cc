// The ImportTarget for a server's own table.
#include <chrono>
#include <thread>

#include "base/clock.h"
#include "store/import/import_target.h"

namespace kvasir {
namespace {

constexpr std::string_view kSqliteLedger =
    "CREATE TABLE IF NOT EXISTS imports(place, header, PRIMARY KEY(place, header)) WITHOUT ROWID";

// SQLite has no queue for its lock: a server that waits tries again every 100 ms. So it would never find
// a gap between the import's transactions, unless the import pauses for longer than that.
constexpr TimeUs kImportTurnUs = 500'000;
constexpr std::chrono::milliseconds kServersTurn{150};

class SqliteTarget final : public ImportTarget {
 public:
  explicit SqliteTarget(const RecordTable::Options& table) : table_(table), ledger_(table.folder) {}

  Status AddToLedger(const std::string& place, std::span<const std::string> headers) override {
    TakeTurns();
    return ledger_.Transact(RecordDatabase::Purpose::kStore, [&] {
      KV_RETURN_IF_ERROR(ledger_.Do(kSqliteLedger));
      for (const std::string& header : headers)
        KV_RETURN_IF_ERROR(
            ledger_.Do("INSERT OR IGNORE INTO imports VALUES (?, ?)", {place, header}));
      return OkStatus();
    });
  }

  StatusOr<std::vector<std::string>> ReadLedger(const std::string& place) override {
    std::vector<std::string> headers;
    const auto add = [&](const RecordDatabase::Row& row) { headers.push_back(row.Bytes(0)); };
    KV_RETURN_IF_ERROR(
        ledger_.Read("SELECT header FROM imports WHERE place = ?", {place}, add).status());
    return headers;
  }

  // The texts of deletions go first, because a sweep would take a transaction for each.
  Status Erase(std::span<const Record> tombstones) override {
    TakeTurns();
    KV_RETURN_IF_ERROR(table_.Remove(tombstones));
    KV_RETURN_IF_ERROR(table_.MergeWithoutDisplacing(tombstones));
    for (const Record& tombstone : tombstones) {
      for (bool has_more = true; has_more;) {
        TakeTurns();
        KV_ASSIGN_OR_RETURN(has_more, table_.Sweep(tombstone.name));
      }
    }
    return OkStatus();
  }

  Status Add(std::span<const Record> texts) override {
    TakeTurns();
    return table_.MergeWithoutDisplacing(texts);
  }

  StatusOr<std::vector<Record>> Find(const RecordQuery& query) override {
    return table_.Find(query);
  }

 private:
  void TakeTurns() {
    if (SteadyClock().Now() < turn_began_at_ + kImportTurnUs) return;
    std::this_thread::sleep_for(kServersTurn);
    turn_began_at_ = SteadyClock().Now();
  }

  TimeUs turn_began_at_ = SteadyClock().Now();
  RecordTable table_;
  RecordDatabase ledger_;  // A second connection to the same file.
};

}  // namespace

std::unique_ptr<ImportTarget> OpenSqliteTarget(const RecordTable::Options& table) {
  return std::make_unique<SqliteTarget>(table);
}

}  // namespace kvasir
