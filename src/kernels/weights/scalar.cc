#include <cstddef>

#include "kernels/weights/search.h"

namespace kvasir {
namespace {

using Floats = float __attribute__((vector_size(16)));  // Every x86-64 and Arm processor has them.
Floats Round(Floats a) { return (a + 0x1.8p23f) - 0x1.8p23f; }
Floats AddSquare(Floats sum, Floats a) { return sum + a * a; }

#include "kernels/simd/half.inl"
#include "kernels/weights/search.inl"
}  // namespace

const SearchTable kSearchPortable = kTable;

}  // namespace kvasir
