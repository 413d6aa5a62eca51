#include "route/children/child_metrics.h"

#include <map>
#include <memory>
#include <string_view>
#include <vector>

#include "base/prometheus_text.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

// The format wants all samples of a metric together, below one head.
class MergedMetrics {
 public:
  // `label` is as `model="a"`, or empty.
  void Add(std::string_view text, std::string_view label) {
    std::string* metric = nullptr;
    bool is_first = false;
    for (const std::string_view line : TrimmedLines(text)) {
      if (line.starts_with("# HELP ")) {
        const std::string name(line.substr(7, line.find(' ', 7) - 7));
        is_first = !metrics_.contains(name);
        metric = name.starts_with("kvasir_api_key_") ? nullptr : &metrics_[name];
      }
      const size_t end = line.find_first_of("{ ");
      if (metric == nullptr || end == std::string_view::npos) continue;
      if (line.starts_with('#') || label.empty()) {
        if (is_first) *metric += fmt::format("{}\n", line);
        continue;
      }
      *metric += fmt::format("{}{{{}{}{}\n", line.substr(0, end), label,
                             line[end] == '{' ? "," : "} ", line.substr(end + 1));
    }
  }

  std::string Text() const {
    std::string text;
    for (const auto& [name, lines] : metrics_) text += lines;
    return text;
  }

 private:
  std::map<std::string, std::string> metrics_;  // The lines, by name.
};

std::string LabelOfModel(const std::string& name) {
  PrometheusText text;  // It knows the escapes.
  text.Gauge("any", "", 0, {{"model", name}});
  const std::string lines = text.Take();
  const size_t begin = lines.find('{') + 1;
  return lines.substr(begin, lines.rfind('}') - begin);
}

// The metric that a ready model has itself.
std::string ClearsOfSleepingModel(uint64_t count) {
  PrometheusText text;
  text.Gauge("kvasir_store_pending_clears", "Clears that the store has not confirmed yet", count,
             {{"store", "remote"}});
  return text.Take();
}

}  // namespace

void ReadChildMetrics(const ModelHost& host, Fleet& fleet, std::optional<uint32_t> only,
                      const std::function<void(std::string text)>& done) {
  std::vector<uint32_t> engines = host.Engines();
  const auto merged = std::make_shared<MergedMetrics>();
  for (const uint32_t engine : engines) {
    const uint64_t count = host.pending_clears(engine);
    if (count == 0 || host.is_ready(engine) || engine != only.value_or(engine)) continue;
    merged->Add(ClearsOfSleepingModel(count),
                only.has_value() ? "" : LabelOfModel(host.name(engine)));
  }
  std::erase_if(engines, [&](uint32_t engine) {
    return !host.is_ready(engine) || engine != only.value_or(engine);
  });
  if (engines.empty()) return done(merged->Text());
  const auto awaited = std::make_shared<size_t>(engines.size());
  for (const uint32_t engine : engines) {
    const std::string label = only.has_value() ? "" : LabelOfModel(host.name(engine));
    fleet.Get(engine, "/metrics", fleet.engine(engine).traits.accepted_key,
              [=](const StatusOr<HttpResponse>& response) {
                if (response.ok() && response->status == 200) merged->Add(response->body, label);
                if (--*awaited == 0) done(merged->Text());
              });
  }
}

}  // namespace kvasir
