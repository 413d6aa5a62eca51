#include "sim/trace.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <nlohmann/json.hpp>
#include <numeric>
#include <optional>
#include <utility>

#include "base/counted.h"
#include "base/json.h"
#include "base/strings.h"
#include "sim/trace_table.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxTraceTokens = 10'000'000;  // The longest request.
// Unix time in the year 2096. In microseconds and a thousand times slower it still fits TimeUs.
constexpr int64_t kMaxTimestampMs = 4'000'000'000'000;
constexpr uint64_t kMaxOwnIds = uint64_t{1} << 28;  // 2 GiB.
constexpr size_t kMaxTitleLines = 30;               // Above the names of a table's columns.

enum TraceField : uint8_t { kTimestamp, kInputLength, kOutputLength, kHashIds, kTraceFieldCount };
constexpr std::array<const char*, kTraceFieldCount> kTraceFieldNames = {
    "timestamp", "input_length", "output_length", "hash_ids"};
// Unix time in seconds, from the year 2001 to 2096.
constexpr double kMinUnixSeconds = 1e9, kMaxUnixSeconds = 4e9;
// The members of one request; null: absent.
using TraceFields = std::array<const SortedJson*, kTraceFieldCount>;

std::optional<TraceField> FieldNamed(std::string_view name) {
  constexpr std::pair<std::string_view, TraceField> kNames[] = {{"timestamp", kTimestamp},
                                                                {"timestampms", kTimestamp},
                                                                {"inputlength", kInputLength},
                                                                {"contexttokens", kInputLength},
                                                                {"inputtokens", kInputLength},
                                                                {"prompttokens", kInputLength},
                                                                {"outputlength", kOutputLength},
                                                                {"generatedtokens", kOutputLength},
                                                                {"outputtokens", kOutputLength},
                                                                {"completiontokens", kOutputLength},
                                                                {"hashids", kHashIds}};
  const std::string bare = BareName(name);
  for (const auto& [known, field] : kNames) {
    if (bare == known) return field;
  }
  return std::nullopt;
}

// Only the Qwen Bailian traces have this member. They count seconds from their beginning.
bool IsOfBailian(std::string_view name) { return BareName(name) == "parentchatid"; }

// Also 600.0, as far as a double holds every whole number.
std::optional<uint64_t> WholeNumber(const SortedJson& json) {
  if (json.is_number_unsigned()) return json.get<uint64_t>();
  const double value = json.is_number_float() ? json.get<double>() : -1.0;
  if (value < 0 || value >= 0x1p53 || value != std::floor(value)) return std::nullopt;
  return static_cast<uint64_t>(value);
}

// A whole number from `least` to kMaxTraceTokens; `least` if the member is absent.
StatusOr<uint32_t> TokenCount(const TraceFields& fields, TraceField field, uint64_t least) {
  const SortedJson* const member = fields[field];
  if (member == nullptr) return static_cast<uint32_t>(least);
  const uint64_t count = WholeNumber(*member).value_or(UINT64_MAX);
  if (count < least || count > kMaxTraceTokens) {
    return InvalidArgument("\"{}\" must be a count of tokens from {} to {}, is {}",
                           kTraceFieldNames[field], least, kMaxTraceTokens,
                           member->is_number() ? DumpSortedJson(*member) : member->type_name());
  }
  return static_cast<uint32_t>(count);
}

// Numbers such as 1.23457E+11 may have lost digits, and different ids would then be equal.
bool HasExponent(std::string_view text) {
  return std::adjacent_find(text.begin(), text.end(), [](char a, char b) {
           return a >= '0' && a <= '9' && (b == 'e' || b == 'E');
         }) != text.end();
}

Status ReadBlocks(const SortedJson& ids, bool rounded, std::vector<uint64_t>* blocks) {
  if (!ids.is_array()) {
    return InvalidArgument("\"hash_ids\" must be an array, is {}", ids.type_name());
  }
  blocks->reserve(ids.size());
  for (const SortedJson& id : ids) {
    const std::optional<uint64_t> number = WholeNumber(id);
    if (!number.has_value() || (rounded && id.is_number_float())) {
      return InvalidArgument(
          "hash_ids[{}] must be a whole number from 0 to {}, with all its digits", blocks->size(),
          UINT64_MAX);
    }
    blocks->push_back(*number);
  }
  return OkStatus();
}

// Takes the next line that is neither blank nor a comment; false at the end. Counts lines.
bool TakeLine(std::string_view& text, std::string_view* line, size_t* number) {
  while (!text.empty()) {
    *line = text.substr(0, text.find('\n'));
    text.remove_prefix(std::min(line->size() + 1, text.size()));
    ++*number;
    const std::string_view start = TrimLeft(*line);
    // A row may begin with an error of a spreadsheet, such as #N/A.
    const bool is_comment = start.starts_with("# ") || start.starts_with("//") ||
                            start.starts_with("```") ||
                            (start.starts_with('#') && start.find_first_of(",;\t|") == start.npos);
    if (!start.empty() && !is_comment) return true;
  }
  return false;
}

