// MachineLimits: how fast this machine can read memory and multiply. Benchmarks measure it to say
// what share of the limit a model reaches.
//
// Arithmetic is measured on registers only, as the best of several rounds on all workers at once.
#ifndef KVASIR_APP_BENCH_MACHINE_LIMITS_H_
#define KVASIR_APP_BENCH_MACHINE_LIMITS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <utility>

#include "base/huge_buffer.h"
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

// Measures how fast memory is read. Other programs and virtual machines share the memory, so the
// figure holds only for the moment: take it in turns with what it is compared with.
class MemoryProbe {
 public:
  // `bytes` should be what a decode step reads. A large last-level cache keeps a part of that, so a
  // larger buffer would give too low a limit.
  static StatusOr<MemoryProbe> Create(size_t bytes);

  // 10^9 bytes a second, with all workers reading the whole buffer for at least a tenth of a second.
  double Measure(WorkerTeam& team) const;

 private:
  explicit MemoryProbe(HugeBuffer buffer) : buffer_(std::move(buffer)) {}

  HugeBuffer buffer_;
};

// One short round of the measurement of the peak for weights of `format`. The processor's clock
// changes by a few per cent from second to second, so compare a measurement with a round beside it.
double MeasurePeakRound(WorkerTeam& team, WeightFormat format);

// How many weights have each quantized format.
using WeightMix = std::map<WeightFormat, uint64_t>;

// The limits of arithmetic, without read_gb_s. On AVX2, small codes are multiplied faster than large
// ones. So int8_gmac_s is the peak for `mix`, or for 8-bit weights if that is empty.
MachineLimits MeasurePeaks(WorkerTeam& team, const WeightMix& mix = {});

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_MACHINE_LIMITS_H_
