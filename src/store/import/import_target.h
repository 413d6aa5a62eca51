// ImportTarget: the database into which an import copies. Servers may use it meanwhile.
//
// It also keeps a *ledger* with the headers of each source's texts and clears. So a clear reaches the
// copies of its own source and no other text, even if the two come in different runs.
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

  // A header is from Record::Encode, and `place` stands for its source.
  virtual Status AddToLedger(const std::string& place, std::span<const std::string> headers) = 0;
  // REQUIRES: AddToLedger has succeeded.
  virtual StatusOr<std::vector<std::string>> ReadLedger(const std::string& place) = 0;
  // Adds the tombstones, and deletes their texts.
  virtual Status Erase(std::span<const Record> tombstones) = 0;
  // Leaves out the texts that are erased or have no room. A known text takes the later expiry.
  // REQUIRES: the store key opens them.
  virtual Status Add(std::span<const Record> texts) = 0;
  // The store key opens a sound text of the result. Its stamp may differ from the original's.
  virtual StatusOr<std::vector<Record>> Find(const RecordQuery& query) = 0;
};

std::unique_ptr<ImportTarget> OpenSqliteTarget(const RecordTable::Options& table);
StatusOr<std::unique_ptr<ImportTarget>> OpenPostgresTarget(const PostgresRecords::Options& options);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_IMPORT_TARGET_H_
