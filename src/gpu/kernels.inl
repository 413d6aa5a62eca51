// All kernels. Included inside an anonymous namespace in kvasir::gpu, by kernels.cu for the GPU and by
// simulated.cc for this machine, after gpu/simt.h, gpu/kernel_list.h and kernels/matmul/layout.h.
// Each file needs those before it.
using enum KvType;

// clang-format off
#include "gpu/numbers.inl"
#include "kernels/simd/vec16_math.inl"
#include "gpu/rows.inl"
#include "gpu/matmul.inl"
#include "gpu/store_kv.inl"
#include "gpu/attention.inl"
// clang-format on
