#include <immintrin.h>

#include "kernels/peak/table.h"

namespace kvasir {
namespace {

#include "kernels/simd/register512.inl"
// The loops need those registers.
#include "kernels/peak/avx2.inl"

}  // namespace

const PeakTable kPeakAvx512bw = kTable;

}  // namespace kvasir
