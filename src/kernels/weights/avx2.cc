#include <immintrin.h>

#include <cstddef>

#include "kernels/weights/search.h"

namespace kvasir {
namespace {

using Floats = float __attribute__((vector_size(32)));
Floats Round(Floats a) { return _mm256_round_ps(a, _MM_FROUND_TO_NEAREST_INT); }
Floats AddSquare(Floats sum, Floats a) { return _mm256_fmadd_ps(a, a, sum); }

#include "kernels/simd/half.inl"
#include "kernels/weights/search.inl"
}  // namespace

const SearchTable kSearchAvx2 = kTable;

}  // namespace kvasir
