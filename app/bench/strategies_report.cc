#include "bench/strategies_report.h"

#include <algorithm>
#include <chrono>
#include <map>
#include <utility>

namespace kvasir {
namespace {

constexpr double kMiB = 1024.0 * 1024.0;
constexpr size_t kMaxSamples = 500;  // In a series over time.

// A number at the ends of all steps.
struct OverSteps {
  template <typename Value>
  OverSteps(const std::vector<StrategySample>& samples, Value value) {
    for (const StrategySample& sample : samples) {
      const double now = static_cast<double>(value(sample));
      mean += now / static_cast<double>(samples.size());
      peak = std::max(peak, now);
    }
  }
  double mean = 0.0;
  double peak = 0.0;
};

// Measured times, which differ from run to run.
ReportFields Times(const StrategyOutcome& outcome, const LoadSummary& load) {
  const std::chrono::duration<double, std::milli> lock_wait = outcome.lock_waits.time;
  return {{"requests_s", load.PerSecond(load.succeeded), "throughput", "requests/s", 2},
          {"output_tok_s", load.PerSecond(load.output_tokens), "throughput", "output tokens/s", 1},
          {"ttft_ms_p50", load.first_token.Percentile(50), "latency, ms", "TTFT p50"},
          {"ttft_ms_p95", load.first_token.Percentile(95), "latency, ms", "TTFT p95"},
          {"gap_ms_p99", load.gap.Percentile(99), "latency, ms", "inter-token p99", 1},
          {"lock_wait_ms", lock_wait.count()},
          {"lock_waits", outcome.lock_waits.count}};
}

// These repeat exactly.
ReportFields Counts(const StrategyOutcome& outcome) {
  using S = StrategySample;
  constexpr const char* kAtOnce = "concurrent requests";
  constexpr const char* kMemory = "KV memory, MiB";
  constexpr const char* kShares = "KV memory, %";
  constexpr const char* kTokens = "tokens";
  constexpr const char* kEvents = "events";
  const std::vector<S>& samples = outcome.samples;
  const OverSteps running(samples, [](const S& s) { return s.running; });
  const OverSteps waiting(samples, [](const S& s) { return s.waiting; });
  const OverSteps reserved(samples, [](const S& s) { return s.usage.reserved / kMiB; });
  const OverSteps used(samples, [](const S& s) { return s.usage.used / kMiB; });
  const OverSteps wasted(samples, [](const S& s) { return s.usage.wasted() / kMiB; });
  const OverSteps evictable(samples, [](const S& s) { return s.usage.evictable / kMiB; });
  const double wasted_share = reserved.mean > 0.0 ? wasted.mean / reserved.mean : 0.0;
  const double peak_tokens =
      used.peak * kMiB / static_cast<double>(std::max<uint64_t>(outcome.bytes_per_token, 1));
  uint64_t evictions = 0;
  for (const uint64_t blocks : outcome.kv.evictions) evictions += blocks;
  return {
      {"most_at_once", running.peak, kAtOnce, "most"},
      {"mean_at_once", running.mean, kAtOnce, "mean", 2},
      {"mean_waiting", waiting.mean, kAtOnce, "waiting, mean", 2},
      {"reserved_mib_mean", reserved.mean, kMemory, "reserved, mean", 2},
      {"reserved_mib_peak", reserved.peak, kMemory, "reserved, peak", 2},
      {"used_mib_mean", used.mean, kMemory, "used, mean", 2},
      {"used_mib_peak", used.peak, kMemory, "used, peak", 2},
      {"wasted_mib_mean", wasted.mean, kMemory, "wasted, mean", 2},
      {"wasted_mib_peak", wasted.peak, kMemory, "wasted, peak", 2},
      {"evictable_mib_mean", evictable.mean, kMemory, "evictable, mean", 2},
      {"wasted_percent", 100.0 * wasted_share, kShares, "wasted, of reserved", 2},
      {"reused_tokens", outcome.scheduler.cached_tokens, kTokens, "prefix cache hits"},
      {"computed_tokens", outcome.scheduler.computed_tokens, kTokens, "computed"},
      {"peak_tokens", static_cast<uint64_t>(peak_tokens), kTokens, "held at once, most"},
      {"steps", outcome.scheduler.steps, kEvents, "steps"},
      {"preemptions", outcome.scheduler.preemptions, kEvents, "preemptions"},
      {"dedupe_waits", outcome.scheduler.dedupe_waits, kEvents, "waits for another's KV"},
      {"copies", outcome.kv.copies, kEvents, "copies on write, blocks"},
      {"evictions", evictions, kEvents, "evictions, blocks"},
  };
}

ReportFields Timeline(const std::vector<StrategySample>& samples) {
  ReportFields fields;
  const size_t stride = std::max<size_t>(1, (samples.size() + kMaxSamples - 1) / kMaxSamples);
  const auto add = [&](const char* key, auto value) {
    std::vector<double> values;
    for (size_t i = 0; i < samples.size(); i += stride) {
      values.push_back(static_cast<double>(value(samples[i])));
    }
    fields.push_back({key, std::move(values)});
  };
  using S = StrategySample;
  add("step", [&](const S& s) { return &s - samples.data() + 1; });
  add("t_s", [](const S& s) { return s.end_s; });
  add("running", [](const S& s) { return s.running; });
  add("waiting", [](const S& s) { return s.waiting; });
  add("reserved_bytes", [](const S& s) { return s.usage.reserved; });
  add("used_bytes", [](const S& s) { return s.usage.used; });
  add("evictable_bytes", [](const S& s) { return s.usage.evictable; });
  add("needed_bytes", [](const S& s) { return s.usage.reserved - s.usage.evictable; });
  return fields;
}

}  // namespace

std::string StrategyRow::name() const {
  return fmt::format("{} {}", KvStrategyName(strategy), KvTypesName(types));
}

void KeepMedian(StrategyRow* row) {
  if (!row->ok()) return;
  std::vector<StrategyOutcome>& rounds = row->rounds;
  for (const StrategyOutcome& round : rounds) {
    if (round.interrupted || Counts(round) == Counts(rounds[0])) continue;
    row->problem = "two rounds of the same load have different counts: this is a bug";
    return;
  }
  const auto middle = rounds.begin() + static_cast<ptrdiff_t>((rounds.size() - 1) / 2);
  std::nth_element(rounds.begin(), middle, rounds.end(),
                   [](const StrategyOutcome& a, const StrategyOutcome& b) {
                     return a.load.wall_s < b.load.wall_s;
                   });
  rounds = {std::move(*middle)};
}

ReportRow ToReportRow(const StrategyRow& row) {
  ReportRow result;
  result.name = KvStrategyName(row.strategy);
  result.set = KvTypesName(row.types);
  result.colour = std::to_string(static_cast<int>(row.strategy));
  result.fields = {{"strategy", result.name},
                   {"kv_type", result.set},
                   {"problem", ValueIf(!row.ok(), row.problem)}};
  if (!row.ok()) return result;
  const StrategyOutcome& outcome = row.rounds[0];
  const LoadSummary load = Summarise({outcome.load});
  std::vector<ReportFields> requests;
  for (const LoadRecord& record : outcome.load.records) requests.push_back(FieldsOf(record));
  const ReportFields fields = {{"kv_bytes_per_token", outcome.bytes_per_token},
                               {"times", Times(outcome, load)},
                               {"counts", Counts(outcome)},
                               {"ttft_ms", load.first_token},
                               {"gap_ms", load.gap},
                               {"latency_ms", load.latency},
                               {"requests", std::move(requests)},
                               {"timeline", Timeline(outcome.samples)}};
  result.fields.insert(result.fields.end(), fields.begin(), fields.end());
  return result;
}

std::vector<ReportChart> StrategyCharts(double budget_mib) {
  using Kind = ReportChart::Kind;
  ReportChart at_once{Kind::kCurves, "Concurrent requests", {{"running"}}, "t_s", "seconds",
                      "requests"};
  at_once.steps = true;
  return {
      {Kind::kBars, "Throughput, requests/s", {{"requests_s"}}},
      {Kind::kBars, "Peak concurrent requests", {{"most_at_once"}}},
      {Kind::kBars, "Tokens held at once, most", {{"peak_tokens"}}},
      {Kind::kBars, "Reserved and empty, % of reserved", {{"wasted_percent"}}},
      at_once,
      {Kind::kShares, "Time to first token", {{"ttft_ms"}}, "", "ms", "% of requests"},
      {Kind::kCurves,
       "Memory of ",
       {{"reserved_bytes", "reserved and empty", "waste", /*area=*/true},
        {"used_bytes", "holds tokens", "", /*area=*/true},
        {"needed_bytes", "dashed: needed by running requests", "dashed"}},
       "t_s",
       "seconds",
       "MiB",
       kMiB,
       budget_mib},
  };
}

AnswerCheck CompareAnswers(const std::vector<StrategyRow>& rows) {
  AnswerCheck check{std::nullopt, "answers equal: not compared"};
  std::map<std::string, const StrategyRow*> first_rows;  // By KV type.
  for (const StrategyRow& row : rows) {
    if (!row.ok()) continue;
    const StrategyRow& first = *first_rows.try_emplace(KvTypesName(row.types), &row).first->second;
    if (&first == &row) continue;
    const std::vector<std::string>& answers = row.rounds[0].answers;
    const std::vector<std::string>& others = first.rounds[0].answers;
    const auto [a, b] = std::mismatch(others.begin(), others.end(), answers.begin());
    if (a != others.end()) {
      return {false, fmt::format("answers equal: no: request {}: {} says '{}', {} says '{}'",
                                 a - others.begin() + 1, first.name(), a->substr(0, 40), row.name(),
                                 b->substr(0, 40))};
    }
    check = {true, "answers equal: yes"};
  }
  return check;
}

std::vector<std::string> ComparePagedWithStatic(const std::vector<StrategyRow>& rows,
                                                uint32_t clients) {
  const auto max_running = [](const StrategyRow& row) {
    return OverSteps(row.rounds[0].samples, [](const StrategySample& s) { return s.running; }).peak;
  };
  std::vector<std::string> lines;
  for (const StrategyRow& one : rows) {
    for (const StrategyRow& other : rows) {
      if (!one.ok() || one.strategy != KvStrategy::kStatic) continue;
      if (!other.ok() || other.strategy != KvStrategy::kPaged || other.types != one.types) continue;
      const double few = std::max(max_running(one), 1.0);
      const double many = max_running(other);
      // With more clients, paged might hold more.
      lines.push_back(fmt::format(
          "{}: paged holds {:.0f} requests at once, static {:.0f}: {}{:.2f} x",
          KvTypesName(one.types), many, few, many < clients ? "" : "at least ", many / few));
    }
  }
  return lines;
}

}  // namespace kvasir
