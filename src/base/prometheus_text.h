// PrometheusText: writes the reply to GET /metrics, for the server, the router and the storage node.
//
// A metric is its two header lines followed by all its samples. Label values may hold any text.
// Thread: one.
// Source: Prometheus documentation, "Exposition formats", text format 0.0.4.
#ifndef KVASIR_BASE_PROMETHEUS_TEXT_H_
#define KVASIR_BASE_PROMETHEUS_TEXT_H_

#include <concepts>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace kvasir {

enum class MetricType : uint8_t { kCounter, kGauge };

// Names and values, such as {{"store", "disk"}, {"node", address}}.
using MetricLabels = std::vector<std::pair<std::string_view, std::string>>;

class PrometheusText {
 public:
  static constexpr const char* kContentType = "text/plain; version=0.0.4; charset=utf-8";

  // Begins a metric. Sample adds to it until the next one begins.
  void Begin(std::string_view name, MetricType type, std::string_view help);
  void Sample(double value, const MetricLabels& labels = {});
  void Sample(std::integral auto value, const MetricLabels& labels = {}) {
    Line("", labels, std::to_string(value));
  }

  // A whole metric with one sample.
  void Counter(std::string_view name, std::string_view help, auto value,
               const MetricLabels& labels = {}) {
    Begin(name, MetricType::kCounter, help);
    Sample(value, labels);
  }
  void Gauge(std::string_view name, std::string_view help, auto value,
             const MetricLabels& labels = {}) {
    Begin(name, MetricType::kGauge, help);
    Sample(value, labels);
  }

  // A whole histogram. counts[i] of the `count` values are above bounds[i - 1] and at most
  // bounds[i]. REQUIRES: `counts` is at least as long as `bounds`.
  void Histogram(std::string_view name, std::string_view help, std::span<const double> bounds,
                 std::span<const uint64_t> counts, uint64_t count, double sum,
                 const MetricLabels& labels = {});

  std::string Take() { return std::move(text_); }

 private:
  void Header(std::string_view name, std::string_view type, std::string_view help);
  void Line(std::string_view suffix, const MetricLabels& labels, std::string_view value);

  std::string name_;  // The metric that is being written.
  std::string text_;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_PROMETHEUS_TEXT_H_
