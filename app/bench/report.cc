#include "bench/report.h"

#include <fmt/chrono.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cmath>
#include <cstdio>
#include <cstring>
#include <ctime>
#include <filesystem>
#include <limits>
#include <nlohmann/json.hpp>
#include <system_error>
#include <utility>

#include "base/json.h"
#include "cli/output.h"
#include "io/save_file.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

constexpr double kUnknown = std::numeric_limits<double>::quiet_NaN();

struct {
  const char* name;
  double percent;
} constexpr kPercentiles[] = {{"p50", 50.0}, {"p95", 95.0}, {"p99", 99.0}, {"max", 100.0}};

struct JsonOf {
  Json operator()(std::monostate) const { return nullptr; }
  Json operator()(const Distribution& distribution) const {
    Json json = {{"count", distribution.sorted().size()}, {"mean", distribution.mean()}};
    for (const auto& [name, percent] : kPercentiles) json[name] = distribution.Percentile(percent);
    return json;
  }
  Json operator()(const ReportFields& fields) const {
    Json json = Json::object();
    for (const ReportField& field : fields) json[field.key] = std::visit(*this, field.value);
    return json;
  }
  Json operator()(const std::vector<ReportFields>& list) const {
    Json json = Json::array();
    for (const ReportFields& fields : list) json.push_back((*this)(fields));
    return json;
  }
  template <typename T>
  Json operator()(const T& value) const {
    return value;
  }
};

double NumberOf(const ReportValue& value) {
  if (const uint64_t* count = std::get_if<uint64_t>(&value)) return static_cast<double>(*count);
  const double* number = std::get_if<double>(&value);
  return number == nullptr ? kUnknown : *number;
}

// Enters the numbers of one row into the lines, which are created as they are met.
void AddNumbers(const ReportFields& fields, size_t row, size_t row_count,
                std::vector<ReportLine>* lines) {
  const auto add = [&](const ReportField& field, const std::string& key, const char* label,
                       double number) {
    auto line = std::find_if(lines->begin(), lines->end(),
                             [&](const ReportLine& other) { return other.key == key; });
    if (line == lines->end()) {
      line = lines->insert(line, {key, field.group, label, field.decimals,
                                  std::vector<double>(row_count, kUnknown)});
    }
    line->numbers[row] = number;
  };
  for (const ReportField& field : fields) {
    if (const auto* object = std::get_if<ReportFields>(&field.value)) {
      AddNumbers(*object, row, row_count, lines);
    } else if (*field.group == '\0') {
      continue;
    } else if (const auto* distribution = std::get_if<Distribution>(&field.value)) {
      for (const auto& [name, percent] : kPercentiles) {
        add(field, field.key + "_" + name, name, distribution->Percentile(percent));
      }
    } else {
      add(field, field.key, field.label, NumberOf(field.value));
    }
  }
}

bool IsSpecial(const std::string& path) {  // A pipe or a device.
  struct stat status;
  return ::stat(path.c_str(), &status) == 0 && !S_ISREG(status.st_mode) && !S_ISDIR(status.st_mode);
}

Status CannotWrite(const std::string& path) {
  return Internal("{}: cannot be written: {}", path, std::strerror(errno));
}

// A file that will take the place of the one at `path`, or of the one that a link there names.
StatusOr<WholeFile> NewFile(const std::string& path) {
  if (::access(path.c_str(), F_OK) == 0 && ::access(path.c_str(), W_OK) != 0) {
    return CannotWrite(path);
  }
  std::error_code error;
  const std::filesystem::path real = std::filesystem::canonical(path, error);
  StatusOr<WholeFile> file =
      WholeFile::Create(error ? path : real.string(), 0, WholeFile::Existing::kReplace);
  // Not the user's mistake, as kNotFound would be.
  if (!file.ok()) return MakeStatus(StatusCode::kInternal, MessageOf(file.status()));
  return file;
}

Status WriteText(const std::string& path, const std::string& text) {
  if (path == "-") {
    Write(stdout, text);
    return OkStatus();
  }
  return SaveFile(path, text);
}

}  // namespace

Distribution::Distribution(std::vector<double> values) : sorted_(std::move(values)) {
  std::sort(sorted_.begin(), sorted_.end());
}

double Distribution::mean() const {
  double sum = 0.0;
  for (const double value : sorted_) sum += value;
  return sum / static_cast<double>(sorted_.size());
}

double Distribution::Percentile(double percent) const {
  if (sorted_.empty()) return kUnknown;
  const double rank = std::ceil(percent / 100.0 * static_cast<double>(sorted_.size()));
  return sorted_[static_cast<size_t>(std::max(rank, 1.0)) - 1];
}

std::string ReportLine::Text(size_t row) const {
  return std::isnan(numbers[row]) ? "-" : fmt::format("{:.{}f}", numbers[row], decimals);
}

