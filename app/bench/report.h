// Report: what a benchmark measured, written as a table for the terminal, as a JSON object, and as
// an HTML page with charts that needs neither a script nor the network.
//
// A report compares rows, such as two servers or four cache strategies. Each row is a list of
// fields; all three outputs are made from these fields, and charts name the fields that they draw.
// To drop a column, delete its field. Plain values. Thread: any.
#ifndef KVASIR_APP_BENCH_REPORT_H_
#define KVASIR_APP_BENCH_REPORT_H_

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "base/status.h"
#include "cli/options.h"

namespace kvasir {

// Measurements of one kind, such as the latencies of all requests.
class Distribution {
 public:
  Distribution() = default;
  explicit Distribution(std::vector<double> values);

  const std::vector<double>& sorted() const { return sorted_; }
  double mean() const;  // NaN if there are no values.
  // A value that occurred (nearest rank). `percent` is in (0, 100]. NaN if there are no values.
  double Percentile(double percent) const;

  friend bool operator==(const Distribution&, const Distribution&) = default;

 private:
  std::vector<double> sorted_;
};

struct ReportField;
using ReportFields = std::vector<ReportField>;
using ReportValue = std::variant<std::monostate,  // Unknown: null in JSON, "-" in tables.
                                 bool, uint64_t, double, std::string,
                                 std::vector<double>,         // A series, for curves.
                                 Distribution,                // Tables show p50, p95, p99, max.
                                 ReportFields,                // An object.
                                 std::vector<ReportFields>>;  // A list of objects.

struct ReportField {
  std::string key;  // The member's name in JSON; charts use it too.
  ReportValue value;
  // Only fields with a group are in tables, as a line below the group's heading.
  const char* group = "";
  const char* label = "";
  int decimals = 0;

  friend bool operator==(const ReportField&, const ReportField&) = default;
};

template <typename T>
ReportValue ValueIf(bool known, T value) {
  return known ? ReportValue(std::move(value)) : ReportValue();
}

struct ReportRow {
  std::string name;   // "paged". Heads the row's column in tables.
  std::string set;    // "f16". Rows of one set follow each other. The page shows the curves of one
                      // set at a time. May be empty.
  std::string about;  // One line above the table. May be empty.
  std::string colour = "0";  // "0" to "5".
  ReportFields fields;
};

// A curve or an area of a chart, or the only thing that the chart shows.
struct ReportSeries {
  std::string key;          // Name of a field. Numbers and bars name a table row: "ttft_ms_p95".
  std::string name = {};    // In the legend, if the chart has several series.
  std::string colour = {};  // "waste" or "dashed"; empty: the row's.
  bool area = false;        // Filled down to the axis. Later series cover earlier ones.
};

struct ReportChart {
  enum class Kind : uint8_t {
    kNumbers,   // A line of the table in large type.
    kBars,      // A line of the table as one bar for each row.
    kShares,    // Distributions: the percentage of values up to each value.
    kCurves,    // Series over the series `x`. Several of them: a chart for each row.
    kRequests,  // A chart for each row, from a list of objects with start_ms, first_token_ms,
                // end_ms and error: when each request waited and when it was answered.
  };
  Kind kind = Kind::kNumbers;
  std::string title;
  std::vector<ReportSeries> series;
  // For curves.
  std::string x = {};
  std::string x_label = {};
  std::string y_label = {};
  double y_unit = 1.0;  // Values are divided by it.
  double y_max = 0.0;   // In that unit; 0: the largest value.
  bool steps = false;   // Draw a staircase.
};

struct ReportNote {
  enum class Tone : uint8_t { kPlain, kGood, kBad };
  std::string text;
  Tone tone = Tone::kPlain;
};

struct Report {
  std::string title;               // Title of the page.
  std::vector<std::string> lines;  // What was measured, and on what.
  std::string started;             // UtcTime() at the start; may be empty.
  bool interrupted = false;
  ReportFields facts;    // Members of the JSON object, beside the rows.
  std::string rows_key;  // The rows' name in JSON.
  std::vector<ReportRow> rows;
  bool has_ratios = false;  // With two rows: also show the first row's numbers over the second's.
  std::vector<ReportNote> notes;  // Conclusions and errors.
  std::vector<ReportChart> charts;

  bool shows_ratios() const { return has_ratios && rows.size() == 2; }
};

// One line of the table: a number of every row.
struct ReportLine {
  std::string key;  // "output_tokens"; for a distribution "ttft_ms_p95".
  std::string group;
  std::string label;
  int decimals = 0;
  std::vector<double> numbers;  // By row; NaN: unknown.

  std::string Text(size_t row) const;
  double ratio() const;  // NaN: unknown.
  std::string RatioText() const;
};
std::vector<ReportLine> LinesOf(const Report& report);

// The table: headings, then each group's name (a line of one cell) and its lines.
std::vector<std::vector<std::string>> CellsOf(const Report& report);

std::string ToTable(const Report& report);
std::string ToJson(const Report& report);
std::string ToHtml(const Report& report);  // report_page.cc

// "2026-01-02T03:04:05Z"
std::string UtcTime();

void AddHtmlOption(Options& options, std::optional<std::string>* path);

// Checks that the files can be written, so that a long benchmark does not fail at its end. "-"
// means standard output and is allowed for only one of the files.
Status CheckReportFiles(const std::optional<std::string>& json,
                        const std::optional<std::string>& html);
// Writes the files, each whole or not at all, and prints the table unless a file goes to standard
// output.
Status WriteReport(const Report& report, const std::optional<std::string>& json,
                   const std::optional<std::string>& html);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_REPORT_H_
