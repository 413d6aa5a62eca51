// Reads samples from a page of metrics in Prometheus' text format. A sample is a line such as
//
//   kvasir_store_up{store="disk"} 1
//
// Thread: pure functions.
#ifndef KVASIR_ROUTE_METRIC_SAMPLES_H_
#define KVASIR_ROUTE_METRIC_SAMPLES_H_

#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

struct GaugeSample {
  std::string_view labels;  // A part of the page, with its braces. Empty if there are no labels.
  double value = 0;
};

inline constexpr double kMaxShownRequests = 1e6;  // A gauge that claims more is wrong.

// Returns the samples of the metric `name`, without those below 0 or above `max_value`.
std::vector<GaugeSample> SamplesOf(std::string_view metrics, std::string_view name,
                                   double max_value = kMaxShownRequests);

// Returns the value of one of a sample's labels. It is empty if the sample has none of that name.
std::string LabelOfSample(const GaugeSample& sample, std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_ROUTE_METRIC_SAMPLES_H_
