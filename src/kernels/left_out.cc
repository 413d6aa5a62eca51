// Empty tables of kernels for the instruction sets that a first build leaves out (KVASIR_ALL_ISAS in
// CMakeLists.txt). SupportedIsas() lacks these sets, so the tables are never used.
#include "kernels/attention/r8_job.h"
#include "kernels/attention/table.h"
#include "kernels/matmul/layout.h"
#include "kernels/matmul/row_signs.h"
#include "kernels/peak/table.h"
#include "kernels/recurrent/table.h"
#include "kernels/rotated/layout.h"
#include "kernels/rows/table.h"

namespace kvasir {

#ifdef KVASIR_WITHOUT_AVX_VNNI
const R8Kernel kR8AttentionAvxVnni = {};
const matmul::Kernels matmul::kAvxVnniKernels = {};
const rotated::Kernels rotated::kAvxVnniKernels = {};
#endif

// avx512 uses some of these too, but a processor that lacks avx512bw lacks both.
#ifdef KVASIR_WITHOUT_AVX512BW
const AttentionTable kAttentionAvx512bw = {};
const R8Kernel kR8AttentionAvx512bw = {};
const matmul::Kernels matmul::kAvx512bwKernels = {};
const PeakTable kPeakAvx512bw = {};
const RecurrentTable kRecurrentAvx512bw = {};
const rotated::Kernels rotated::kAvx512bwKernels = {};
const row_signs::MatMulFn row_signs::kAvx512bwMatMul = nullptr;
const RowOpsTable kRowOpsAvx512bw = {};
#endif

#ifdef KVASIR_WITHOUT_AVX512
const R8Kernel kR8AttentionAvx512 = {};
const matmul::Kernels matmul::kAvx512Kernels = {};
const PeakTable kPeakAvx512 = {};
const rotated::Kernels rotated::kAvx512Kernels = {};
#endif

#ifdef KVASIR_WITHOUT_AMX
const R8Kernel kR8AttentionAmx = {};
const matmul::Kernels matmul::kAmxKernels = {};
const rotated::Kernels rotated::kAmxKernels = {};
#endif

}  // namespace kvasir
