// PostgresRecords: stored responses in a PostgreSQL database, which any number of servers share.
//
// The database's transactions decide (postgres_functions.h). No text is cached or queued here, so an
// acknowledged text is committed, and an outage is a failure, never a miss. Only unfinished erasures
// wait here. They are repeated, and hide their texts meanwhile.
// Thread: as RecordKeeper.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_

#include <functional>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "store/postgres/postgres_database.h"
#include "store/postgres/waiting_erasures.h"
#include "store/records/record_codec.h"
#include "store/records/record_keeper.h"

namespace kvasir {

class PostgresRecords final : public RecordKeeper {
 public:
  struct Options {
    std::string url;
    std::string address;     // From PostgresAddress.
    uint64_t max_bytes = 0;  // Sets the quota for all servers; 0 keeps one that was set.
    std::vector<RecordTable::Options> outboxes;  // For WaitingErasures.
    std::optional<BlockCodec::Key> key;
    std::function<void(const std::string& line)> log;
  };

  explicit PostgresRecords(Options options) : options_(std::move(options)) {}

  // Fails for a wrong login, database, setting or privilege. An outage is no error.
  Status CheckAccess();

  RecordResult Run(const RecordRequest& request, TimeUs now) override;
  bool Tend(TimeUs now) override;
  void Flush(TimeUs now) override;
  RecordNumbers numbers() const override;
  std::string address() const override { return options_.address; }
  bool is_shared() const override { return true; }

 private:
  using Erasure = WaitingErasures::Erasure;
  using Rows = PostgresDatabase::Rows;

  Status Get(const RecordCodec& codec, const Record& client, const std::vector<std::string>& ids,
             RecordResult* result);
  StatusOr<TimeUs> WaitingStamp(const std::string& name);
  Status Put(Record record, const std::string& text, TimeUs used_at, RecordResult* result);
  RecordResult Erase(std::vector<Erasure> erasures, TimeUs now);
  StatusOr<TimeUs> DatabaseStamp(Erasure* erasure);
  StatusOr<bool> EraseSome(Erasure* erasure);
  bool RepeatErasure();
  Status SetQuota();
  bool TendDatabase();
  void ProbeWrites();
  void SetTime(TimeUs now);

  const Options options_;
  const RecordCodec codec_{options_.key};
  const RecordCodec unkeyed_codec_{std::nullopt};
  WaitingErasures waiting_{options_.outboxes, codec_.Name("outbox", options_.address)};
  PostgresDatabase database_{options_.url, options_.address};
  bool must_set_quota_ = true;
  uint64_t warned_quota_ = 0;     // The lower quota that waits for its hour.
  Record probe_;                  // The names of the last text.
  int64_t probe_bytes_ = 0;       // Its size, up to a limit.
  TimeUs steady_minus_unix_ = 0;  // As of the current call.
  RecordNumbers numbers_;
  RecordLog log_{options_.log};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_
