// The kernels as PTX, the driver's assembly language, which clang makes from gpu/kernels.
#ifndef KVASIR_GPU_PTX_H_
#define KVASIR_GPU_PTX_H_

#include <string>
#include <string_view>

namespace kvasir::gpu {

// False if the program was built without clang.
bool HasPtx();

// A module that has only this kernel, or none if the name is unknown. It runs from compute
// capability 8.0 and driver 470 on.
std::string PtxOfKernel(std::string_view name);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_PTX_H_
