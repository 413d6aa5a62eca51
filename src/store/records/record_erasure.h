// RecordErasure: brings one tombstone to all places of a RecordStore, and deletes its texts there.
//
// The tombstone is written first. The rest takes short steps, between which other requests run.
// Thread: that of the store.
#ifndef KVASIR_STORE_RECORDS_RECORD_ERASURE_H_
#define KVASIR_STORE_RECORDS_RECORD_ERASURE_H_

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
  };

  // A new clear takes a second round if it meets texts of a server whose clock is ahead.
  RecordErasure(const Places& places, Record tombstone, bool is_new);

  bool Step(TimeUs now);  // True while more steps are needed.
  // These two are valid after the last step.
  const std::vector<UnconfirmedDrop>& failures() const { return delivery_.result.failures; }
  bool is_complete() const { return delivery_.result.complete; }

 private:
  void Begin();

  const Places& places_;
  Record tombstone_;
  bool may_repeat_;
  bool is_kept_ = false;  // The local table has the tombstone, so failures are retried.
  bool is_delivered_ = false;
  Status local_status_;
  TimeUs survivor_ = 0;
  RemoteRecords::Delivery delivery_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_RECORD_ERASURE_H_