double ReportLine::ratio() const {
  return numbers.size() == 2 && numbers[1] > 0.0 ? numbers[0] / numbers[1] : kUnknown;
}

std::string ReportLine::RatioText() const {
  return std::isnan(ratio()) ? "-" : fmt::format("{:.3g}", ratio());
}

std::vector<ReportLine> LinesOf(const Report& report) {
  std::vector<ReportLine> lines;
  for (size_t row = 0; row < report.rows.size(); ++row) {
    AddNumbers(report.rows[row].fields, row, report.rows.size(), &lines);
  }
  return lines;
}

std::vector<std::vector<std::string>> CellsOf(const Report& report) {
  std::vector<std::vector<std::string>> cells(1, {""});
  bool sets = false;
  for (const ReportRow& row : report.rows) {
    cells[0].push_back(row.name);
    sets = sets || !row.set.empty();
  }
  if (report.shows_ratios()) cells[0].push_back(report.rows[0].name + " / " + report.rows[1].name);
  if (sets) {
    cells.push_back({""});
    for (const ReportRow& row : report.rows) cells[1].push_back(row.set);
  }
  std::string group;
  for (const ReportLine& line : LinesOf(report)) {
    if (line.group != group) cells.push_back({group = line.group});
    std::vector<std::string>& texts = cells.emplace_back(1, line.label);
    for (size_t row = 0; row < report.rows.size(); ++row) texts.push_back(line.Text(row));
    if (report.shows_ratios()) texts.push_back(line.RatioText());
  }
  return cells;
}

std::string ToTable(const Report& report) {
  std::string text;
  for (const std::string& line : report.lines) text += line + "\n";
  for (const ReportRow& row : report.rows) {
    if (!row.about.empty()) text += fmt::format("{}  {}\n", row.name, row.about);
  }
  text += "\n";
  const std::vector<std::vector<std::string>> table = CellsOf(report);
  size_t width = 7;
  for (const std::vector<std::string>& cells : table) {
    for (size_t i = 1; i < cells.size(); ++i) width = std::max(width, cells[i].size());
  }
  for (const std::vector<std::string>& cells : table) {
    text += cells.size() == 1 ? cells[0] : fmt::format("  {:<24}", cells[0]);
    for (size_t i = 1; i < cells.size(); ++i) text += fmt::format("{:>{}}", cells[i], width + 2);
    text += "\n";
  }
  text += "\n";
  for (const ReportNote& note : report.notes) text += note.text + "\n";
  return text;
}

std::string ToJson(const Report& report) {
  const JsonOf json_of;
  Json json;
  if (!report.started.empty()) json["started"] = report.started;
  json["kvasir_version"] = KVASIR_VERSION;
  json["interrupted"] = report.interrupted;
  json.update(json_of(report.facts));
  Json& rows = json[report.rows_key] = Json::array();
  for (const ReportRow& row : report.rows) rows.push_back(json_of(row.fields));
  if (report.has_ratios) {
    Json& ratios = json["ratios"] = nullptr;
    for (const ReportLine& line : LinesOf(report)) {
      if (report.shows_ratios()) ratios[line.key] = line.ratio();
    }
  }
  return DumpJson(json, 1) + "\n";
}

std::string UtcTime() {
  return fmt::format("{:%Y-%m-%dT%H:%M:%SZ}", fmt::gmtime(std::time(nullptr)));
}

void AddHtmlOption(Options& options, std::optional<std::string>* path) {
  options.Add("--html", path, "Write a page with tables and charts; - is standard output")
      .Type("FILE")
      .CommandLineOnly();
}

Status CheckReportFiles(const std::optional<std::string>& json,
                        const std::optional<std::string>& html) {
  if (json == "-" && html == "-") {
    return InvalidArgument("--json and --html: only one can go to standard output");
  }
  for (const auto& [option, path] : {std::pair("--json", json), std::pair("--html", html)}) {
    if (!path.has_value() || path == "-") continue;
    if (path->empty()) {
      return InvalidArgument("{} needs the name of a file, or - for standard output", option);
    }
    if (!IsSpecial(*path)) {
      KV_RETURN_IF_ERROR(NewFile(*path).status());  // Leaves nothing behind.
    } else if (::access(path->c_str(), W_OK) != 0) {
      return CannotWrite(*path);
    }
  }
  return OkStatus();
}

Status WriteReport(const Report& report, const std::optional<std::string>& json,
                   const std::optional<std::string>& html) {
  // A program that reads standard output wants nothing else there.
  if (json != "-" && html != "-") Write(stdout, ToTable(report));
  if (html.has_value()) KV_RETURN_IF_ERROR(WriteText(*html, ToHtml(report)));
  if (json.has_value()) KV_RETURN_IF_ERROR(WriteText(*json, ToJson(report)));
  return OkStatus();
}

}  // namespace kvasir
