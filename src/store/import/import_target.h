// ImportTarget: the database into which `kvasir import` copies stored responses. Servers may use it
// meanwhile.
//
// A *text* is a stored response, and a *tombstone* records an erasure (store/records/record.h).
// Beside those, the target keeps a *ledger* of what it has imported (import_ledger.h).
// Thread: one; calls wait for disk and network.
#ifndef KVASIR_STORE_IMPORT_IMPORT_TARGET_H_
#define KVASIR_STORE_IMPORT_IMPORT_TARGET_H_

#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "store/postgres/postgres_records.h"
#include "store/records/record_table.h"

namespace kvasir {

class ImportTarget {
 public:
  virtual ~ImportTarget() = default;

  // Adds texts and clears to the ledger of `place`, the id of the store from which they come
  // (response_import.h). Each header is from EncodeLedgerRow.
  virtual Status AddToLedger(const std::string& place, std::span<const std::string> headers) = 0;
  // Returns the headers that this and earlier imports have added for `place`.
  // REQUIRES: AddToLedger has succeeded.
  virtual StatusOr<std::vector<std::string>> ReadLedger(const std::string& place) = 0;
  // Adds the tombstones, and deletes their texts.
  virtual Status Erase(std::span<const Record> tombstones) = 0;
  // Adds the texts, except those that are erased or have no room. A text that the database has
  // already takes the later expiry. Leaving a text out is no error, so check the result with Find.
  // REQUIRES: RecordCodec::Open succeeds for them with the target's store key.
  virtual Status Add(std::span<const Record> texts) = 0;
  // Returns the records that exist. RecordCodec::Open succeeds for a text unless it is damaged, but
  // its `stamp` may differ from the original's.
  virtual StatusOr<std::vector<Record>> Find(const RecordQuery& query) = 0;
};

std::unique_ptr<ImportTarget> OpenSqliteTarget(const RecordTable::Options& table);
StatusOr<std::unique_ptr<ImportTarget>> OpenPostgresTarget(const PostgresRecords::Options& options);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_IMPORT_TARGET_H_
