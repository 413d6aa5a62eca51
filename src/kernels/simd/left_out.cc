// Empty tables of kernels for the instruction sets that a first build leaves out (KVASIR_ALL_ISAS in
// CMakeLists.txt). SupportedIsas() lacks these sets, so the tables are never used.
#include "kernels/attention/r8_job.h"
#include "kernels/attention/table.h"
#include "kernels/matmul/layout.h"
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

#ifdef KVASIR_WITHOUT_AVX512
const AttentionTable kAttentionAvx512 = {};
const R8Kernel kR8AttentionAvx512 = {};
const matmul::Kernels matmul::kAvx512Kernels = {};
const PeakTable kPeakAvx512 = {};
const RecurrentTable kRecurrentAvx512 = {};
const rotated::Kernels rotated::kAvx512Kernels = {};
const RowOpsTable kRowOpsAvx512 = {};
#endif

}  // namespace kvasir