// The line of a table that names its columns.
struct TraceColumns {
  static std::optional<TraceColumns> Of(std::string_view line) {
    for (const char separator : {',', ';', '\t', '|', ' '}) {
      TraceColumns columns{separator,
                           SplitRow(line, separator).value_or(std::vector<std::string>())};
      for (size_t i = columns.names.size(); i-- > 0;) {
        if (const auto field = FieldNamed(columns.names[i])) columns.places[*field] = i;
      }
      if (columns.places[kInputLength].has_value()) return columns;
    }
    return std::nullopt;
  }

  char separator = ',';
  std::vector<std::string> names;
  std::array<std::optional<size_t>, kTraceFieldCount> places{};
};

// One pass over a trace, with one order of day and month.
class TraceReader {
 public:
  TraceReader(uint32_t block_tokens, TraceNeeds needs, bool day_first)
      : block_tokens_(block_tokens), needs_(needs), dates_(day_first) {}

  // After an error, line() is where it was.
  Status Read(std::string_view text) {
    KV_RETURN_IF_ERROR(ReadAnyForm(text));
    ConvertToSeconds();
    return OkStatus();
  }

  size_t line() const { return line_; }
  bool used_order() const { return dates_.used_order(); }
  std::vector<TraceEntry>& entries() { return entries_; }

 private:
  Status ReadAnyForm(std::string_view text) {
    if (TrimLeft(text).starts_with('[')) {
      const SortedJson all = ReadSortedJson(text);
      rounded_ = HasExponent(text);
      if (all.is_array() && (all.empty() || all[0].is_object())) return ReadArray(all);
    }
    std::string_view rest = text, first;
    size_t first_number = 0;
    if (!TakeLine(rest, &first, &first_number)) return OkStatus();
    const char start = TrimLeft(first).front();
    return start == '{' || start == '[' ? ReadJsonLines(text) : ReadTable(text);
  }

  // Until here, start_s has the numbers of the timestamps, whose unit only the whole trace shows.
  void ConvertToSeconds() {
    if (has_dates_.value_or(true)) return;
    const auto [first, last] = std::ranges::minmax_element(entries_, {}, &TraceEntry::start_s);
    const bool may_be_seconds = !names_ms_ && last->start_s < kMaxUnixSeconds;
    if (may_be_seconds && (is_bailian_ || first->start_s >= kMinUnixSeconds)) return;
    for (TraceEntry& entry : entries_) entry.start_s /= 1000.0;
  }

  Status ReadArray(const SortedJson& all) {
    for (const SortedJson& request : all) {
      ++line_;
      KV_RETURN_IF_ERROR(WithPrefix(AddObject(request), fmt::format("request {}", line_)));
    }
    return OkStatus();
  }

  Status ReadJsonLines(std::string_view text) {
    for (std::string_view line; TakeLine(text, &line, &line_);) {
      const SortedJson request = ReadSortedJson(line);
      if (request.is_discarded()) {
        // This slower parser says what is wrong. It counts lines from the start of `line`.
        const Status cause = jinja::ParseJson(line).status();
        const std::string_view message = MessageOf(cause);
        return InvalidArgument(
            "not JSON ({:.200}); write each request as one object in one line",
            message.substr(message.find("column ") == message.npos ? 0 : message.find("column ")));
      }
      rounded_ = HasExponent(line);
      KV_RETURN_IF_ERROR(AddObject(request));
    }
    return OkStatus();
  }

  Status ReadTable(std::string_view text) {
    std::optional<TraceColumns> columns;
    std::string_view line;
    for (size_t i = 0; !columns && i < kMaxTitleLines && TakeLine(text, &line, &line_); ++i) {
      if (!line.starts_with('{')) columns = TraceColumns::Of(line);
    }
    if (!columns.has_value()) {
      line_ = 1;
      return InvalidArgument(
          "not JSON, and not a table whose first lines name its columns, such as "
          "timestamp,input_length,output_length or TIMESTAMP,ContextTokens,GeneratedTokens");
    }
    is_bailian_ = std::ranges::any_of(columns->names, IsOfBailian);
    if (const std::optional<size_t> place = columns->places[kTimestamp])
      names_ms_ = BareName(columns->names[*place]) == "timestampms";
    while (TakeLine(text, &line, &line_)) {
      KV_ASSIGN_OR_RETURN(std::vector<std::string> cells, SplitRow(line, columns->separator));
      rounded_ = HasExponent(line);
      // Spreadsheets write empty rows, and joined files repeat the names.
      const bool empty = std::all_of(cells.begin(), cells.end(), [](const std::string& cell) {
        return cell.find_first_not_of("-:") == cell.npos;
      });
      if (!empty && cells != columns->names) KV_RETURN_IF_ERROR(AddRow(*columns, std::move(cells)));
    }
    return OkStatus();
  }

