// The ledger of a database: the texts and clears that imports into it have read, by their place
// (response_import.h). It has no contents.
//
// A clear must erase only the texts of its own place. With the ledger, that works even if a text and
// its clear are imported in different runs, or by way of another database.
// Thread: values and pure functions. Format: docs/dev/RECORDS.md.
#ifndef KVASIR_STORE_IMPORT_IMPORT_LEDGER_H_
#define KVASIR_STORE_IMPORT_IMPORT_LEDGER_H_

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "store/records/listed_record.h"

namespace kvasir {

// The rows of each place.
using ImportLedger = std::map<std::string, std::vector<std::string>>;

// A row does not keep the record's outbox.
std::string EncodeLedgerRow(const ListedRecord& record);
StatusOr<ListedRecord> DecodeLedgerRow(std::string_view row);

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_IMPORT_LEDGER_H_
