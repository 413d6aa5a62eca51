#include "store/import/import_ledger.h"

#include <optional>
#include <utility>

#include "base/strings.h"

namespace kvasir {

// A row has the format of a record, with a text's size in place of its content.
std::string EncodeLedgerRow(const ListedRecord& record) {
  Record row = record.header;
  if (record.is_text) row.sealed = std::to_string(record.bytes);
  return row.Encode();
}

StatusOr<ListedRecord> DecodeLedgerRow(std::string_view row) {
  std::optional<Record> header = Record::Decode(row);
  if (!header.has_value()) return Internal("a row of the table of imports is damaged; delete it");
  const std::string size = std::exchange(header->sealed, {});
  return ListedRecord{.header = *std::move(header),
                      .is_text = !size.empty(),
                      .bytes = ParseNumber<uint64_t>(size).value_or(0)};
}

}  // namespace kvasir
