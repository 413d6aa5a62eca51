// A report as an HTML page: one file, with its style sheet and charts as SVG inside.
#include <fmt/format.h>

#include <algorithm>
#include <cmath>
#include <limits>
#include <utility>

#include "bench/report.h"

namespace kvasir {
namespace {

using Rows = std::vector<const ReportRow*>;

constexpr size_t kMaxPoints = 400;    // In the curve of a distribution.
constexpr size_t kMaxRequests = 400;  // More bars in one chart would be unreadable.

// Colours: s0 to s5 for lines and f0 to f5 for areas belong to rows.
constexpr const char* kHead = R"(<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>kvasir bench</title>
<style>
:root { color-scheme: light dark; --bg: #fff; --ink: #1c2430; --dim: #66707e; --line: #e3e7ec;
  --card: #f7f8fa; --c0: #c2417c; --c1: #d9730d; --c2: #2563c9; --c3: #0f8a5f;
  --c4: #7a4fd0; --c5: #7d6608;
  --waste: #e5484d; --good: #0f8a5f; --bad: #c02c3a; }
@media (prefers-color-scheme: dark) { :root { --bg: #14181d; --ink: #e4e8ee; --dim: #939daa;
  --line: #2b323b; --card: #1b2027; --c0: #ff8fc0; --c1: #ffab5e; --c2: #6ea8ff; --c3: #4fd1a0;
  --c4: #b79bff; --c5: #d4bb4a;
  --waste: #ff6b70; --good: #4fd1a0; --bad: #ff6b78; } }
body { margin: 0 auto; padding: 24px 20px 48px; max-width: 1400px; background: var(--bg);
  color: var(--ink); font: 15px/1.5 system-ui, sans-serif; }
h1 { font-size: 22px; margin: 0 0 4px; } h2 { font-size: 15px; margin: 0 0 8px; }
p { margin: 4px 0; } .dim { color: var(--dim); } .good { color: var(--good); }
.key { display: inline-block; width: 12px; height: 12px; border-radius: 3px; margin: 0 6px 0 0; }
.dim .key:not(:first-child) { margin-left: 14px; }
.tiles, .grid2 { display: grid; gap: 16px; margin-top: 16px; align-items: start; }
.tiles { grid-template-columns: repeat(auto-fit, minmax(210px, 1fr)); }
.grid2 { grid-template-columns: repeat(auto-fit, minmax(min(100%, 480px), 1fr)); }
.card { background: var(--card); border: 1px solid var(--line); border-radius: 8px;
  padding: 14px 16px; overflow-x: auto; }
.tall { grid-row: span 3; } .wide { margin-top: 16px; }
.big { font-size: 24px; font-weight: 600; font-variant-numeric: tabular-nums; }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums; }
th, td { padding: 3px 8px; text-align: right; white-space: nowrap; }
th:first-child, td:first-child { text-align: left; }
tr.group td { padding-top: 10px; font-weight: 600; }
tr:not(.group) td { border-bottom: 1px solid var(--line); }
svg { width: 100%; height: auto; display: block; }
.grid { stroke: var(--line); } .axis { stroke: var(--dim); fill: none; }
.label { fill: var(--dim); font-size: 11px; } .value { fill: var(--ink); }
.line { fill: none; stroke-width: 2; }
.s0 { stroke: var(--c0); } .s1 { stroke: var(--c1); } .s2 { stroke: var(--c2); }
.s3 { stroke: var(--c3); } .s4 { stroke: var(--c4); } .s5 { stroke: var(--c5); }
.sdashed { stroke: var(--ink); stroke-dasharray: 5 4; }
.f0 { fill: var(--c0); background: var(--c0); } .f1 { fill: var(--c1); background: var(--c1); }
.f2 { fill: var(--c2); background: var(--c2); } .f3 { fill: var(--c3); background: var(--c3); }
.f4 { fill: var(--c4); background: var(--c4); } .f5 { fill: var(--c5); background: var(--c5); }
.fwaste { fill: var(--waste); background: var(--waste); opacity: 0.75; }
.fdashed { background: var(--ink); }
.wait { opacity: 0.3; } .bad { fill: var(--bad); color: var(--bad); }
.tabs > input { position: absolute; opacity: 0; }
.tabs > label { display: inline-block; margin: 20px 6px 0 0; padding: 4px 14px; cursor: pointer;
  border: 1px solid var(--line); border-radius: 16px; }
.tabs > .grid2 { display: none; }
)";

std::string Escape(std::string_view text) {
  std::string out;
  for (const char c : text) {
    if (c == '&') {
      out += "&amp;";
    } else if (c == '<') {
      out += "&lt;";
    } else if (c == '>') {
      out += "&gt;";
    } else if (c == '"') {
      out += "&quot;";
    } else {
      out += c;
    }
  }
  return out;
}

// The value of the field `key`, also inside objects; an empty one when there is none of this type.
template <typename T>
const T& Get(const ReportFields& fields, const std::string& key) {
  static const T none{};
  for (const ReportField& field : fields) {
    if (field.key == key) {
      const T* const value = std::get_if<T>(&field.value);
      return value == nullptr ? none : *value;
    }
    if (const auto* object = std::get_if<ReportFields>(&field.value)) {
      const T& found = Get<T>(*object, key);
      if (&found != &none) return found;
    }
  }
  return none;
}

// Charts: the drawing area in a view box that the page scales.

constexpr double kWidth = 640.0;
constexpr double kLeft = 56.0;
constexpr double kRight = kWidth - 14.0;
constexpr double kTop = 12.0;
constexpr double kBottom = 260.0;
constexpr double kBelow = 40.0;  // For the horizontal axis.

class Scale {
 public:
  Scale(double low, double high, bool log, double from, double to)
      : low_(low), high_(high), log_(log), from_(from), to_(to) {}

  double At(double value) const {
    const double clamped = std::clamp(value, low_, high_);
    const double share = log_ ? std::log(clamped / low_) / std::log(high_ / low_)
                              : (clamped - low_) / (high_ - low_);
    return from_ + share * (to_ - from_);
  }

  // Round numbers: about five; on a logarithmic scale every decade, or 1, 2 and 5 of few decades.
  std::vector<double> Ticks() const {
    std::vector<double> ticks;
    if (!log_) {
      const double power = std::pow(10.0, std::floor(std::log10((high_ - low_) / 5.0)));
      double step = 10.0 * power;
      for (const double factor : {5.0, 2.0, 1.0}) {
        if ((high_ - low_) / (factor * power) <= 6.0) step = factor * power;
      }
      for (int i = 0; low_ + i * step <= high_ * 1.0001; ++i) ticks.push_back(low_ + i * step);
      return ticks;
    }
    const bool fine = high_ / low_ < 2e3;
    for (double power = std::pow(10.0, std::floor(std::log10(low_))); power <= high_;
         power *= 10.0) {
      for (const double tick : {power, 2.0 * power, 5.0 * power}) {
        if (tick > power && !fine) continue;
        if (tick >= low_ * 0.999 && tick <= high_ * 1.001) ticks.push_back(tick);
      }
    }
    return ticks;
  }

 private:
  double low_, high_;
  bool log_;
  double from_, to_;
};

std::string BeginSvg(double height, std::string_view label) {
  return fmt::format("<svg viewBox=\"0 0 {:g} {:g}\" role=\"img\" aria-label=\"{}\">\n", kWidth,
                     height, Escape(label));
}

std::string XAxis(const Scale& x, std::string_view label, double bottom) {
  std::string svg;
  for (const double tick : x.Ticks()) {
    svg += fmt::format(
        "<line class=\"grid\" x1=\"{0:.1f}\" x2=\"{0:.1f}\" y1=\"{1:g}\" y2=\"{2:g}\"/>"
        "<text class=\"label\" x=\"{0:.1f}\" y=\"{3:g}\" text-anchor=\"middle\">{4:g}</text>\n",
        x.At(tick), kTop, bottom, bottom + 15.0, tick);
  }
  return svg + fmt::format(
                   "<text class=\"label\" x=\"{:g}\" y=\"{:g}\" text-anchor=\"middle\">{}</text>\n",
                   (kLeft + kRight) / 2.0, bottom + 33.0, Escape(label));
}

std::string YAxis(const Scale& y, std::string_view label) {
  std::string svg;
  for (const double tick : y.Ticks()) {
    svg += fmt::format(
        "<line class=\"grid\" x1=\"{1:g}\" x2=\"{2:g}\" y1=\"{0:.1f}\" y2=\"{0:.1f}\"/>"
        "<text class=\"label\" x=\"{3:g}\" y=\"{4:.1f}\" text-anchor=\"end\">{5:g}</text>\n",
        y.At(tick), kLeft, kRight, kLeft - 6.0, y.At(tick) + 4.0, tick);
  }
  return svg + fmt::format(
                   "<text class=\"label\" transform=\"translate(13 {:g}) rotate(-90)\" "
                   "text-anchor=\"middle\">{}</text>\n",
                   (kTop + kBottom) / 2.0, Escape(label));
}

struct Curve {
  std::string name;
  std::string colour;
  std::vector<std::pair<double, double>> points;  // Ascending in x.
  bool steps = false;
  bool area = false;
};

std::string DrawCurve(const Curve& curve, const Scale& x, const Scale& y) {
  std::string path;
  for (const auto& [px, py] : curve.points) {
    if (path.empty()) {
      path += fmt::format("M{:.1f} {:.1f}", x.At(px), y.At(py));
    } else if (curve.steps) {
      path += fmt::format("H{:.1f}V{:.1f}", x.At(px), y.At(py));
    } else {
      path += fmt::format("L{:.1f} {:.1f}", x.At(px), y.At(py));
    }
  }
  if (curve.area) path += fmt::format("V{:g}H{:.1f}Z", kBottom, x.At(curve.points[0].first));
  return fmt::format("<path class=\"{}{}\" d=\"{}\"><title>{}</title></path>\n",
                     curve.area ? "f" : "line s", curve.colour, path, Escape(curve.name));
}

std::string DrawCurves(const std::vector<Curve>& curves, const ReportChart& chart, double x_max) {
  const bool log_x = chart.kind == ReportChart::Kind::kShares;
  double x_low = std::numeric_limits<double>::infinity();
  double y_max = log_x ? 100.0 : chart.y_max;  // Shares are per cent.
  for (const Curve& curve : curves) {
    for (const auto& [x, y] : curve.points) {
      if (x > 0.0) x_low = std::min(x_low, x);
      if (!log_x && chart.y_max <= 0.0) y_max = std::max(y_max, y * 1.05);
    }
  }
  if (x_max <= 0.0) return {};
  if (!log_x) {
    x_low = 0.0;
  } else if (x_max < x_low * 4.0) {  // Shows where the values lie, not how little they differ.
    x_low /= 2.0;
    x_max *= 2.0;
  }
  const Scale x(x_low, x_max, log_x, kLeft, kRight);
  const Scale y(0.0, y_max > 0.0 ? y_max : 1.0, false, kBottom, kTop);
  std::string svg = BeginSvg(kBottom + kBelow, chart.y_label + " over " + chart.x_label);
  svg += XAxis(x, chart.x_label, kBottom) + YAxis(y, chart.y_label);
  svg += fmt::format("<path class=\"axis\" d=\"M{0:g} {1:g}V{2:g}H{3:g}\"/>\n", kLeft, kTop,
                     kBottom, kRight);
  for (const Curve& curve : curves) {
    if (!curve.points.empty()) svg += DrawCurve(curve, x, y);
  }
  return svg + "</svg>\n";
}

// The curve of a distribution shows how many per cent of the values are at most x.
Curve CurveOf(const ReportChart& chart, const ReportSeries& series, const ReportRow& row) {
  Curve curve;
  curve.name = series.name.empty() ? row.name : series.name;
  curve.colour = series.colour.empty() ? row.colour : series.colour;
  curve.area = series.area;
  if (chart.kind == ReportChart::Kind::kShares) {
    const std::vector<double>& values = Get<Distribution>(row.fields, series.key).sorted();
    curve.steps = true;
    if (values.empty()) return curve;
    const size_t stride = std::max<size_t>(1, values.size() / kMaxPoints);
    curve.points.emplace_back(values.front(), 0.0);
    for (size_t i = 0; i < values.size(); i += stride) {
      curve.points.emplace_back(
          values[i], 100.0 * static_cast<double>(i + 1) / static_cast<double>(values.size()));
    }
    curve.points.emplace_back(values.back(), 100.0);
    return curve;
  }
  const std::vector<double>& x = Get<std::vector<double>>(row.fields, chart.x);
  const std::vector<double>& y = Get<std::vector<double>>(row.fields, series.key);
  curve.steps = chart.steps;
  for (size_t i = 0; i < std::min(x.size(), y.size()); ++i) {
    curve.points.emplace_back(x[i], y[i] / chart.y_unit);
  }
  return curve;
}

// Horizontal bars from 0, each with its number behind it.
std::string DrawBars(const Report& report, const ReportLine& line) {
  constexpr double kRow = 22.0;
  constexpr double kNames = 110.0;
  constexpr double kNumbers = 64.0;
  double max = 0.0;
  for (const double number : line.numbers) max = std::fmax(max, number);  // Skips NaN.
  if (max <= 0.0) return {};
  const Scale x(0.0, max, false, kNames, kWidth - kNumbers);
  std::string svg;
  double top = 2.0;
  for (size_t row = 0; row < report.rows.size(); ++row) {
    if (std::isnan(line.numbers[row])) continue;
    const double end = x.At(line.numbers[row]);
    svg += fmt::format(
        "<text class=\"label\" x=\"{:g}\" y=\"{:g}\" text-anchor=\"end\">{}</text>"
        "<rect class=\"f{}\" x=\"{:g}\" y=\"{:g}\" width=\"{:.1f}\" height=\"{:g}\" rx=\"3\"/>"
        "<text class=\"label value\" x=\"{:.1f}\" y=\"{:g}\">{}</text>\n",
        kNames - 8.0, top + 14.0, Escape(report.rows[row].name + " " + report.rows[row].set),
        report.rows[row].colour, kNames, top, std::max(end - kNames, 1.0), kRow - 4.0, end + 6.0,
        top + 14.0, line.Text(row));
    top += kRow;
  }
  return BeginSvg(top + 2.0, line.label) + svg + "</svg>\n";
}

// One horizontal bar for each request: waiting in light colour, then answering.
std::string DrawRequests(const std::vector<ReportFields>& requests, const std::string& colour,
                         double x_max_ms) {
  const size_t count = std::min(requests.size(), kMaxRequests);
  if (count == 0) return {};
  const double height = std::clamp(400.0 / static_cast<double>(count), 2.0, 12.0);
  const double bottom = kTop + height * static_cast<double>(count);
  const Scale x(0.0, x_max_ms / 1e3, false, kLeft, kRight);
  std::string svg = BeginSvg(bottom + kBelow, "requests over time");
  svg += XAxis(x, "seconds after the start of the round", bottom);
  for (size_t i = 0; i < count; ++i) {
    const auto bar = [&](double from_ms, double to_ms, const std::string& style) {
      const double left = x.At(from_ms / 1e3);
      svg += fmt::format(
          "<rect class=\"{}\" x=\"{:.1f}\" y=\"{:.1f}\" width=\"{:.1f}\" height=\"{:.1f}\"/>",
          style, left, kTop + height * static_cast<double>(i),
          std::max(x.At(to_ms / 1e3) - left, 0.5), height * 0.8);
    };
    const ReportFields& request = requests[i];
    const std::string& error = Get<std::string>(request, "error");
    const double start_ms = Get<double>(request, "start_ms");
    const double end_ms = Get<double>(request, "end_ms");
    const double first_ms = Get<double>(request, "first_token_ms");  // 0: there was no text.
    if (!error.empty()) {
      svg += "<g><title>" + Escape(error) + "</title>";
      bar(start_ms, end_ms, "bad");
    } else {
      svg += fmt::format(
          "<g><title>TTFT {:.0f} ms, latency {:.0f} ms; {} of {} prompt tokens reused, {} tokens "
          "out</title>",
          first_ms - start_ms, end_ms - start_ms, Get<uint64_t>(request, "cached_tokens"),
          Get<uint64_t>(request, "prompt_tokens"), Get<uint64_t>(request, "output_tokens"));
      bar(start_ms, first_ms > 0.0 ? first_ms : end_ms, "wait f" + colour);
      if (first_ms > 0.0) bar(first_ms, end_ms, "f" + colour);
    }
    svg += "</g>\n";
  }
  return svg + "</svg>\n";
}

std::string Card(const std::string& title, const std::string& content,
                 const char* classes = "card") {
  if (content.empty()) return {};
  return fmt::format("<div class=\"{}\"><h2>{}</h2>\n{}</div>\n", classes, Escape(title), content);
}

std::string Key(std::string_view colour, std::string_view name) {
  return fmt::format("<span class=\"key f{}\"></span>{}", colour, Escape(name));
}

std::string Legend(const std::vector<Curve>& curves) {
  if (curves.size() < 2) return {};
  std::string html = "<p class=\"dim\">";
  for (const Curve& curve : curves) html += Key(curve.colour, curve.name);
  return html + "</p>\n";
}

// The cards of a chart that shows a line of the table.
std::string LineCard(const Report& report, const ReportChart& chart,
                     const std::vector<ReportLine>& lines) {
  for (const ReportLine& line : lines) {
    if (line.key != chart.series[0].key) continue;
    if (chart.kind == ReportChart::Kind::kBars) return Card(chart.title, DrawBars(report, line));
    std::string html;
    for (size_t row = 0; row < report.rows.size(); ++row) {
      html += fmt::format("<p class=\"big\"><span class=\"key f{}\"></span>{}</p>",
                          report.rows[row].colour, line.Text(row));
    }
    if (report.shows_ratios()) html += "<p class=\"dim\">A / B = " + line.RatioText() + "</p>";
    return Card(chart.title, html);
  }
  return {};
}

// The cards of a chart of fields, for the rows of one set. Their horizontal axes are equal.
std::string RowCards(const ReportChart& chart, const Rows& rows) {
  std::string html;
  double x_max = 0.0;
  if (chart.kind == ReportChart::Kind::kRequests) {
    const std::string& key = chart.series[0].key;
    for (const ReportRow* row : rows) {
      for (const ReportFields& request : Get<std::vector<ReportFields>>(row->fields, key)) {
        x_max = std::max(x_max, Get<double>(request, "end_ms"));
      }
    }
    for (const ReportRow* row : rows) {
      const auto& requests = Get<std::vector<ReportFields>>(row->fields, key);
      html += Card(chart.title + row->name, DrawRequests(requests, row->colour, x_max));
    }
    return html;
  }
  const bool together = chart.series.size() == 1;
  std::vector<std::vector<Curve>> charts;
  std::vector<std::string> names;
  for (const ReportRow* row : rows) {
    std::vector<Curve> curves;
    for (const ReportSeries& series : chart.series) {
      curves.push_back(CurveOf(chart, series, *row));
    }
    if (curves[0].points.empty()) continue;
    x_max = std::max(x_max, curves[0].points.back().first);
    if (together && !charts.empty()) {
      charts[0].push_back(std::move(curves[0]));
    } else {
      charts.push_back(std::move(curves));
      names.push_back(together ? "" : row->name);
    }
  }
  for (size_t i = 0; i < charts.size(); ++i) {
    // The lines at the top of the page have the colours of rows that are described there.
    const bool needs_legend = !together || rows[0]->about.empty();
    html += Card(chart.title + names[i], DrawCurves(charts[i], chart, x_max) +
                                             (needs_legend ? Legend(charts[i]) : std::string()));
  }
  return html;
}

std::string Table(const Report& report) {
  std::string html = "<table>\n";
  for (const std::vector<std::string>& cells : CellsOf(report)) {
    if (cells.size() == 1) {
      html += fmt::format("<tr class=\"group\"><td colspan=\"{}\">{}</td></tr>\n",
                          report.rows.size() + 2, cells[0]);
      continue;
    }
    const char* const tag = cells[0].empty() ? "th" : "td";
    html += "<tr>";
    for (const std::string& cell : cells) html += fmt::format("<{0}>{1}</{0}>", tag, Escape(cell));
    html += "</tr>\n";
  }
  return html + "</table>\n";
}

std::string Heading(const Report& report) {
  std::string html = "<h1>" + Escape(report.title) + "</h1>\n";
  for (const std::string& line : report.lines) html += "<p>" + Escape(line) + "</p>\n";
  for (const ReportRow& row : report.rows) {
    if (row.about.empty()) continue;
    html += fmt::format("<p>{}: {}</p>\n", Key(row.colour, row.name), Escape(row.about));
  }
  html += "<p class=\"dim\">" + report.started + "</p>\n";
  std::string notes;
  for (const ReportNote& note : report.notes) {
    constexpr const char* kClasses[] = {"", "good", "bad"};
    notes += fmt::format("<p class=\"{}\">{}</p>\n", kClasses[static_cast<size_t>(note.tone)],
                         Escape(note.text));
  }
  return html + Card("Result", notes, "card wide");
}

}  // namespace

std::string ToHtml(const Report& report) {
  using Kind = ReportChart::Kind;
  std::string numbers, bars;
  const std::vector<ReportLine> lines = LinesOf(report);
  for (const ReportChart& chart : report.charts) {
    if (chart.kind == Kind::kNumbers) numbers += LineCard(report, chart, lines);
    if (chart.kind == Kind::kBars) bars += LineCard(report, chart, lines);
  }
  std::vector<std::pair<std::string, Rows>> sets;
  for (const ReportRow& row : report.rows) {
    if (sets.empty() || sets.back().first != row.set) sets.push_back({row.set, {}});
    sets.back().second.push_back(&row);
  }
  // A narrow table stands beside the charts.
  const bool beside = report.rows.size() <= 2 && sets.size() == 1;
  std::string style, tabs, panes;
  for (size_t i = 0; i < sets.size(); ++i) {
    // The buttons that choose a set are radio buttons, so they need no script.
    style += fmt::format(
        "#t{0}:checked ~ #p{0} {{ display: grid; }}\n#t{0}:checked + label {{ background: "
        "var(--ink); color: var(--bg); }}\n#t{0}:focus-visible + label {{ outline: 2px solid "
        "var(--c2); }}\n",
        i);
    tabs += fmt::format("<input type=\"radio\" name=\"set\" id=\"t{}\"{}>", i,
                        i == 0 ? " checked" : "");
    if (sets.size() > 1) {
      tabs += fmt::format("<label for=\"t{}\">{}</label>\n", i, Escape(sets[i].first));
    }
    panes += fmt::format("<div class=\"grid2\" id=\"p{}\">\n", i);
    if (beside) panes += Card("Numbers", Table(report), "card tall");
    for (const ReportChart& chart : report.charts) {
      if (chart.kind != Kind::kNumbers && chart.kind != Kind::kBars) {
        panes += RowCards(chart, sets[i].second);
      }
    }
    panes += "</div>\n";
  }
  std::string html = kHead + style + "</style></head><body>\n" + Heading(report);
  if (!numbers.empty()) html += "<div class=\"tiles\">\n" + numbers + "</div>\n";
  if (!bars.empty()) html += "<div class=\"grid2\">\n" + bars + "</div>\n";
  html += "<div class=\"tabs\">\n" + tabs + panes + "</div>\n";
  if (!beside) html += Card("Numbers", Table(report), "card wide");
  return html + "</body></html>\n";
}

}  // namespace kvasir
