// ListedRecord: what a listing tells about a record (record.h), which is all but a text's content.
// Thread: a value.
#ifndef KVASIR_STORE_RECORDS_LISTED_RECORD_H_
#define KVASIR_STORE_RECORDS_LISTED_RECORD_H_

#include <cstdint>
#include <string>

#include "store/records/record.h"

namespace kvasir {

struct ListedRecord {
  // The record with an empty `sealed`. So only `is_text` tells a text from a tombstone.
  Record header;
  bool is_text = false;
  uint64_t bytes = 0;  // The room that a text takes in its store.
  // Identifies the remote store to which the record must still be sent; empty if there is none.
  std::string outbox = {};

  bool is_deletion() const { return !is_text && header.cleared().empty(); }
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_LISTED_RECORD_H_
