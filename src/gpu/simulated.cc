// The GPU's kernels in their C++ form, which the simulated driver runs block by block.
//
// On x86 this file is compiled for AVX2, so it must not call inline functions of the standard library.
// The linker could choose their AVX2 copies for the whole program.
#include "gpu/simulated.h"

#include <stdlib.h>
#include <string.h>

#include "gpu/kernel_list.h"
#include "gpu/simt.h"
#include "kernels/matmul/layout.h"

namespace kvasir::gpu {
namespace {

#include "gpu/kernels.inl"

#define KVASIR_GPU_ENTRY(name, Params, warps, function) \
  {#name, sizeof(Params), [](const void* p) { function(*static_cast<const Params*>(p)); }},
constexpr SimulatedKernel kKernels[] = {KVASIR_GPU_KERNELS(KVASIR_GPU_ENTRY)};

}  // namespace

const SimulatedKernel* FindSimulatedKernel(const char* name) {
  for (const SimulatedKernel& kernel : kKernels) {
    if (strcmp(kernel.name, name) == 0) return &kernel;
  }
  return nullptr;
}

void RunSimulatedBlock(const SimulatedKernel& kernel, const void* params, uint32_t x, uint32_t y) {
  block_now = {x, y};
  kernel.run(params);
}

}  // namespace kvasir::gpu
