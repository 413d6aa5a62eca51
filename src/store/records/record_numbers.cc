#include "store/records/record_numbers.h"

#include <fmt/core.h>

#include "base/byte_size.h"
#include "base/counted.h"

namespace kvasir {

void RecordNumbers::AppendTo(PrometheusText* out) const {
  out->Gauge("kvasir_responses_up", "1 if responses can be stored, read and erased",
             problem.empty() ? 1 : 0);
  out->Gauge("kvasir_responses_bytes", "Bytes of the quota that stored responses use", bytes);
  out->Gauge("kvasir_responses_limit_bytes", "Quota for stored responses", limit_bytes);
  out->Counter("kvasir_responses_displaced_total", "Stored responses that the quota has displaced",
               displaced_count);
  out->Counter("kvasir_responses_expired_total", "Stored responses that have expired",
               expired_count);
  out->Counter("kvasir_responses_corrupt_total", "Reads of a corrupt copy of a stored response",
               corrupt_count);
  out->Counter("kvasir_responses_dropped_tombstones_total",
               "Erasures that were forgotten early, because there were too many",
               dropped_tombstone_count);
}

std::string NewDatabaseLine(const std::string& address) {
  return fmt::format(
      "created a database for stored responses in {}; `kvasir import` copies those of another "
      "place "
      "into it",
      address);
}

void RecordLog::Note(const RecordNumbers& numbers, TimeUs now) {
  constexpr TimeUs kQuietUs = 600'000'000;  // A full quota displaces something all the time.
  if (!log_) return;
  if (std::exchange(logged_.problem, numbers.problem).empty() != numbers.problem.empty()) {
    log_(numbers.problem.empty() ? "responses are stored again"
                                 : "warning: responses cannot be stored in " + numbers.problem);
  }
  if (now < quiet_until_ || numbers.displaced_count == logged_.displaced_count) return;
  log_(fmt::format("the quota of {} for stored responses is full, and has displaced {}",
                   ShownBytes(numbers.limit_bytes),
                   Counted(numbers.displaced_count - logged_.displaced_count, "response")));
  logged_.displaced_count = numbers.displaced_count;
  quiet_until_ = now + kQuietUs;
}

}  // namespace kvasir
