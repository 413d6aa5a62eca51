// MachineLimits: how fast this machine can read memory and multiply. Benchmarks measure it to say
// what share of the limit a model reaches.
//
// Arithmetic is measured on registers only. Memory is read from a buffer of `read_bytes` again and
// again. That should be as many bytes as a decode step of the model reads: a large last-level cache
// keeps a part of it, so a larger buffer would give too low a limit. Each number is the best of
// several rounds on all workers at once.
#ifndef KVASIR_APP_BENCH_MACHINE_LIMITS_H_
#define KVASIR_APP_BENCH_MACHINE_LIMITS_H_

#include <cstddef>
#include <cstdint>
#include <map>

#include "base/status.h"
#include "base/worker_team.h"
#include "kernels/weights/format.h"

namespace kvasir {

struct MachineLimits {
  double read_gb_s = 0.0;    // 10^9 bytes a second.
  double int8_gmac_s = 0.0;  // 10^9 int8 multiply-accumulates a second with the dot product of the
                             // active instruction set; 0 for scalar code, which has none.
  double fp32_gmac_s = 0.0;  // The same for float multiply-adds.
};

// One short round of the measurement of the peak for weights of `format`. The processor's clock
// changes by a few per cent from second to second, so compare a measurement with a round beside it.
double MeasurePeakRound(WorkerTeam& team, WeightFormat format);

// How many weights have each quantized format.
using WeightMix = std::map<WeightFormat, uint64_t>;

// On AVX2, small codes are multiplied faster than large ones. So int8_gmac_s is the peak for `mix`,
// or for 8-bit weights if that is empty.
StatusOr<MachineLimits> MeasureMachineLimits(WorkerTeam& team, size_t read_bytes,
                                             const WeightMix& mix = {});

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_MACHINE_LIMITS_H_
