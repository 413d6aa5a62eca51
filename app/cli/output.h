// Output: formatted text on standard output, without exceptions.
//
// fmt::print throws when a write fails (a full disk, a reader that left). Here a failure is left in
// the stream's error flag: main() reports that of standard output at the end. Commands that
// want to stop earlier check OutputFailed().
// Thread: any; the text of one call stays together.
#ifndef KVASIR_APP_CLI_OUTPUT_H_
#define KVASIR_APP_CLI_OUTPUT_H_

#include <algorithm>
#include <cstdio>
#include <string>
#include <utility>
#include <vector>

#include "base/control_characters.h"
#include "io/log.h"

namespace kvasir {

// True once a write to standard output has failed.
inline bool OutputFailed() { return std::ferror(stdout) != 0; }

template <typename... Args>
void PrintOut(fmt::format_string<Args...> format, Args&&... args) {
  Write(stdout, fmt::format(format, std::forward<Args>(args)...));
}

using TableRows = std::vector<std::vector<std::string>>;

// Columns from `first_number_column` on are aligned to the right. One that is empty below the first
// row is left out. REQUIRES: there is a row, and all have the same size.
inline void PrintColumns(TableRows rows, size_t first_number_column = SIZE_MAX) {
  std::vector<std::string> lines(rows.size());
  for (size_t column = 0; column < rows.front().size(); ++column) {
    const auto is_empty = [column](const auto& row) { return row[column].empty(); };
    if (std::all_of(rows.begin() + 1, rows.end(), is_empty)) continue;
    size_t width = 0;
    for (std::vector<std::string>& row : rows) {
      row[column] = WithEscapedControls(row[column]);
      width = std::max(width, row[column].size());
    }
    for (size_t i = 0; i < rows.size(); ++i) {
      lines[i] += column < first_number_column ? fmt::format("{:<{}}  ", rows[i][column], width)
                                               : fmt::format("{:>{}}  ", rows[i][column], width);
    }
  }
  for (const std::string& line : lines)
    PrintOut("{}\n", line.substr(0, line.find_last_not_of(' ') + 1));
}

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_OUTPUT_H_
