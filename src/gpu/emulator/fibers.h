// Runs a CUDA kernel on the CPU, block by block, with a fiber for each thread.
//
// The schedule is as hostile as CUDA allows, so that a race changes the result instead of hiding:
//   - A thread runs until it must wait, and a warp until it reaches __syncthreads.
//   - Threads, warps and blocks take their turns in ascending and in descending order, by turns.
//   - Shared memory begins as poison, and so does the target of an asynchronous copy. Its bytes
//     arrive only when the thread that has started the copy waits for it.
//
// builtins.h has the CUDA functions that kernels call. Thread: any; each has its own fibers.
#ifndef KVASIR_GPU_EMULATOR_FIBERS_H_
#define KVASIR_GPU_EMULATOR_FIBERS_H_

#include <cstddef>
#include <cstdint>

namespace kvasir::gpu::emulator {

struct Kernel {
  const char* name;
  size_t param_bytes;
  uint32_t max_threads;
  void (*run)(const void* params);
};

struct Index {
  uint32_t x, y;
};

struct Launch {
  const Kernel* kernel;
  const void* params;
  Index blocks;
  uint32_t threads;  // A multiple of 32, at most the kernel's max_threads.
  size_t shared_bytes;
  uint32_t variant;  // Any four consecutive numbers give each block all orders and poisons.
};

// Returns null, or a description of the kernel's first fault.
const char* Run(const Launch& launch);

// --- For builtins.h, while a kernel runs. ---

// What the lanes of a warp give to an instruction that involves them all, and what they get back.
struct WarpWords {
  uint32_t in[32][8];
  uint32_t out[32][4];
};

struct Place {
  Index thread, block, block_size, grid_size;
  std::byte* shared;
  WarpWords* words;
};
extern constinit thread_local Place place;

// Returns when all lanes of the warp have made this call, and `instruction` has run once.
void MeetWarp(void (*instruction)(WarpWords& words));
void MeetBlock();

void StartCopy(void* to, const void* from);  // 16 bytes.
void EndGroupOfCopies();
void FinishCopies(uint32_t pending_groups);

}  // namespace kvasir::gpu::emulator

#endif  // KVASIR_GPU_EMULATOR_FIBERS_H_
