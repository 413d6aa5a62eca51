#include "base/prometheus_text.h"

#include <fmt/core.h>

#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

std::string MetricNumber(double value) {
  if (std::isnan(value)) return "NaN";
  if (std::isinf(value)) return value > 0 ? "+Inf" : "-Inf";
  return fmt::format("{}", value);
}

// Help texts and label values have the same escapes, but only values escape quotes.
void AppendEscaped(std::string_view text, bool quotes, std::string* out) {
  for (const char c : text) {
    if (c == '\n' || c == '\\' || (quotes && c == '"')) out->push_back('\\');
    out->push_back(c == '\n' ? 'n' : c);
  }
}

}  // namespace

void PrometheusText::Begin(std::string_view name, MetricType type, std::string_view help) {
  Header(name, type == MetricType::kCounter ? "counter" : "gauge", help);
}

void PrometheusText::Sample(double value, const MetricLabels& labels) {
  Line("", labels, MetricNumber(value));
}

void PrometheusText::Histogram(std::string_view name, std::string_view help,
                               std::span<const double> bounds, std::span<const uint64_t> counts,
                               uint64_t count, double sum, const MetricLabels& labels) {
  KV_CHECK_GE(counts.size(), bounds.size());
  Header(name, "histogram", help);
  MetricLabels bucket = labels;
  bucket.emplace_back("le", "");
  uint64_t below = 0;
  for (size_t i = 0; i < bounds.size(); ++i) {
    below += counts[i];
    bucket.back().second = MetricNumber(bounds[i]);
    Line("_bucket", bucket, std::to_string(below));
  }
  bucket.back().second = "+Inf";
  Line("_bucket", bucket, std::to_string(count));
  Line("_sum", labels, MetricNumber(sum));
  Line("_count", labels, std::to_string(count));
}

void PrometheusText::Header(std::string_view name, std::string_view type, std::string_view help) {
  name_ = name;
  text_ += fmt::format("# HELP {} ", name);
  AppendEscaped(help, /*quotes=*/false, &text_);
  text_ += fmt::format("\n# TYPE {} {}\n", name, type);
}

void PrometheusText::Line(std::string_view suffix, const MetricLabels& labels,
                          std::string_view value) {
  KV_CHECK(!name_.empty());
  text_ += name_;
  text_ += suffix;
  char separator = '{';
  for (const auto& [name, text] : labels) {
    text_ += fmt::format("{}{}=\"", std::exchange(separator, ','), name);
    AppendEscaped(text, /*quotes=*/true, &text_);
    text_ += '"';
  }
  text_ += fmt::format("{} {}\n", labels.empty() ? "" : "}", value);
}

}  // namespace kvasir
