// The state of a store of responses, for /health and the metrics. Thread: a value.
#ifndef KVASIR_STORE_RECORDS_RECORD_NUMBERS_H_
#define KVASIR_STORE_RECORDS_RECORD_NUMBERS_H_

#include <cstdint>
#include <functional>
#include <string>
#include <utility>

#include "base/clock.h"
#include "base/prometheus_text.h"

namespace kvasir {

struct RecordNumbers {
  std::string problem = {};  // Why responses cannot be stored, read or erased; empty if they can.
  uint64_t bytes = 0;        // The stored responses, with a fixed overhead for each.
  // The quota. SQLite without a quota reports what its disk has room for. 0: not known yet.
  uint64_t limit_bytes = 0;
  // The rest are totals since this process started.
  uint64_t displaced_count = 0;  // Responses that were evicted because the quota was full.
  uint64_t expired_count = 0;
  uint64_t corrupt_count = 0;  // Times that a corrupt response was read.
  // Tombstones, which record erasures (record.h), that were dropped early for lack of room.
  uint64_t dropped_tombstone_count = 0;

  void AppendTo(PrometheusText* out) const;
};

// What a server logs when it has created its database.
std::string NewDatabaseLine(const std::string& address);

// Logs when a problem begins or ends, and, at most every ten minutes, how many responses were
// evicted. Thread: one.
class RecordLog {
 public:
  explicit RecordLog(std::function<void(const std::string& line)> log) : log_(std::move(log)) {}
  // Logs what has changed since the numbers of the earlier calls.
  void Note(const RecordNumbers& numbers, TimeUs now);

 private:
  const std::function<void(const std::string& line)> log_;  // May be empty.
  RecordNumbers logged_;                                    // What the log has reported so far.
  TimeUs quiet_until_ = 0;  // No further evictions are logged before this time.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_NUMBERS_H_
