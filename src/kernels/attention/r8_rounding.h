// Rounds the queries, keys and values of r8 attention to int8 codes, with one scale for each head.
//
// The scales of keys and queries also limit the Euclidean norm of each group of codes (r8_job.h). By the
// Cauchy-Schwarz inequality, a group's dot product then fits int16. Callers rotate heads first
// (kernels/attention/head_spread.h), so groups have similar norms and the limit costs little precision.
// Numerics: portable code. The scale is NaN if a head's sum of squares is not finite, so that readers
// notice it. Thread: pure functions.
#ifndef KVASIR_KERNELS_ATTENTION_R8_ROUNDING_H_
#define KVASIR_KERNELS_ATTENTION_R8_ROUNDING_H_

#include <cstddef>
#include <cstdint>
#include <span>

#include "kernels/attention/r8_job.h"

namespace kvasir {

// REQUIRES: a multiple of 16 channels, at most kMaxHeadDim.
void RoundR8Query(std::span<const float> q, R8Query& rounded);

// WriteK, WriteV, StoredK and StoredV of kernels/attention/stored_kv.h, which describes the bytes.
void WriteR8Key(std::span<const float> k, std::byte* unit, uint32_t place);
void WriteR8Value(std::span<const float> v, std::byte* unit, uint32_t place);
float StoredR8Key(uint32_t head_dim, const std::byte* unit, uint32_t place, uint32_t channel);
float StoredR8Value(uint32_t head_dim, const std::byte* unit, uint32_t place, uint32_t channel);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ATTENTION_R8_ROUNDING_H_
