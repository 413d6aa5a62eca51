// The operations of scalar.cc with AVX-512 without VNNI.
#include <immintrin.h>

#include "kernels/attention/r8_job.h"

namespace kvasir {
namespace {

constexpr bool kVnni = false;
#include "kernels/r8_attention/avx512.inl"

}  // namespace

const R8Kernel kR8AttentionAvx512bw = Chunk;

}  // namespace kvasir
