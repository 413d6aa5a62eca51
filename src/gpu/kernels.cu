// The kernels' entry points for the GPU. clang compiles this file to PTX, which becomes a part of the
// program (src/gpu/CMakeLists.txt).
#include "gpu/kernel_list.h"
#include "gpu/simt.h"
#include "kernels/matmul/layout.h"

namespace kvasir::gpu {
#pragma clang force_cuda_host_device begin
namespace {
#include "gpu/kernels.inl"
}  // namespace
#pragma clang force_cuda_host_device end

#define KVASIR_GPU_ENTRY(name, Params, warps, function) \
  extern "C" __attribute__((global)) void name(Params p) { function(p); }
KVASIR_GPU_KERNELS(KVASIR_GPU_ENTRY)
}  // namespace kvasir::gpu
