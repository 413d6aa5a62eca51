// The emulator shows the bugs that a GPU may hide. Each is planted in a kernel that is right otherwise.
#include "gpu/emulator/fibers.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>
#include <string>
#include <vector>

#include "gpu/kernels/cuda.h"

namespace kvasir::gpu {
namespace {

enum class Bug : uint8_t {
  kNone,
  kNoWait,
  kWaitForTooFew,
  kNoBarrierAfterCopies,
  kNoBarrierBeforeReuse,
  kNoWarpBarrier,
  kUnwrittenSharedMemory,
  kBarrierForSome,
  kShuffleForSome,
  kCopyBeyondSharedMemory,
};

constexpr uint32_t kThreads = 64, kRounds = 4;

struct Params {
  const uint4* in;  // [kRounds][kThreads]
  uint32_t* out;    // [kThreads]
  Bug bug;
};

struct Shared {
  uint4 slots[2][kThreads];
  uint32_t sums[kThreads];
  uint32_t zero;
};

// Streams rounds of input through two slots. Each thread adds the words that a thread of the other
// warp has copied, and at last stores the sum of its neighbour.
void Sum(const void* params) {
  const auto& [in, out, bug] = *static_cast<const Params*>(params);
  auto& shared = At<Shared>(SharedMemory());
  const uint32_t thread = threadIdx.x;
  if (thread == 0 && bug != Bug::kUnwrittenSharedMemory) shared.zero = 0;
  if (bug == Bug::kCopyBeyondSharedMemory) CopyAsync(&shared + 1, in);
  CopyAsync(&shared.slots[0][thread], &in[thread]);
  CommitCopies();
  uint32_t sum = 0;
  for (uint32_t round = 0; round < kRounds; ++round) {
    const uint32_t next = round + 1;
    if (next < kRounds) CopyAsync(&shared.slots[next % 2][thread], &in[next * kThreads + thread]);
    CommitCopies();
    if (bug != Bug::kNoWait) bug == Bug::kWaitForTooFew ? WaitForCopies<2>() : WaitForCopies<1>();
    if (bug != Bug::kNoBarrierAfterCopies) __syncthreads();
    sum += shared.slots[round % 2][thread ^ 32].x;
    if (bug != Bug::kNoBarrierBeforeReuse) __syncthreads();
  }
  if (bug == Bug::kBarrierForSome && Lane() == 3) __syncthreads();
  if (bug == Bug::kShuffleForSome && Lane() == 3) sum = Across(sum, 1);
  shared.sums[thread] = sum + shared.zero;
  if (bug != Bug::kNoWarpBarrier) __syncwarp();
  out[thread] = shared.sums[thread ^ 1];
}

// Returns the emulator's fault, or else "wrong" or "right".
std::string Outcome(Bug bug, uint32_t variant) {
  std::vector<uint4> in(size_t{kRounds} * kThreads);
  std::vector<uint32_t> out(kThreads), expected(kThreads);
  for (uint32_t i = 0; i < in.size(); ++i) {
    in[i].x = i * i + 1;
    expected[i % kThreads ^ 33] += in[i].x;
  }
  const emulator::Kernel kernel = {"sum", sizeof(Params), kThreads, Sum};
  const Params params = {in.data(), out.data(), bug};
  const char* const fault =
      emulator::Run({&kernel, &params, {1, 1}, kThreads, sizeof(Shared), variant});
  if (fault != nullptr) return fault;
  return out == expected ? "right" : "wrong";
}

TEST(GpuEmulator, ARightKernelIsRightInEveryOrder) {
  for (uint32_t variant = 0; variant < 4; ++variant)
    EXPECT_EQ(Outcome(Bug::kNone, variant), "right");
}

TEST(GpuEmulator, AMissingBarrierOrWaitOrWriteChangesTheResultInEveryOrder) {
  for (const Bug bug :
       {Bug::kNoWait, Bug::kWaitForTooFew, Bug::kNoBarrierAfterCopies, Bug::kNoBarrierBeforeReuse,
        Bug::kNoWarpBarrier, Bug::kUnwrittenSharedMemory}) {
    for (uint32_t variant = 0; variant < 4; ++variant) {
      EXPECT_EQ(Outcome(bug, variant), "wrong") << "bug " << static_cast<int>(bug);
    }
  }
}

TEST(GpuEmulator, WhatWouldHangOrStopAGpuIsAFault) {
  EXPECT_EQ(Outcome(Bug::kBarrierForSome, 0), "threads wait for others that never come");
  EXPECT_EQ(Outcome(Bug::kShuffleForSome, 0), "the lanes of a warp meet in different instructions");
  EXPECT_EQ(Outcome(Bug::kCopyBeyondSharedMemory, 0), "a copy leaves the shared memory");
}

}  // namespace
}  // namespace kvasir::gpu
