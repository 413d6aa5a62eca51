// PostgresRecords: stored responses in a PostgreSQL database, which any number of servers share.
//
// The database's transactions decide (postgres_schema.h). No text is cached or queued here, so an
// acknowledged text is committed, and an outage is a failure, never a miss. Only erasures that failed
// wait in a local table, and are repeated.
// Thread: as RecordKeeper.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/growing_pause.h"
#include "store/postgres/postgres_connection.h"
#include "store/records/record_codec.h"
#include "store/records/record_keeper.h"
#include "store/records/record_table.h"

namespace kvasir {

class PostgresRecords final : public RecordKeeper {
 public:
  struct Options {
    std::string url;
    std::string address;     // From PostgresAddress.
    uint64_t max_bytes = 0;  // Sets the quota for all servers; 0 keeps it.
    RecordTable::Options outbox;
    std::optional<BlockCodec::Key> key;
    std::function<void(const std::string& line)> log;
  };

  explicit PostgresRecords(Options options) : options_(std::move(options)) {}

  // Fails if the database is up but refuses the login or the schema. An outage is no error.
  Status CheckAccess();

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override;
  void Flush(TimeUs now) override;
  RecordNumbers numbers() const override { return numbers_; }
  bool is_shared() const override { return true; }

 private:
  using Rows = PostgresConnection::Rows;

  Status Get(const Record& client, const std::vector<std::string>& ids, RecordResult* result);
  Status Put(Record record, const std::string& text, TimeUs used_at);
  RecordResult Erase(std::vector<Record> tombstones, TimeUs now);
  StatusOr<bool> EraseSome(const Record& tombstone, TimeUs now);
  std::optional<Record> WaitingErasure();
  bool RepeatErasure(TimeUs now);

  StatusOr<Rows> Query(const char* sql, PostgresConnection::Values values = {});
  Status Connect();

  const Options options_;
  const RecordCodec codec_{options_.key};
  const std::string outbox_name_ = codec_.Name("outbox", options_.address);
  RecordTable outbox_{options_.outbox};
  PostgresConnection connection_{options_.url};
  bool must_set_quota_ = options_.max_bytes != 0;

  // After a failure to reach the database, requests fail at once for a while.
  GrowingPause pause_{100'000, 2'000'000};
  TimeUs refused_until_ = 0;  // A refused statement counts as a problem until then.
  RecordNumbers numbers_;
  RecordLog log_{options_.log};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_
