// Compares the decoding speed of KV types, which take turns on the same weights and threads.
#ifndef KVASIR_APP_BENCH_KV_TYPES_H_
#define KVASIR_APP_BENCH_KV_TYPES_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "bench/timing.h"
#include "engine/loading/loaded_model.h"

namespace kvasir {

struct KvTypeSpeed {
  KvTypes types;
  size_t bytes_per_token = 0;  // The size of one token's KV.
  double kv_read_bytes = 0.0;  // Mean per step.
  Timing step;
  Timing gain;  // A ratio, not seconds: in each round, the first type's time over this one's.
};

struct KvTypeLoad {
  uint32_t context = 0;  // Tokens before decoding.
  uint32_t steps = 0;    // Decoded with each type in a round, by one sequence.
  int rounds = 0;        // Each round runs all types. An extra first round warms up.
};

// Parses a list such as "f16,int8,int4". If an entry has different types for K and V, semicolons
// separate the entries: "f16;k=int8,v=int4".
StatusOr<std::vector<KvTypes>> ParseKvTypeList(const std::string& text);

// In the order of `types`. kResourceExhausted when the memory for all of them cannot be had.
StatusOr<std::vector<KvTypeSpeed>> CompareKvTypes(LoadedModel& model,
                                                  std::span<const KvTypes> types,
                                                  const KvTypeLoad& load);

void PrintKvTypeSpeeds(std::span<const KvTypeSpeed> speeds, const KvTypeLoad& load);
std::string KvTypeSpeedsJson(std::span<const KvTypeSpeed> speeds, const KvTypeLoad& load);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_KV_TYPES_H_
