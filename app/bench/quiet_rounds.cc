#include "bench/quiet_rounds.h"

#include <algorithm>
#include <atomic>
#include <vector>

#include "io/terminal.h"

namespace kvasir {
namespace {

constexpr int kProbeBytes = 8192;   // Fits into every first-level cache.
constexpr int kProbePasses = 1000;  // About 0.1 ms.
constexpr int kFirstProbes = 50;
constexpr double kQuietShare = 0.95;

std::atomic<int64_t> probe_sink{0};

void LoadLoop() {
  alignas(64) unsigned char bytes[kProbeBytes];
  std::fill(std::begin(bytes), std::end(bytes), static_cast<unsigned char>(1));
  using Words = int64_t __attribute__((vector_size(16), may_alias));
  Words sums[8] = {};
  for (int pass = 0; pass < kProbePasses; ++pass) {
    for (int at = 0; at < kProbeBytes; at += 128) {
#pragma GCC unroll 8
      for (int i = 0; i < 8; ++i) sums[i] ^= reinterpret_cast<const Words*>(bytes + at)[i];
    }
    asm volatile("" : : "r"(bytes) : "memory");  // Forces each pass to load again.
  }
#pragma GCC unroll 8
  for (int i = 1; i < 8; ++i) sums[0] ^= sums[i];
  probe_sink.fetch_xor(sums[0][0] ^ sums[0][1], std::memory_order_relaxed);
}

}  // namespace

QuietRounds::QuietRounds(WorkerTeam& team, int repeats, bool undisturbed)
    : team_(team), repeats_(repeats), undisturbed_(undisturbed) {
  for (int i = 0; i < kFirstProbes; ++i) IsQuiet();
}

double QuietRounds::ProbeSeconds() {
  std::vector<double> seconds(static_cast<size_t>(team_.worker_count()));
  team_.Run([&](int worker) {
    team_.Barrier();
    const double start = NowSeconds();
    LoadLoop();
    seconds[static_cast<size_t>(worker)] = NowSeconds() - start;
  });
  return *std::max_element(seconds.begin(), seconds.end());
}

bool QuietRounds::IsQuiet() {
  if (!undisturbed_) return true;
  const double seconds = ProbeSeconds();
  best_probe_s_ = std::min(best_probe_s_, seconds);
  return seconds * kQuietShare <= best_probe_s_;
}

}  // namespace kvasir
