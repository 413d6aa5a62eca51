// RecordErasure: brings one tombstone to all places of a RecordStore, and deletes its texts there.
//
// The tombstone is written first. The rest takes short steps, between which other requests run.
// If the local table refuses the tombstone, it waits in the cache, where it also hides its texts.
// Thread: that of the store.
#ifndef KVASIR_STORE_RECORDS_RECORD_ERASURE_H_
#define KVASIR_STORE_RECORDS_RECORD_ERASURE_H_

#include <optional>
#include <string>
#include <vector>

#include "store/records/record_table.h"
#include "store/records/remote_records.h"

namespace kvasir {

class RecordErasure {
 public:
  struct Places {
    RecordTable& local;
    RecordTable& cache;
    RemoteRecords& remote;
    std::string directory;  // That of `local`.
    std::string outbox;     // Empty without a remote store.
    // The outbox of `cache` for the tombstones that `local` refuses. If empty, they do not wait.
    std::string unsaved = {};
  };

  // A new clear has the `deadline` of its request. It takes a second round if it meets texts of a
  // server whose clock is ahead.
  RecordErasure(const Places& places, Record tombstone, std::optional<TimeUs> deadline);

  bool Step(TimeUs now);                       // True while more steps are needed.
  bool is_saved() const { return is_saved_; }  // In the local table, so it survives a restart.
  // These two are valid after the last step.
  const std::vector<UnconfirmedDrop>& failures() const { return delivery_.result.failures; }
  bool is_complete() const { return delivery_.result.complete; }

 private:
  void Begin();
  void End();

  const Places& places_;
  Record tombstone_;
  std::optional<TimeUs> deadline_;  // Set while a second round may follow.
  bool is_saved_ = false;
  bool is_delivered_ = false;
  Status local_status_;
  TimeUs survivor_ = 0;
  RemoteRecords::Delivery delivery_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_ERASURE_H_
