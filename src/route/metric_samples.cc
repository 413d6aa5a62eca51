#include "route/metric_samples.h"

#include <algorithm>
#include <charconv>
#include <iomanip>
#include <sstream>

namespace kvasir {

std::vector<GaugeSample> SamplesOf(std::string_view metrics, std::string_view name,
                                   double max_value) {
  constexpr size_t kNone = std::string_view::npos;
  std::vector<GaugeSample> samples;
  for (size_t at = 0; (at = metrics.find(name, at)) != kNone; at += name.size()) {
    std::string_view line = metrics.substr(at + name.size());
    line = line.substr(0, line.find('\n'));
    const bool is_sample = (at == 0 || metrics[at - 1] == '\n') && line.find_first_of("{ ") == 0;
    if (!is_sample) continue;
    GaugeSample sample = {line.substr(0, line.starts_with('{') ? line.rfind('}') + 1 : 0), -1};
    line.remove_prefix(sample.labels.size());
    line.remove_prefix(std::min(line.find_first_not_of(' '), line.size()));
    std::from_chars(line.data(), line.data() + line.size(), sample.value);
    if (sample.value >= 0 && sample.value <= max_value) samples.push_back(sample);
  }
  return samples;
}

std::string LabelOfSample(const GaugeSample& sample, std::string_view name) {
  std::istringstream labels{std::string(sample.labels)};
  std::string found, value;
  // Each label follows a brace or a comma.
  while (std::getline(labels.ignore(), found, '=') && labels >> std::quoted(value)) {
    if (found == name) return value;
  }
  return "";
}

}  // namespace kvasir
