// The C++ form of the kernels, block by block. simulated_driver.cc makes a device of them.
#ifndef KVASIR_GPU_SIMULATED_H_
#define KVASIR_GPU_SIMULATED_H_

#include <stddef.h>
#include <stdint.h>

namespace kvasir::gpu {

struct SimulatedKernel {
  const char* name;
  size_t param_bytes;
  void (*run)(const void* params);
};

// Null if there is none of this name.
const SimulatedKernel* FindSimulatedKernel(const char* name);

// Runs block (x, y). Its warps run one after the other between two barriers.
void RunSimulatedBlock(const SimulatedKernel& kernel, const void* params, uint32_t x, uint32_t y);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_SIMULATED_H_
