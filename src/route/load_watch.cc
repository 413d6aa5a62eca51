#include "route/load_watch.h"

#include <algorithm>
#include <array>
#include <string>

#include "route/metric_samples.h"
#include "wire/frames.h"

namespace kvasir {
namespace {

constexpr TimeUs kWithoutMetricsUs = 30'000'000;

struct LoadNames {
  std::string_view running;
  std::string_view waiting;
};
// Kvasir has vLLM's names too.
constexpr std::array<LoadNames, 5> kLoadNames = {{
    {"kvasir_engine_running_sequences", "kvasir_engine_waiting_sequences"},
    {"vllm:num_requests_running", "vllm:num_requests_waiting"},
    {"llamacpp:requests_processing", "llamacpp:requests_deferred"},
    {"sglang:num_running_reqs", "sglang:num_queue_reqs"},
    {"sglang_num_running_reqs", "sglang_num_queue_reqs"},
}};

// The sum of the samples of a metric that have `label`; nullopt if there is none. An engine with
// several replicas of its model has a sample for each.
std::optional<uint32_t> SumOfSamples(std::string_view metrics, std::string_view name,
                                     std::string_view label = "") {
  std::optional<double> sum;
  for (const GaugeSample& sample : SamplesOf(metrics, name)) {
    if (sample.labels.find(label) != std::string_view::npos) sum = sum.value_or(0) + sample.value;
  }
  if (!sum.has_value()) return std::nullopt;
  return static_cast<uint32_t>(std::min(*sum, kMaxShownRequests));
}

std::optional<uint32_t> BoundedNumberIn(const HttpHeaders& headers, const char* name) {
  const std::optional<uint64_t> number = NumberIn(headers, name);
  if (!number.has_value()) return std::nullopt;
  return std::min<uint64_t>(*number, 1 << 30);
}

}  // namespace

std::optional<EngineLoad> ReadEngineLoad(std::string_view metrics) {
  for (const LoadNames& names : kLoadNames) {
    const std::optional<uint32_t> running = SumOfSamples(metrics, names.running);
    const std::optional<uint32_t> waiting = SumOfSamples(metrics, names.waiting);
    if (!running.has_value() && !waiting.has_value()) continue;
    EngineLoad load;
    load.running = running.value_or(0);
    load.waiting = waiting.value_or(0);
    load.shares_store = SumOfSamples(metrics, "kvasir_store_up", "store=\"remote\"") > 0U;
    for (const GaugeSample& sample : SamplesOf(metrics, "kvasir_engine_utilization")) {
      load.utilization = std::max(load.utilization.value_or(0), sample.value);
    }
    return load;
  }
  return std::nullopt;
}

std::optional<TimeUs> ReportedPendingUs(const HttpHeaders& headers) {
  const std::optional<uint32_t> ms = BoundedNumberIn(headers, kPendingField);
  if (!ms.has_value()) return std::nullopt;
  return TimeUs{*ms} * 1000;
}

std::optional<FlexLoad> ReportedFlexLoad(const HttpHeaders& headers) {
  const std::optional<uint32_t> ms = BoundedNumberIn(headers, kFlexPendingField);
  if (!ms.has_value()) return std::nullopt;
  return FlexLoad{TimeUs{*ms} * 1000, BoundedNumberIn(headers, kFlexSequencesField).value_or(0)};
}

void LoadWatch::OnTime() {
  const TimeUs now = fleet_.Now();
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    // When its models are known, so is the key that it wants.
    const EngineRoster::Engine& state = fleet_.state(engine);
    const bool is_usable = state.listed && state.working && state.models.has_value();
    if (is_usable && fleet_.engine(engine).load_due_at <= now) Ask(engine);
  }
}

void LoadWatch::Ask(uint32_t engine) {
  Fleet::Engine& asked = fleet_.engine(engine);
  asked.load_due_at = kNever;
  const TimeUs asked_at = fleet_.Now();
  // The page may count any request that was in flight between the question and the reply.
  const uint64_t ended = fleet_.chooser().numbers(engine, asked_at).ended;
  const auto on_end = [=, this](const StatusOr<HttpResponse>& response) {
    std::optional<EngineLoad> load;
    if (response.ok() && response->status == 200) load = ReadEngineLoad(response->body);
    if (load.has_value()) {
      load->pending_us = ReportedPendingUs(response->headers);
      load->flex = ReportedFlexLoad(response->headers);
    }
    const TimeUs now = fleet_.Now();
    const EngineChooser::EngineNumbers numbers = fleet_.chooser().numbers(engine, now);
    const auto own = static_cast<uint32_t>(numbers.in_flight + numbers.ended - ended);
    // An engine that is too busy to reply still has its load.
    if (response.ok()) {
      fleet_.engine(engine).load = load.value_or(EngineLoad());
      fleet_.chooser().OnLoad(engine, fleet_.engine(engine).load, own, now);
    }
    // llama-server says 501 unless it is started with --metrics.
    const bool has_none =
        !load.has_value() && response.ok() && (response->status < 500 || response->status == 501);
    fleet_.engine(engine).load_due_at =
        asked_at + (has_none ? kWithoutMetricsUs : EngineLoad::kIntervalUs);
  };
  fleet_.Get(engine, "/metrics", fleet_.KeyFor(engine, asked.traits.accepted_key), on_end);
}

}  // namespace kvasir
