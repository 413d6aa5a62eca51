// The kernels in their form for the emulator: a table for each source file of gpu/kernels. The last
// entry of a table has no name.
#ifndef KVASIR_GPU_EMULATOR_KERNEL_TABLES_H_
#define KVASIR_GPU_EMULATOR_KERNEL_TABLES_H_

#include "gpu/emulator/fibers.h"

namespace kvasir::gpu::emulator {

extern const Kernel kAttentionKernels[];
extern const Kernel kExpertKernels[];
extern const Kernel kProductKernels[];
extern const Kernel kProgramKernels[];
extern const Kernel kRowKernels[];

inline constexpr const Kernel* kKernelTables[] = {kAttentionKernels, kExpertKernels,
                                                  kProductKernels, kProgramKernels, kRowKernels};

}  // namespace kvasir::gpu::emulator

#endif  // KVASIR_GPU_EMULATOR_KERNEL_TABLES_H_