  Status AddObject(const SortedJson& request) {
    if (!request.is_object())
      return InvalidArgument("must be an object, is {}", request.type_name());
    TraceFields fields{};
    for (const auto& member : request.items()) {
      const std::optional<TraceField> field = FieldNamed(member.key());
      if (field && (fields[*field] == nullptr || member.key() == kTraceFieldNames[*field])) {
        fields[*field] = &member.value();
        if (*field == kTimestamp) names_ms_ = BareName(member.key()) == "timestampms";
      }
      is_bailian_ = is_bailian_ || IsOfBailian(member.key());
    }
    return Add(fields);
  }

  Status AddRow(const TraceColumns& columns, std::vector<std::string> cells) {
    while (cells.size() > columns.names.size() && cells.back().empty()) cells.pop_back();
    if (cells.size() > columns.names.size()) {
      return InvalidArgument("has {} cells for {}; put cells that contain '{}' in quotes",
                             cells.size(), Counted(columns.names.size(), "column"),
                             columns.separator);
    }
    cells.resize(columns.names.size());
    std::array<SortedJson, kTraceFieldCount> values;
    TraceFields fields{};
    for (const TraceField field : {kTimestamp, kInputLength, kOutputLength, kHashIds}) {
      const std::optional<size_t> place = columns.places[field];
      if (!place.has_value() || (field == kHashIds && cells[*place].empty())) continue;
      StatusOr<SortedJson> value = CellValue(columns, field, cells[*place]);
      if (!value.ok()) return WithPrefix(value.status(), columns.names[*place]);
      values[field] = *std::move(value);
      fields[field] = &values[field];
    }
    return Add(fields);
  }

  static StatusOr<SortedJson> CellValue(const TraceColumns& columns, TraceField field,
                                        const std::string& cell) {
    if (cell.empty()) return InvalidArgument("the cell is empty");
    if (field == kHashIds) {
      const SortedJson ids = ReadSortedJson(cell.front() == '[' ? cell : "[" + cell + "]");
      if (!ids.is_array()) return InvalidArgument("write the ids as in [1, 2, 7]");
      return ids;
    }
    KV_ASSIGN_OR_RETURN(const std::optional<double> number,
                        CellNumber(cell, columns.separator, field != kTimestamp));
    if (field != kTimestamp && !number) return InvalidArgument("'{:.40}' is not a number", cell);
    if (!number.has_value()) return SortedJson(cell);
    const bool from_azure =
        BareName(columns.names[*columns.places[kInputLength]]) == "contexttokens" &&
        BareName(columns.names[*columns.places[field]]) == "timestamp";
    if (!from_azure || *number >= 1e12) return SortedJson(*number);
    // Azure writes dates, so another program has made this number. Only Unix time shows its unit.
    if (*number >= kMinUnixSeconds && *number < kMaxUnixSeconds) return SortedJson(*number * 1000);
    return InvalidArgument(
        "the unit of {} is unknown; write dates such as 2023-11-16 18:15:46.68, or milliseconds "
        "in a column timestamp_ms",
        cell);
  }

  // Seconds for a date, and otherwise the number as it is.
  StatusOr<double> TimeOf(const SortedJson& timestamp) {
    const bool is_date = timestamp.is_string();
    const std::optional<int64_t> date =
        is_date ? dates_.Read(timestamp.get_ref<const std::string&>()) : std::nullopt;
    if (!date.has_value() && !timestamp.is_number()) {
      return InvalidArgument(
          "\"timestamp\" must be a number, is {}{}; write milliseconds, or a date with a time such "
          "as 2023-11-16 18:15:46.68",
          timestamp.type_name(), is_date ? fmt::format(" {:.40}", DumpSortedJson(timestamp)) : "");
    }
    if (has_dates_.value_or(is_date) != is_date) {
      return InvalidArgument("\"timestamp\" is a date in some lines and a number in others");
    }
    // Counted from the first date, because a double does not hold Unix time to the microsecond.
    if (!std::exchange(has_dates_, is_date).has_value()) first_date_ = date.value_or(0);
    if (date.has_value()) return static_cast<double>(*date - first_date_) / 1e9;
    const double ms = timestamp.get<double>();
    if (!(ms >= 0 && ms <= kMaxTimestampMs)) {
      return InvalidArgument("\"timestamp\" must be milliseconds from 0 to {}, is {}",
                             kMaxTimestampMs, DumpSortedJson(timestamp));
    }
    return ms;
  }

