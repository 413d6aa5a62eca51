// The kernels as PTX, the driver's assembly language; made from kernels.cu by clang.
#ifndef KVASIR_GPU_PTX_H_
#define KVASIR_GPU_PTX_H_

namespace kvasir::gpu {

// Empty if the program was built without clang.
const char* Ptx();

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PTX_H_
