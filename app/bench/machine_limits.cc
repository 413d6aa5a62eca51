#include "bench/machine_limits.h"

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <cstring>
#include <vector>

#include "base/huge_buffer.h"
#include "io/terminal.h"
#include "kernels/peak/peak.h"

namespace kvasir {
namespace {

constexpr int kRounds = 5;
constexpr double kMinSeconds = 0.1;  // Time for workers that began on one core to spread out.
constexpr uint32_t kSliceBytes = 1u << 20;
constexpr int kInnerLoops = 250000;  // About 2 ms a round.

// Takes the loops' results, so that the compiler cannot drop the loops.
std::atomic<uint64_t> sink{0};

// Reads kStreams streams side by side, line by line. AMD's cores are fastest with several streams, and
// Intel's with one that is prefetched as weights are.
template <uint32_t kStreams>
uint64_t ReadSlice(const std::byte* bytes) {
  using Words = uint64_t __attribute__((vector_size(16), may_alias));
  Words sums[8] = {};
  constexpr uint32_t kStreamBytes = kSliceBytes / kStreams;
  for (uint32_t at = 0; at < kStreamBytes; at += 64) {
    if constexpr (kStreams == 1) {
      __builtin_prefetch(bytes + at + 8192, 0, 2);
      __builtin_prefetch(bytes + at + 1024, 0, 3);
    }
#pragma GCC unroll 16
    for (uint32_t i = 0; i < 4 * kStreams; ++i) {
      sums[i % 8] ^= reinterpret_cast<const Words*>(bytes + i / 4 * kStreamBytes + at)[i % 4];
    }
  }
#pragma GCC unroll 16
  for (int i = 1; i < 8; ++i) sums[0] ^= sums[i];
  return sums[0][0] ^ sums[0][1];
}

// The sum of the workers' rates, in 10^9 multiply-accumulates a second, with each running `loop`
// once. No worker waits for a slower one, as none does when they share a matrix product.
double Round(WorkerTeam& team, const PeakLoop& loop) {
  if (loop.run == nullptr) return 0.0;
  std::vector<double> seconds(static_cast<size_t>(team.worker_count()));
  team.Run([&](int worker) {
    const double start = NowSeconds();
    sink.fetch_xor(loop.run(kInnerLoops), std::memory_order_relaxed);
    seconds[static_cast<size_t>(worker)] = NowSeconds() - start;
  });
  double rate = 0.0;
  for (const double s : seconds) rate += 1e-9 * loop.macs * kInnerLoops / s;
  return rate;
}

double BestRound(WorkerTeam& team, const PeakLoop& loop) {
  double best = 0.0;
  const double begin = NowSeconds();
  for (int round = 0; round < kRounds || NowSeconds() - begin < kMinSeconds; ++round) {
    best = std::max(best, Round(team, loop));
  }
  return best;
}

}  // namespace

StatusOr<MemoryProbe> MemoryProbe::Create(size_t bytes) {
  KV_ASSIGN_OR_RETURN(HugeBuffer buffer,
                      HugeBuffer::Allocate((bytes / kSliceBytes + 1) * kSliceBytes));
  // Pages that were never written would all be the same page of zeros.
  std::memset(buffer.data(), 1, buffer.size());
  return MemoryProbe(std::move(buffer));
}

double MemoryProbe::Measure(WorkerTeam& team) const {
  const auto slices = static_cast<uint32_t>(buffer_.size() / kSliceBytes);
  double best = 0.0;
  for (const auto read_slice : {ReadSlice<1>, ReadSlice<4>}) {
    const auto read = [&](uint32_t begin, uint32_t end) {
      uint64_t sum = 0;
      for (uint32_t slice = begin; slice < end; ++slice) {
        sum ^= read_slice(buffer_.data() + size_t{slice} * kSliceBytes);
      }
      sink.fetch_xor(sum, std::memory_order_relaxed);
    };
    const double start = NowSeconds();
    size_t bytes = 0;
    for (; bytes == 0 || NowSeconds() - start < kMinSeconds; bytes += buffer_.size()) {
      team.Run([&](int) { team.For(slices, 4, read); });
    }
    best = std::max(best, static_cast<double>(bytes) / (NowSeconds() - start) * 1e-9);
  }
  return best;
}

double MeasurePeakRound(WorkerTeam& team, WeightFormat format) {
  return Round(team, PeakLoopFor(format));
}

MachineLimits MeasurePeaks(WorkerTeam& team, const WeightMix& mix) {
  MachineLimits limits;
  double weights = 0.0, seconds = 0.0;
  for (const auto& [format, count] : mix.empty() ? WeightMix{{WeightFormat::kQ8_0, 1}} : mix) {
    const double peak = BestRound(team, PeakLoopFor(format));
    if (peak == 0.0) continue;
    weights += static_cast<double>(count);
    seconds += static_cast<double>(count) / peak;
  }
  limits.int8_gmac_s = seconds > 0.0 ? weights / seconds : 0.0;
  limits.fp32_gmac_s = BestRound(team, PeakLoopFor(WeightFormat::kF32));
  return limits;
}

}  // namespace kvasir
