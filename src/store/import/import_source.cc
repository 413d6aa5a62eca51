#include "store/import/import_source.h"

#include <algorithm>
#include <set>
#include <sstream>

#include "io/text_file.h"

namespace kvasir {
namespace {

// A later clear has the name of the earlier one.
std::string LineInMark(const Record& record) {
  return record.is_tombstone() ? fmt::format("{} {}", record.name, record.stamp) : record.name;
}

}  // namespace

std::string MarkOf(const MarkHead& head, std::span<const ListedRecord> records) {
  std::string mark = fmt::format("{} {}\n", head.target, head.place);
  for (const Record& record : records) mark += LineInMark(record) + "\n";
  return mark;
}

MarkHead HeadOfMark(const std::string& mark) {
  MarkHead head;
  std::istringstream(mark) >> head.target >> head.place;
  return head;
}

StatusOr<bool> AwaitsImport(ImportSource& source, TimeUs now) {
  KV_ASSIGN_OR_RETURN(const std::string mark, source.ReadMark());
  KV_ASSIGN_OR_RETURN(const std::vector<ListedRecord> records, source.ListNames());
  const std::vector<std::string_view> lines = TrimmedLines(mark);
  const std::set<std::string_view> known(lines.begin(), lines.end());
  return std::ranges::any_of(records, [&](const ListedRecord& record) {
    const bool counts = record.is_reason_to_import() || (!mark.empty() && !record.is_note());
    return counts && record.expires_at > now && !known.contains(LineInMark(record));
  });
}

}  // namespace kvasir
