// The forms that traces have as tables and in spreadsheets: CSV rows, numbers and dates as text.
// Thread: pure functions; a TraceDates belongs to one thread.
// Source: RFC 4180.
#ifndef KVASIR_SIM_TRACE_TABLE_H_
#define KVASIR_SIM_TRACE_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

// The cells of one line, without their quotes and the blanks around them. A blank as `separator`
// stands for any run of blanks. kInvalidArgument: a quote is not closed.
StatusOr<std::vector<std::string>> SplitRow(std::string_view line, char separator);

// The number in a cell, with a decimal point or comma; nullopt if the cell is something else.
// kInvalidArgument: a number such as 1.200, whose mark may also separate thousands.
StatusOr<std::optional<double>> CellNumber(std::string_view cell, char separator, bool is_count);

// Reads the dates of one trace. A date without a zone is in UTC.
class TraceDates {
 public:
  // `day_first`: how to read 01/02/2024.
  explicit TraceDates(bool day_first) : day_first_(day_first) {}

  // Nanoseconds since 1970; nullopt if `text` is no date with a time.
  std::optional<int64_t> Read(std::string_view text);

  // Whether the order of day and month has mattered.
  bool used_order() const { return used_order_; }

 private:
  bool day_first_;
  bool used_order_ = false;
  std::string format_;  // That of the last date, which the next one probably has too.
};

}  // namespace kvasir

#endif  // KVASIR_SIM_TRACE_TABLE_H_
