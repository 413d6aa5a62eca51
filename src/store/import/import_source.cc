#include "store/import/import_source.h"

#include <algorithm>
#include <set>
#include <sstream>

#include "io/text_lines.h"

namespace kvasir {
namespace {

// A later clear has the name of the earlier one.
std::string LineInMark(const ListedRecord& record) {
  const Record& header = record.header;
  return record.is_text ? header.name : fmt::format("{} {}", header.name, header.stamp);
}

}  // namespace

std::string MarkOf(const MarkHead& head, std::span<const ListedRecord> records) {
  std::string mark = fmt::format("{} {}\n", head.target, head.place);
  for (const ListedRecord& record : records) mark += LineInMark(record) + "\n";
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
    const bool counts = IsReasonToImport(record) || (!mark.empty() && !record.header.is_note());
    return counts && record.header.expires_at > now && !known.contains(LineInMark(record));
  });
}

StatusOr<bool> HasResponses(ImportSource& source, TimeUs now) {
  KV_ASSIGN_OR_RETURN(const std::vector<ListedRecord> records, source.List());
  RecordsByName tombstones;
  for (const ListedRecord& record : records) {
    if (!record.is_text) KeepLatest(record.header, &tombstones);
  }
  return std::ranges::any_of(records, [&](const ListedRecord& record) {
    return record.is_text && record.header.expires_at > now && !IsErased(record.header, tombstones);
  });
}

}  // namespace kvasir
