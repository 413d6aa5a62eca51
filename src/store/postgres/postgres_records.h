// PostgresRecords: stored responses in a PostgreSQL database, which any number of servers share.
//
// The database's transactions order all changes (postgres_functions.h). No response is cached or
// queued here. So a response that was acknowledged is committed, and a lookup during an outage
// fails, and does not report "not found". Only unfinished erasures wait in this process. They are
// retried, and their responses are hidden meanwhile.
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
    std::string address;  // From PostgresAddress.
    // Sets the quota for all servers. 0 keeps a quota that was set before, and otherwise means no
    // limit. A quota of exactly 1 GiB is not kept, because new tables begin with that value.
    uint64_t max_bytes = 0;
    // The local SQLite tables in which unfinished erasures survive a restart (WaitingErasures).
    // Without any, those erasures end with the process.
    std::vector<RecordTable::Options> outboxes;
    std::optional<BlockCodec::Key> key;                // `--store-key`; nullopt encrypts nothing.
    std::function<void(const std::string& line)> log;  // Must be set.
  };

  explicit PostgresRecords(Options options) : options_(std::move(options)) {}

  // Call it at the start. It does what PostgresDatabase::CheckAccess does, and sets the quota. An
  // outage is no error.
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
  // The database's time of the unfinished clear with this name; 0 if there is none.
  StatusOr<TimeUs> WaitingStamp(const std::string& name);
  Status Put(Record record, const std::string& text, TimeUs used_at, RecordResult* result);
  RecordResult Erase(std::vector<Erasure> erasures, TimeUs now);
  StatusOr<TimeUs> DatabaseStamp(Erasure* erasure);  // Its time on the database's clock.
  StatusOr<bool> EraseSome(Erasure* erasure);  // Deletes one batch. True once nothing is left.
  bool RepeatErasure();  // Retries one unfinished erasure. True if it made progress.
  Status SetQuota();
  bool TendDatabase();  // One step of background work. True if more is left.
  // After a failed write, inserts and deletes a row to see if writes work again.
  void ProbeWrites();
  void SetTime(TimeUs now);  // Updates `steady_minus_unix_`.

  const Options options_;
  const RecordCodec codec_{options_.key};
  const RecordCodec unencrypted_codec_{std::nullopt};  // For responses from before the store key.
  WaitingErasures waiting_{options_.outboxes, codec_.Name("outbox", options_.address)};
  PostgresDatabase database_{options_.url, options_.address};
  bool must_set_quota_ = true;
  // A quota that would evict responses takes effect only after an hour. This is the waiting quota
  // of which the log has warned; 0 if there is none.
  uint64_t warned_quota_ = 0;
  // ProbeWrites imitates the last response: its hashes, and its size up to a limit.
  Record probe_;
  int64_t probe_bytes_ = 0;
  // Added to a Unix time of this machine, it gives that moment on the machine's steady clock.
  TimeUs steady_minus_unix_ = 0;
  RecordNumbers numbers_;
  RecordLog log_{options_.log};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_RECORDS_H_
