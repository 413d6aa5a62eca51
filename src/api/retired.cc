#include "api/retired.h"

#include <nlohmann/json.hpp>

#include "engine/scheduler/step_cost.h"

namespace kvasir {
namespace {

constexpr RetiredOption kRetiredOptions[] = {
    {"--any-model", "--strict-model", false,
     "requests may name any model unless --strict-model is given"},
    {"--head-sketch", "--cache-weights", false, "every step reads the whole output head"},
    {"--step-stretch", "--step-target-ms", true, "--step-target-ms limits the time of a step"},
    {"--kv-adapt", "--step-target-ms", true,
     "--max-batch and --kv-evict stay as they are while the server runs"},
};

constexpr std::string_view kPolicyLabels[] = {"lru", "lfu", "gdsf", "s3fifo"};
constexpr const char* kAdaptReasons[] = {"work_lost",  "room_again",   "probe",
                                         "limit_idle", "prompts_wait", "prompts_caught_up"};

void AppendPolicyMetrics(const EngineSnapshot& engine, PrometheusText* out) {
  const std::string_view ruling = KvEvictName(engine.evict);
  const auto by_policy = [&](const char* name, MetricType type, const char* help, uint64_t value) {
    out->Begin(name, type, help);
    for (const std::string_view policy : kPolicyLabels) {
      out->Sample(policy == ruling ? value : 0, {{"policy", std::string(policy)}});
    }
  };
  by_policy("kvasir_kv_policy_rules", MetricType::kGauge, "1 for the policy of --kv-evict", 1);
  by_policy("kvasir_kv_policy_evictions_total", MetricType::kCounter,
            "As kvasir_kv_evictions_total of group 0", engine.kv.evictions[0]);
  by_policy("kvasir_kv_policy_saved_at_switch_ratio", MetricType::kGauge,
            "0, since the policy never switches", 0);
  // What other policies would save is not known, so they have no sample.
  const auto prompts = static_cast<double>(engine.scheduler.prompt_tokens);
  out->Gauge("kvasir_kv_policy_saved_ratio", "Share of all prompt tokens that were cached",
             prompts > 0 ? static_cast<double>(engine.scheduler.cached_tokens) / prompts : 0.0,
             {{"policy", std::string(ruling)}});
  out->Counter("kvasir_kv_policy_switches_total", "0, since the policy never switches", 0);
  out->Counter("kvasir_kv_policy_windows_total", "0, since policies are not compared", 0);
  out->Gauge("kvasir_kv_shadow_blocks", "0, since there are no shadow caches", 0);
  out->Gauge("kvasir_kv_shadow_sample_ratio", "0, since there are no shadow caches", 0);
}

}  // namespace

std::span<const RetiredOption> RetiredOptions() { return kRetiredOptions; }

bool IsRetiredEvict(std::string_view name) { return name == "s3fifo" || name == "adaptive"; }

std::string RetiredEvictWarning(std::string_view name) {
  return fmt::format("the eviction policy {} means {}", name, KvEvictName(kRetiredEvictSuccessor));
}

void AppendRetiredMetrics(const EngineSnapshot& engine, PrometheusText* out) {
  out->Counter("kvasir_kv_copies_total", "KV blocks copied before writing to them",
               engine.kv.copies, {{"reason", "copy_on_write"}});
  out->Sample(0, {{"reason", "move"}});
  out->Counter("kvasir_kv_moved_bytes_total", "0, since KV is never moved to make room", 0);
  out->Counter("kvasir_kv_broken_pins_total", "As kvasir_kv_dropped_pins_total",
               engine.kv.dropped_pins);
  out->Counter("kvasir_engine_padding_rows_total", "0, since steps have no padding", 0);
  out->Gauge("kvasir_adapt_running_limit", "The value of --max-batch", engine.max_batch);
  out->Gauge("kvasir_adapt_step_stretch", "Prefill makes a step at most this many times as long",
             kMaxStretch);
  out->Begin("kvasir_adapt_decisions_total", MetricType::kCounter, "0, since limits never change");
  for (const char* reason : kAdaptReasons) out->Sample(0, {{"reason", reason}});
  AppendPolicyMetrics(engine, out);
}

std::vector<std::pair<const char*, double>> RetiredCounts(double evictable_mib_mean) {
  return {{"idle_mib_mean", evictable_mib_mean},
          {"fragmentation_percent_mean", 0.0},
          {"fragmentation_percent_peak", 0.0},
          {"moves", 0.0}};
}

std::vector<std::pair<const char*, uint64_t (*)(const KvUsage&)>> RetiredSeries() {
  return {{"idle_bytes", [](const KvUsage& usage) { return usage.evictable; }},
          {"largest_free_bytes", LargestFreeBytes}};
}

void AddRetiredEvictFields(uint64_t evictions, Json* row) {
  const std::string_view ruling = KvEvictName(kRetiredEvictSuccessor);
  (*row)["ruling"] = ruling;
  (*row)["switches"] = 0;
  for (const std::string_view policy : kPolicyLabels) {
    (*row)["evictions"][std::string(policy)] = policy == ruling ? evictions : 0;
  }
}

}  // namespace kvasir
