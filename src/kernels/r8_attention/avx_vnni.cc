#include <immintrin.h>

#include "kernels/attention/r8_job.h"

namespace kvasir {
namespace {

constexpr bool kVnni = true;
#include "kernels/r8_attention/avx2.inl"

}  // namespace

const R8Kernel kR8AttentionAvxVnni = Chunk;

}  // namespace kvasir