  Status Add(const TraceFields& fields) {
    for (const TraceField field : {kTimestamp, kInputLength, kOutputLength}) {
      if (needs_ == TraceNeeds::kAll && fields[field] == nullptr) {
        return InvalidArgument("has no \"{}\"", kTraceFieldNames[field]);
      }
    }
    if (fields[kHashIds] == nullptr && fields[kInputLength] == nullptr) {
      return InvalidArgument("has no \"hash_ids\" and no \"input_length\"");
    }
    TraceEntry entry;
    entry.line = line_;
    if (fields[kTimestamp] != nullptr) {
      KV_ASSIGN_OR_RETURN(entry.start_s, TimeOf(*fields[kTimestamp]));
    }
    KV_ASSIGN_OR_RETURN(entry.input_tokens, TokenCount(fields, kInputLength, 1));
    KV_ASSIGN_OR_RETURN(entry.output_tokens, TokenCount(fields, kOutputLength, 0));
    const uint64_t want = (uint64_t{entry.input_tokens} + block_tokens_ - 1) / block_tokens_;
    entry.has_ids = fields[kHashIds] != nullptr;
    if (!entries_.empty() && entry.has_ids != entries_[0].has_ids) {
      return InvalidArgument("has {}\"hash_ids\", unlike the first request; all or none need them",
                             entry.has_ids ? "" : "no ");
    }
    if (entry.has_ids) {
      KV_RETURN_IF_ERROR(ReadBlocks(*fields[kHashIds], rounded_, &entry.blocks));
    } else if (own_ids_ + want <= kMaxOwnIds) {
      entry.blocks.resize(want);
      std::iota(entry.blocks.begin(), entry.blocks.end(), std::exchange(own_ids_, own_ids_ + want));
    } else {
      return InvalidArgument("the trace has over {} blocks; give a part of it", kMaxOwnIds);
    }
    if (fields[kInputLength] != nullptr && entry.blocks.size() != want) {
      return InvalidArgument("{} for {} in blocks of {}, want {} (--trace-block)",
                             Counted(entry.blocks.size(), "hash_id"),
                             Counted(entry.input_tokens, "token"), block_tokens_, want);
    }
    entries_.push_back(std::move(entry));
    return OkStatus();
  }

  const uint32_t block_tokens_;
  const TraceNeeds needs_;
  TraceDates dates_;
  std::optional<bool> has_dates_;
  bool names_ms_ = false;  // The member is called timestamp_ms.
  bool is_bailian_ = false;
  int64_t first_date_ = 0;
  uint64_t own_ids_ = 0;
  bool rounded_ = false;  // The text of the request has a number with an exponent.
  size_t line_ = 0;
  std::vector<TraceEntry> entries_;
};

void OrderByTime(std::vector<TraceEntry>* trace) {
  std::stable_sort(trace->begin(), trace->end(),
                   [](const TraceEntry& a, const TraceEntry& b) { return a.start_s < b.start_s; });
  const double first_s = trace->front().start_s;
  for (TraceEntry& entry : *trace) entry.start_s -= first_s;
}

// Dates such as 01/02/2024 are read both ways. Only one way may work, or both must give the same.
StatusOr<std::vector<TraceEntry>> ReadEntries(std::string_view text, const std::string& path,
                                              uint32_t block_tokens, TraceNeeds needs) {
  TraceReader month_first(block_tokens, needs, /*day_first=*/false);
  const Status status = month_first.Read(text);
  if (status.ok() && !month_first.used_order()) return std::move(month_first.entries());
  TraceReader day_first(block_tokens, needs, /*day_first=*/true);
  const Status other = day_first.Read(text);
  if (!status.ok() && !other.ok()) {
    const size_t line = std::max(month_first.line(), day_first.line());
    return WithPrefix(line == month_first.line() ? status : other,
                      fmt::format("{}:{}", path, line));
  }
  for (size_t i = 0; status.ok() && other.ok() && i < day_first.entries().size(); ++i) {
    const TraceEntry& entry = day_first.entries()[i];
    if (entry.start_s == month_first.entries()[i].start_s) continue;
    return InvalidArgument(
        "{}:{}: the day or the month could come first; write dates as 2023-11-16", path,
        entry.line);
  }
  return std::move((status.ok() ? month_first : day_first).entries());
}

}  // namespace

StatusOr<std::vector<TraceEntry>> ParseTrace(std::string_view text, const std::string& path,
                                             uint32_t block_tokens, TraceNeeds needs) {
  KV_ASSIGN_OR_RETURN(std::vector<TraceEntry> trace, ReadEntries(text, path, block_tokens, needs));
  if (trace.empty()) return InvalidArgument("{}: no request in it", path);
  if (needs == TraceNeeds::kAll) OrderByTime(&trace);
  return trace;
}

}  // namespace kvasir
