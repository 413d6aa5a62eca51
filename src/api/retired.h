// Settings, metrics and fields of earlier releases whose features are gone.
//
// Programs that use them keep working: settings are accepted with one warning, and metrics and
// fields have the value that is true of today's server. docs/cli/CONFIGURATION.md lists them.
// Thread: pure functions.
#ifndef KVASIR_API_RETIRED_H_
#define KVASIR_API_RETIRED_H_

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/json.h"
#include "base/prometheus_text.h"
#include "request/snapshot.h"

namespace kvasir {

struct RetiredOption {
  const char* name;
  const char* beside;  // The commands that have this option accept the retired one.
  bool takes_value;
  const char* why;  // Completes "NAME has no effect: ".
};
std::span<const RetiredOption> RetiredOptions();

// The eviction policies s3fifo and adaptive mean this one.
inline constexpr KvEvict kRetiredEvictSuccessor = KvEvict::kGdsf;
bool IsRetiredEvict(std::string_view name);
std::string RetiredEvictWarning(std::string_view name);

// Whole metrics. `kvasir_kv_copies_total` is here because of its label.
void AppendRetiredMetrics(const EngineSnapshot& engine, PrometheusText* out);

// The value of usage.largest_free_bytes, and of kvasir_kv_bytes{state="largest_free"}. Any free
// blocks serve a sequence, so free memory is never in pieces.
inline uint64_t LargestFreeBytes(const KvUsage& usage) { return usage.total - usage.reserved; }

// For `kvasir bench strategies`: members of "counts", and series of "timeline".
std::vector<std::pair<const char*, double>> RetiredCounts(double evictable_mib_mean);
std::vector<std::pair<const char*, uint64_t (*)(const KvUsage&)>> RetiredSeries();

// For `kvasir bench evict`: adds to the row of a retired policy which one was in charge.
void AddRetiredEvictFields(uint64_t evictions, Json* row);

}  // namespace kvasir

#endif  // KVASIR_API_RETIRED_H_
